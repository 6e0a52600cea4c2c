package member

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
)

// Gauges measures a node for cluster status.
type Gauges interface {
	// MeasureUsage is called for every report, so it must be cheap.
	MeasureUsage() Usage
	// MeasureBodies returns the bytes of the bodies that the node holds, that it lacks, and that it
	// has fetched since its start. It is called at most once a second, while a replica is incomplete.
	MeasureBodies() (held, missing, fetched uint64)
	// EstimateState returns about how many bytes a copy of a group's state has.
	EstimateState(g cluster.GroupID) (uint64, error)
}

// Usage holds the figures that cluster status shows for a node.
type Usage struct {
	// DiskFree and DiskSize are in bytes. Both are 0 if the file system does not report them.
	DiskFree uint64 `json:"disk_free"`
	DiskSize uint64 `json:"disk_size"`
	// Clients counts the connections that have logged in.
	Clients int `json:"clients"`
	// CertificateEnd is when the first of the node's certificates for clients expires.
	CertificateEnd time.Time `json:"certificate_end"`
}

// Copies describes the progress of a join or a rebuild, in bytes and bytes per second.
// GroupReport.Fetched has the amount for each state.
type Copies struct {
	StateRate     uint64 `json:"state_rate,omitempty"`
	BodyRate      uint64 `json:"body_rate,omitempty"`
	BodiesHeld    uint64 `json:"bodies_held,omitempty"`
	BodiesMissing uint64 `json:"bodies_missing,omitempty"`
}

const (
	sampleEvery = time.Second
	rateWindow  = time.Minute
)

// copyMeter samples a node's copies when its report is made. It needs no timer, because a node that is
// incomplete polls itself.
type copyMeter struct {
	mu            sync.Mutex
	sampled       time.Time
	last          Copies
	state, bodies rateMeter
}

// measureCopies returns the progress of a node with these replicas, or zero if all are complete.
func (c *copyMeter) measureCopies(groups []GroupReport, gauges Gauges) Copies {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !slices.ContainsFunc(groups, func(g GroupReport) bool { return !g.Complete }) {
		c.state.samples = nil
		c.bodies.samples = nil
		return Copies{}
	}
	now := time.Now()
	if now.Sub(c.sampled) < sampleEvery {
		return c.last
	}
	var state uint64
	for _, g := range groups {
		state += g.Fetched
	}
	held, missing, fetched := gauges.MeasureBodies()
	c.sampled = now
	c.last = Copies{
		StateRate:     c.state.measureRate(now, state),
		BodyRate:      c.bodies.measureRate(now, fetched),
		BodiesHeld:    held,
		BodiesMissing: missing,
	}
	return c.last
}

// rateMeter measures how fast a count of bytes grows.
type rateMeter struct{ samples []byteSample }

type byteSample struct {
	at    time.Time
	bytes uint64
}

// measureRate adds a sample, and returns the bytes per second within rateWindow. The measurement
// begins again if the count has fallen or is still 0.
func (r *rateMeter) measureRate(now time.Time, count uint64) uint64 {
	if len(r.samples) == 0 || count == 0 || count < r.samples[len(r.samples)-1].bytes {
		r.samples = []byteSample{{now, count}}
		return 0
	}
	for len(r.samples) > 1 && now.Sub(r.samples[0].at) > rateWindow {
		r.samples = r.samples[1:]
	}
	first := r.samples[0]
	r.samples = append(r.samples, byteSample{now, count})
	return uint64(float64(count-first.bytes) / now.Sub(first.at).Seconds())
}

// FetchStateSize asks a node about how many bytes a copy of its states of some groups has.
func (m *Manager) FetchStateSize(ctx context.Context, from cluster.NodeID, groups []cluster.GroupID) (size uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, cluster.CallTimeout)
	defer cancel()
	err = m.callNode(ctx, from, "state-size", groups, &size)
	return size, err
}

// serveStateSize answers FetchStateSize.
func (m *Manager) serveStateSize(arg json.RawMessage) (sum uint64, err error) {
	var groups []cluster.GroupID
	if err := json.Unmarshal(arg, &groups); err != nil {
		return 0, err
	}
	if m.Gauges == nil || len(groups) > MaxMailGroups+1 {
		return 0, cluster.ErrRefused
	}
	for _, g := range groups {
		size, err := m.Gauges.EstimateState(g)
		if err != nil {
			return 0, err
		}
		sum += size
	}
	return sum, nil
}
