// Package report sends other domains one report per UTC day, from the sums of all nodes.
// TLS reports and DMARC reports use it. docs/design/sending.md gives the mechanism.
package report

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net/url"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/frontend/queue/domaintable"
)

const (
	// MaxRows bounds the rows in a node's memory.
	MaxRows  = 10_000
	parallel = 8 // DNS lookups or uploads at once
	// retryEvery is the pause after a failure that is not another domain's.
	retryEvery = 10 * time.Minute
	// domainLimit bounds the time for mailing one report.
	domainLimit = 2 * time.Minute
)

// Config connects a Reporter to its node.
type Config struct {
	Store  domaintable.Store
	Groups cluster.Groups
	Log    *slog.Logger
	// Cluster names the cluster's incarnation. Counts of another one are discarded.
	Cluster string
	// Leader reports whether this node should send the reports.
	Leader func() bool
	// Send is Outbox.SendReport. It must queue a message only
	// once if op is repeated within a day.
	Send func(ctx context.Context, op cluster.OpID, from, to string, message []byte) error
}

// Row is a line of a report. It is stored as JSON.
type Row interface {
	// Events returns the number of sessions or messages that the row counts.
	Events() int64
}

// Kind describes one kind of report.
type Kind[R Row] struct {
	// Name is part of setting names and operation ids. Frozen.
	Name string
	// Add adds one to the rows of a report, and reports whether it had room. It must not
	// append unless grow is set.
	Add func(rows []R, one R, grow bool) ([]R, bool)
	// Request asks DNS where a domain wants its reports. With an error, it may return the
	// destinations that it did find.
	Request func(ctx context.Context, domain string) (Request[R], error)
	// Upload sends a report to a destination that is not a mail address. It is nil if
	// Request returns none of these.
	Upload func(ctx context.Context, to *url.URL, from string, t Tally[R]) error
}

// Request is a domain's request for reports.
type Request[R Row] struct {
	// To lists the destinations. The Opaque field of a mailto URL is the decoded address.
	To      []*url.URL
	Compose func(from string, t Tally[R]) (Letter, error)
}

// Subject identifies a report. The JSON names of this and the next two types are frozen.
type Subject struct {
	Domain string `json:"domain"`
	Day    int64  `json:"day"` // since 1970, in UTC
}

// Tally holds the counts of one report.
type Tally[R Row] struct {
	Subject
	Rows []R `json:"rows"`
}

// sums is the content of a shard.
type sums[R Row] struct {
	Cluster string     `json:"cluster,omitempty"`
	Closed  int64      `json:"closed,omitempty"` // this day and earlier ones accept no more counts
	Tallies []Tally[R] `json:"tallies,omitempty"`
}

// Reporter counts a node's events and, on the leader, sends the reports.
type Reporter[R Row] struct {
	cfg   Config
	kind  Kind[R]
	table *domaintable.Table[sums[R]]

	// Only StepHourly uses these fields.
	offset         time.Duration // from the full hour; it keeps the nodes' writes apart
	due            time.Time     // by the monotonic clock
	failedAsLeader bool

	mu     sync.Mutex
	counts map[Subject][]R
	rows   int
	lost   int64 // events that the limits have excluded since the last merge
}

// New returns a Reporter. The caller runs StepHourly as a job, and calls Flush at shutdown.
func New[R Row](cfg Config, kind Kind[R]) *Reporter[R] {
	return &Reporter[R]{
		cfg:    cfg,
		kind:   kind,
		offset: time.Minute + rand.N(10*time.Minute),
		table:  domaintable.New[sums[R]](cfg.Store, kind.Name),
		counts: map[Subject][]R{},
	}
}

func dayOf(t time.Time) int64 { return t.Unix() / 86400 }

// Count adds a row to a domain's report for today, in memory.
func (r *Reporter[R]) Count(domain string, one R) {
	r.addCounts(Subject{domain, dayOf(r.cfg.Groups.ClusterTime())}, one)
}

func (r *Reporter[R]) addCounts(of Subject, more ...R) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, one := range more {
		old := r.counts[of]
		rows, ok := r.kind.Add(old, one, r.rows < MaxRows)
		if !ok {
			r.lost += one.Events()
			continue
		}
		r.counts[of] = rows
		r.rows += len(rows) - len(old)
	}
}

// StepHourly calls Step shortly after every full hour, and sooner after a failure of this cluster.
// A leader that has failed also calls it when it stops leading, because that ends its failure.
func (r *Reporter[R]) StepHourly(ctx context.Context) (job.Result, error) {
	if r.due.IsZero() {
		r.due = r.findNextHour()
	}
	isRelieved := r.failedAsLeader && !r.cfg.Leader()
	if time.Now().Before(r.due) && !isRelieved {
		return job.Result{Idle: true}, nil
	}
	r.due = time.Now().Add(retryEvery) // also after a panic
	err := r.Step(ctx)
	hasFailed := err != nil && !job.IsTolerated(err)
	r.failedAsLeader = hasFailed && r.cfg.Leader()
	if !hasFailed {
		r.due = r.findNextHour()
	}
	return job.Result{}, err
}

func (r *Reporter[R]) findNextHour() time.Time {
	now := r.cfg.Groups.ClusterTime()
	next := now.Add(-r.offset).Truncate(time.Hour).Add(time.Hour + r.offset)
	return time.Now().Add(next.Sub(now))
}

// Step merges this node's counts and sends the reports that are due.
func (r *Reporter[R]) Step(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 45*time.Minute)
	defer cancel()
	return errors.Join(r.mergeCounts(ctx, true), r.sendReports(ctx))
}

// Flush stores this node's counts without waiting for DNS.
func (r *Reporter[R]) Flush(ctx context.Context) error { return r.mergeCounts(ctx, false) }

// mergeCounts moves this node's counts into the directory. With filter, it omits the domains
// that ask for no reports.
func (r *Reporter[R]) mergeCounts(ctx context.Context, filter bool) error {
	r.mu.Lock()
	counts, lost := r.counts, r.lost
	r.counts = map[Subject][]R{}
	r.rows = 0
	r.lost = 0
	r.mu.Unlock()

	shards, err := r.sortIntoShards(ctx, counts, filter)
	for i, tallies := range shards {
		if len(tallies) == 0 {
			continue
		}
		if err != nil { // after a failure, the rest waits for the next merge
			r.restoreCounts(tallies)
			continue
		}
		var excluded int64
		excluded, err = r.mergeShard(ctx, i, tallies)
		lost += excluded
	}
	if lost > 0 {
		r.cfg.Log.Warn("reports omit events that were late or exceeded the limits", "kind", r.kind.Name, "events", lost)
	}
	return err
}

// sortIntoShards returns the tallies for each shard, also with an error. With filter, it omits the
// domains that ask for no reports.
func (r *Reporter[R]) sortIntoShards(ctx context.Context, counts map[Subject][]R, filter bool) ([][]Tally[R], error) {
	var mu sync.Mutex
	shards := make([][]Tally[R], domaintable.Count)
	var lookups errgroup.Group
	lookups.SetLimit(parallel)
	// Slow name servers must leave time for the writes.
	dnsCtx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	for of, rows := range counts {
		sortTally := func() error {
			if filter && dnsCtx.Err() == nil && r.wantsNoReport(dnsCtx, of.Domain) {
				return nil
			}
			i, err := r.table.Of(of.Domain)
			if err != nil {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			shards[i] = append(shards[i], Tally[R]{of, rows})
			return nil
		}
		lookups.Go(func() error { return boundary.Run(boundary.Reports, sortTally) })
	}
	err := lookups.Wait()
	return shards, err
}

// mergeShard adds tallies to a shard. It returns the number of events that it had to exclude, also
// with an error.
func (r *Reporter[R]) mergeShard(ctx context.Context, i int, tallies []Tally[R]) (excluded int64, err error) {
	proposed := false
	merge := func(s *sums[R]) {
		proposed = true
		r.expireCounts(s)
		excluded = s.add(tallies, r.kind.Add)
	}
	evict := func(s *sums[R]) { excluded += s.evictNewest() }
	err = r.table.Change(ctx, i, merge, evict)
	// A failed proposal may still commit. Losing its counts is better than doubling them.
	if !proposed {
		r.restoreCounts(tallies)
	}
	return excluded, err
}

// restoreCounts puts tallies back into this node's memory.
func (r *Reporter[R]) restoreCounts(tallies []Tally[R]) {
	for _, t := range tallies {
		r.addCounts(t.Subject, t.Rows...)
	}
}

// expireCounts removes the counts that must never be reported: those of a former incarnation,
// which may have reported them, and those from before yesterday, whose operation ids the
// queue may have forgotten.
func (r *Reporter[R]) expireCounts(s *sums[R]) {
	if s.Cluster != r.cfg.Cluster {
		*s = sums[R]{Cluster: r.cfg.Cluster}
	}
	yesterday := dayOf(r.cfg.Groups.ClusterTime()) - 1
	s.Tallies = slices.DeleteFunc(s.Tallies, func(t Tally[R]) bool { return t.Day < yesterday })
}

// add adds a node's counts and returns the number of events that it had to exclude.
func (s *sums[R]) add(tallies []Tally[R], add func([]R, R, bool) ([]R, bool)) (excluded int64) {
	for _, t := range tallies {
		i := slices.IndexFunc(s.Tallies, func(old Tally[R]) bool { return old.Subject == t.Subject })
		if i < 0 && t.Day > s.Closed {
			i = len(s.Tallies)
			s.Tallies = append(s.Tallies, Tally[R]{Subject: t.Subject})
		}
		for _, one := range t.Rows {
			ok := false
			if t.Day > s.Closed {
				s.Tallies[i].Rows, ok = add(s.Tallies[i].Rows, one, true)
			}
			if !ok {
				excluded += one.Events()
			}
		}
	}
	return excluded
}

// evictNewest removes the newest tally and returns the number of its events.
func (s *sums[R]) evictNewest() (events int64) {
	last := len(s.Tallies) - 1
	for _, one := range s.Tallies[last].Rows {
		events += one.Events()
	}
	s.Tallies = s.Tallies[:last]
	return events
}

// wantsNoReport reports whether a domain certainly asks for no report. After a failure the
// counts are kept, and the leader asks again.
func (r *Reporter[R]) wantsNoReport(ctx context.Context, domain string) bool {
	destinations := 0
	err := boundary.Run(boundary.Reports, func() error {
		req, err := r.kind.Request(ctx, domain)
		destinations = len(req.To)
		return err
	})
	return err == nil && destinations == 0
}
