package capacity

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"filippo.io/age"

	"altmail.se/altmail/bench/lab/garage"
	"altmail.se/altmail/bench/perf/load"
)

// uploadDeadline is store.erase_within while bodies are uploaded. A node reads an object
// back after a twelfth of it. A shorter one would keep the node busy rewriting its state.
const uploadDeadline = 4 * time.Minute

// measureOffload measures the disk and a join without and with a bucket, and then an outage
// of the bucket.
func (s *store) measureOffload(ctx context.Context) error {
	if err := s.measureDiskAndJoin(ctx, diskBytes, joinTime); err != nil {
		return err
	}
	if err := s.offloadBodies(ctx); err != nil {
		return err
	}
	if err := s.measureDiskAndJoin(ctx, diskBytesOffloaded, joinTimeOffloaded); err != nil {
		return err
	}
	return s.measureOutage(ctx)
}

// measureDiskAndJoin measures the node's allocated disk space, and the time from the
// join of a second node until that is complete. The second node then leaves. The arguments
// name the two figures.
func (s *store) measureDiskAndJoin(ctx context.Context, diskFigure, joinFigure string) error {
	f := s.point.Figures
	allocated, _, _, err := load.DiskUse([]string{s.node().DataDir})
	if err != nil {
		return err
	}
	f[diskFigure] = float64(allocated) / 1e6
	s.logStep("adding a node to one of %.0f MB", f[diskFigure])
	s.joins++
	n, err := s.cluster.AddNode(ctx, fmt.Sprint("joined", s.joins))
	if err != nil {
		return err
	}
	began := time.Now()
	if err := s.cluster.Join(ctx, n, s.node()); err != nil {
		return err
	}
	if err := s.cluster.WaitComplete(ctx, n); err != nil {
		return err
	}
	f[joinFigure] = time.Since(began).Seconds()
	if _, _, err := s.cluster.CLI(ctx, n, "cluster", "leave", "--accept-risk", "one-copy"); err != nil {
		return err
	}
	s.cluster.Nodes = s.cluster.Nodes[:1]
	return errors.Join(n.Terminate(), os.RemoveAll(n.DataDir), s.cluster.WaitComplete(ctx, s.node()))
}

// attachBucket starts Garage and lets the cluster offload every body of 4 KiB or more.
// Garage does not sync: filling it would take hours, and no target depends on its speed.
func (s *store) attachBucket(ctx context.Context) (err error) {
	s.garage, err = garage.Start(ctx, garage.Options{
		Dir:    filepath.Join(s.cluster.Dir, "garage"),
		Nodes:  s.o.StoreNodes,
		NoSync: true,
	})
	if err != nil {
		return err
	}
	// A cluster without a backup grant refuses a bucket.
	reader, err := age.GenerateX25519Identity()
	if err != nil {
		return err
	}
	if err := s.runCLI(ctx, "backup", "grant", "add", "bench", "--recipient", reader.Recipient().String(), "--out", filepath.Join(s.cluster.Dir, "grant")); err != nil {
		return err
	}
	return s.runCLI(ctx, "bucket", "attach", s.garage.Address("growth"), "--s3-keys", s.garage.KeyFile, "--after", "0s", "--min-size", "4KiB")
}

// offloadBodies attaches a bucket and waits until the node has freed all that it can offload.
func (s *store) offloadBodies(ctx context.Context) (err error) {
	s.logStep("offloading")
	if err := s.setEraseWithin(ctx, uploadDeadline); err != nil {
		return err
	}
	if err := s.attachBucket(ctx); err != nil {
		return err
	}
	began, logged := time.Now(), time.Now()
	var sum bucketSums
	if err := s.cluster.WaitFor(ctx, "offloading", 2*time.Second, func() (_ bool, err error) {
		sum, err = s.readBucketStatus(ctx)
		if err == nil && time.Since(logged) > 30*time.Second {
			logged = time.Now()
			s.logStep("%.0f bodies offloaded, %.0f to go", sum["offloaded_bodies"], sum["backlog_bodies"])
		}
		return sum["backlog_bodies"] == 0 && sum["offloaded_bodies"] > 0, err
	}); err != nil {
		return err
	}
	f := s.point.Figures
	f[offloadTime], f[bucketBytes] = time.Since(began).Seconds(), sum["offloaded_bytes"]/1e6
	s.logStep("freeing %.0f bodies", sum["offloaded_bodies"])
	w := &writeWatcher{dir: s.bodyDir()}
	defer func() { err = errors.Join(err, w.close()) }()
	if err := s.setEraseWithin(ctx, shortestDeadline); err != nil {
		return err
	}
	if err := s.waitErased(ctx, w, quietTime, sum["local_bodies"]); err != nil {
		return err
	}
	return s.setEraseWithin(ctx, defaultDeadline)
}

// bucketSums holds the numbers of altmail bucket status, summed over the groups.
type bucketSums map[string]float64

func (s *store) readBucketStatus(ctx context.Context) (bucketSums, error) {
	out, _, err := s.cluster.CLI(ctx, s.node(), "bucket", "status", "--json")
	if err != nil {
		return nil, err
	}
	return parseBucketStatus([]byte(out))
}

func parseBucketStatus(b []byte) (bucketSums, error) {
	var status struct {
		Attached bool                         `json:"attached"`
		Groups   []map[string]json.RawMessage `json:"groups"`
	}
	if err := json.Unmarshal(b, &status); err != nil {
		return nil, fmt.Errorf("bucket status: %w", err)
	}
	if !status.Attached {
		return nil, errors.New("no bucket is attached")
	}
	sum := bucketSums{}
	for _, g := range status.Groups {
		for _, name := range []string{"local_bodies", "offloaded_bodies", "offloaded_bytes", "backlog_bodies"} {
			v, err := strconv.ParseFloat(strings.Trim(string(g[name]), `"`), 64)
			if err != nil {
				return nil, fmt.Errorf("bucket status: %s: %w", name, err)
			}
			sum[name] += v
		}
	}
	return sum, nil
}

// measureOutage alternates deliveries with the store running and killed. New bodies are
// due at once, so the leader uploads, or tries to, during both.
func (s *store) measureOutage(ctx context.Context) error {
	s.logStep("delivering with the store running and stopped")
	rates := map[string][]float64{}
	for range s.o.Rounds {
		for _, state := range []struct {
			figure string
			enter  func() error
		}{
			{rateRunning, func() error { return s.garage.Restart(ctx) }},
			{rateStopped, s.garage.Stop},
		} {
			if err := state.enter(); err != nil {
				return err
			}
			r, err := s.deliver(ctx, s.o.Source, s.o.Count)
			if err != nil {
				return err
			}
			rates[state.figure] = append(rates[state.figure], r.Rate)
		}
	}
	for name, values := range rates {
		s.point.Figures[name] = median(values)
	}
	return nil
}
