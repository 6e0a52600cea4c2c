package peers

import (
	"context"
	"encoding/json"
	"fmt"
	"hash/fnv"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/bench/perf/corpus"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/bench/perf/report"
)

// stage is the server state that a job needs.
type stage int

const (
	empty  stage = iota // made again each round, no mail in it
	fresh               // made again each round, with some mail in every mailbox
	filled              // with one large mailbox that no client has read yet
)

// job is a unit of measurement. Its results are saved in one file.
type job struct {
	name  string
	stage stage
	works []report.Work // the workloads that it measures
	// once marks a size measurement, which is the same in every round.
	once bool
	// delivery means that the job also runs on DeliveryOnly peers.
	delivery bool
	run      func(ctx context.Context, s *server) ([]report.Run, error)
}

// server is a peer that runs.
type server struct {
	peer   Peer
	target *load.Target
	tls    *load.Target // the same with IMAP over TLS
	opts   *Options
	round  int
	works  []report.Work // selected workloads of the current job

	stopRelays []func() error // of Options.ClientRTT
}

// options returns the driver options for c connections.
func (s *server) options(c int) load.Options {
	return load.Options{
		Connections: c,
		Duration:    s.opts.Duration,
		Warmup:      min(time.Second, s.opts.Duration/2),
		Progress:    s.opts.Progress,
	}
}

// mail returns the corpus of a job: the same forevery peer, another one forevery round
// and job, since a server may refuse a Message-ID it has seen.
func (s *server) mail(mix corpus.Mix, name string) corpus.Source {
	return corpus.New(mix, seedOf(s.opts.Seed, s.round, name))
}

func seedOf(seed uint64, round int, name string) uint64 {
	h := fnv.New64a()
	// A hash takes any bytes without an error.
	_, _ = fmt.Fprintf(h, "%d %d %s", seed, round, name)
	return h.Sum64()
}

// jobs returns all jobs in execution order.
func jobs(messages int) []job {
	var out []job
	for _, mix := range []corpus.Mix{corpus.Text, corpus.Mixed} {
		for _, c := range []int{1, 16, 64} {
			out = append(out, deliverJob(mix, c))
		}
	}
	for _, mix := range []corpus.Mix{corpus.Text, corpus.Mixed} {
		out = append(out, appendJob(mix, 16))
	}
	for _, c := range []int{1, 16} {
		out = append(out, storeJob(c))
	}
	out = append(out, idleJob(), loginJob(8), restJob(), memoryJob(), diskJob(corpus.Text, 3*messages), diskJob(corpus.Mixed, messages), readJob(messages))
	return out
}

// Works lists every workload by name.
func Works() []string {
	var out []string
	for _, j := range jobs(0) {
		for _, w := range j.works {
			out = append(out, w.Name)
		}
	}
	return out
}

func connections(c int) string {
	if c == 1 {
		return "1 connection"
	}
	return fmt.Sprintf("%d connections", c)
}

func deliverJob(mix corpus.Mix, c int) job {
	w := report.Work{
		Name:    fmt.Sprintf("deliver.%s.c%d", mix, c),
		Title:   fmt.Sprintf("delivery, %s, %s", mix, connections(c)),
		Metrics: []report.Metric{report.Rate, report.MBps, report.P50, report.P99, report.P999, report.CPU, report.ClientShare, report.Settled},
	}
	return job{name: w.Name, stage: fresh, works: []report.Work{w}, delivery: true, run: func(ctx context.Context, s *server) ([]report.Run, error) {
		began := time.Now()
		r, err := load.Deliver(ctx, s.target, load.DeliverOptions{Options: s.options(c), Source: s.mail(mix, w.Name)})
		if err != nil {
			return nil, err
		}
		run := toRun(w, r)
		if s.peer.DeliveryOnly() {
			// Acknowledged mail is still queued. The sustainable rate includes the time to
			// reach the mailboxes.
			if err := s.peer.Settle(ctx); err != nil {
				return nil, fmt.Errorf("the queue does not get empty: %w", err)
			}
			if r.Seconds > 0 {
				all := time.Since(began).Seconds()
				run.Values[report.Settled.Name] = r.Rate * r.Seconds / max(all, r.Seconds)
			}
		}
		return []report.Run{run}, nil
	}}
}

func appendJob(mix corpus.Mix, c int) job {
	w := report.Work{
		Name:    fmt.Sprintf("append.%s.c%d", mix, c),
		Title:   fmt.Sprintf("APPEND, %s, %s", mix, connections(c)),
		Metrics: []report.Metric{report.Rate, report.MBps, report.P50, report.P99, report.CPU, report.ClientShare},
	}
	return singleJob(w, func(ctx context.Context, s *server) (*load.Result, error) {
		return load.Append(ctx, s.target, load.AppendOptions{Options: s.options(c), Source: s.mail(mix, w.Name)})
	})
}

func storeJob(c int) job {
	w := report.Work{
		Name:    fmt.Sprintf("store.c%d", c),
		Title:   "STORE of single messages, " + connections(c),
		Metrics: []report.Metric{report.Rate, report.P50, report.P99, report.CPU, report.ClientShare},
	}
	return singleJob(w, func(ctx context.Context, s *server) (*load.Result, error) {
		return load.Store(ctx, s.target, load.StoreOptions{Options: s.options(c)})
	})
}

func loginJob(c int) job {
	w := report.Work{
		Name:    fmt.Sprintf("login.c%d", c),
		Title:   "logins, TLS, " + connections(c),
		Metrics: []report.Metric{report.Rate, report.P50, report.P99, report.CPU, report.ClientShare},
	}
	return singleJob(w, func(ctx context.Context, s *server) (*load.Result, error) {
		return load.Login(ctx, s.tls, load.LoginOptions{Options: s.options(c)})
	})
}

func idleJob() job {
	w := report.Work{
		Name:    "idle.exists",
		Title:   "delivery answered at the first node → EXISTS on an IDLE at the last",
		Metrics: []report.Metric{report.P50, report.P99},
	}
	return singleJob(w, func(ctx context.Context, s *server) (*load.Result, error) {
		return load.Idle(ctx, s.target, load.IdleOptions{
			Options:  s.options(1),
			Source:   s.mail(corpus.Text, w.Name),
			IMAPNode: len(s.target.IMAP.Addrs) - 1,
		})
	})
}

// restTime is how long idle.cpu measures. It first waits twice as long, because a new
// cluster spreads its leaders in its first 20 s.
func (o *Options) restTime() time.Duration { return min(3*o.Duration, 10*time.Second) }

func restJob() job {
	w := report.Work{
		Name:    "idle.cpu",
		Title:   "CPU without clients",
		Metrics: []report.Metric{report.IdleCPU, report.IdleBusiest},
	}
	return job{
		name:  w.Name,
		stage: empty,
		works: []report.Work{w},
		run: func(ctx context.Context, s *server) ([]report.Run, error) {
			began := time.Now()
			all, busiest, err := load.IdleCPU(ctx, s.target, 2*s.opts.restTime(), s.opts.restTime())
			if err != nil {
				return nil, err
			}
			return []report.Run{{Work: w.Name, Start: began, Values: map[string]float64{
				report.IdleCPU.Name: 100 * all / float64(max(len(s.target.DataDirs), 1)), report.IdleBusiest.Name: 100 * busiest,
			}}}, nil
		},
	}
}

func memoryJob() job {
	w := report.Work{Name: "idle.memory", Title: "memory per idle TLS connection", Metrics: []report.Metric{report.PSS}}
	// Use an unused server. Otherwise connections would reuse memory from earlier
	// workloads and appear to cost nothing.
	j := singleJob(w, func(ctx context.Context, s *server) (*load.Result, error) {
		return load.IdleMemory(ctx, s.tls, load.IdleMemoryOptions{Connections: s.opts.Idle, Progress: s.opts.Progress})
	})
	j.stage = empty
	return j
}

// singleJob makes a job of one workload on a fresh server.
func singleJob(w report.Work, do func(context.Context, *server) (*load.Result, error)) job {
	return job{
		name:  w.Name,
		stage: fresh,
		works: []report.Work{w},
		run: func(ctx context.Context, s *server) ([]report.Run, error) {
			r, err := do(ctx, s)
			if err != nil {
				return nil, err
			}
			return []report.Run{toRun(w, r)}, nil
		},
	}
}

// diskJob delivers to an empty server and counts disk blocks. For mixed mail, fill
// measures the large mailbox instead, because it is expensive to build. Text uses
// three times as many messages (still far fewer bytes), so that fixed overhead does
// not dominate.
func diskJob(mix corpus.Mix, messages int) job {
	w := report.Work{
		Name:    fmt.Sprintf("disk.%s", mix),
		Title:   fmt.Sprintf("disk, %s, %d messages", mix, messages),
		Metrics: []report.Metric{report.DiskPerRaw, report.DiskGrowth},
	}
	j := job{name: w.Name, stage: empty, works: []report.Work{w}, once: true}
	if mix == corpus.Mixed {
		j.stage = filled
	}
	j.run = func(ctx context.Context, s *server) ([]report.Run, error) {
		return s.fill(ctx, w, mix, messages, mix == corpus.Mixed)
	}
	return j
}

// fill delivers messages to one mailbox or to all, and measures disk use after the
// server has settled.
func (s *server) fill(ctx context.Context, w report.Work, mix corpus.Mix, messages int, oneBox bool) ([]report.Run, error) {
	before, _, _, err := load.DiskUse(s.target.DataDirs)
	if err != nil {
		return nil, err
	}
	o := load.DeliverOptions{
		Options: load.Options{Connections: 8, Count: messages, Progress: s.opts.Progress},
		Source:  corpus.New(mix, seedOf(s.opts.Seed, 0, w.Name)),
	}
	if oneBox {
		o.Accounts = 1
	}
	r, err := load.Deliver(ctx, s.target, o)
	if err != nil {
		return nil, err
	}
	// A message or two that a server drops under load change
	// neither figure; they are in the report's failures.
	if n := r.Failed(); n > int64(messages)/1000 || r.Bytes == 0 {
		return nil, fmt.Errorf("filling: %d of %d messages were refused: %v", n, messages, r.Errors)
	}
	if err := s.peer.Settle(ctx); err != nil {
		return nil, err
	}
	after, _, _, err := load.DiskUse(s.target.DataDirs)
	if err != nil {
		return nil, err
	}
	run := toRun(w, r)
	raw := float64(r.Bytes) * float64(len(s.target.DataDirs))
	run.Values = map[string]float64{
		report.DiskPerRaw.Name: float64(after) / raw,
		report.DiskGrowth.Name: float64(after-before) / raw,
	}
	run.Curve = nil
	return []report.Run{run}, nil
}

// reads are the workloads of load.Read that are compared.
var reads = []struct{ work, title string }{
	{"select", "SELECT"}, {"flags", "FETCH 1:* (UID FLAGS)"}, {"envelope", "FETCH 1:* (ENVELOPE)"},
	{"bodystructure", "FETCH 1:* (BODYSTRUCTURE)"}, {"headers", "FETCH 1:* of eight headers"},
	{"search-subject", "SEARCH SUBJECT"}, {"search-from", "SEARCH FROM"},
	{"body-random", "500 single messages' BODY.PEEK[]"}, {"body-all", "FETCH 1:* (BODY.PEEK[])"},
}

func readJob(messages int) job {
	j := job{name: "read", stage: filled}
	for _, r := range reads {
		w := report.Work{
			Name:    "read." + r.work,
			Title:   fmt.Sprintf("%s, %d messages", r.title, messages),
			Metrics: []report.Metric{report.First, report.Warm},
		}
		if r.work == "body-all" {
			w.Metrics = []report.Metric{report.FirstMBps, report.WarmMBps, report.ClientShare}
		}
		j.works = append(j.works, w)
	}
	j.run = func(ctx context.Context, s *server) ([]report.Run, error) {
		o := load.ReadOptions{Repeat: s.opts.Repeat, Patience: patience, Progress: s.opts.Progress}
		for _, w := range s.works {
			o.Works = append(o.Works, strings.TrimPrefix(w.Name, "read."))
		}
		rs, err := load.Read(ctx, s.target, o)
		if err != nil {
			return nil, err
		}
		var out []report.Run
		for _, r := range rs {
			i := slices.IndexFunc(j.works, func(w report.Work) bool { return w.Name == r.Work })
			if i < 0 {
				return nil, fmt.Errorf("a result of %q was not asked for", r.Work)
			}
			run := toRun(j.works[i], r)
			run.Curve = nil // it would cover only a few commands
			out = append(out, run)
		}
		return out, nil
	}
	return j
}

// quantiles are the points of the curves that are kept.
var quantiles = []float64{0.01, 0.05, 0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 0.7, 0.8, 0.9, 0.95, 0.98, 0.99, 0.995, 0.998, 0.999, 0.9999}

// toRun converts a driver's result to a run, with those of the workload's metrics
// that the driver provided.
func toRun(w report.Work, r *load.Result) report.Run {
	run := report.Run{Work: w.Name, Start: r.Start, Took: r.Seconds, Errors: r.Errors, Values: map[string]float64{}}
	all := map[string]float64{}
	if r.Rate > 0 {
		all[report.Rate.Name], all[report.MBps.Name] = r.Rate, r.MBps
	}
	if r.Latency.Count > 0 {
		all[report.P50.Name], all[report.P99.Name], all[report.P999.Name] = r.Latency.P50, r.Latency.P99, r.Latency.P999
		if h, err := r.Latency.Values(); err == nil {
			for _, q := range quantiles {
				run.Curve = append(run.Curve, report.Point{Quantile: q, Ms: float64(h.ValueAtQuantile(q*100)) / 1000})
			}
		}
	}
	perMs := func(key string, ms *float64, rate string) {
		if ms != nil && *ms > 0 {
			all[key] = *ms
			all[rate] = float64(r.Bytes) / *ms / 1000
		}
	}
	perMs(report.First.Name, r.First, report.FirstMBps.Name)
	perMs(report.Warm.Name, r.Warm, report.WarmMBps.Name)
	if r.CPU != nil {
		all[report.ClientShare.Name] = r.CPU.ClientShare
		if r.CPU.Processes > 0 {
			all[report.CPU.Name] = r.CPU.ServerPerOp * 1000
		}
	}
	if r.Memory != nil {
		all[report.PSS.Name] = r.Memory.PSS / 1000
	}
	for _, m := range w.Metrics {
		if v, ok := all[m.Name]; ok {
			run.Values[m.Name] = v
		}
	}
	// Only plain numbers and strings are in it.
	run.Raw, _ = json.Marshal(r)
	return run
}
