package peers

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/bench/perf/corpus"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/bench/perf/report"
)

// Options configures a comparison. They are saved with its runs, so an interrupted
// comparison resumes with the same settings.
type Options struct {
	Peers    []string      `json:"peers"`    // in the order of each round
	Works    []string      `json:"works"`    // none: all
	Rounds   int           `json:"rounds"`   // each round measures every peer once
	Duration time.Duration `json:"duration"` // of one workload
	Messages int           `json:"messages"` // of the large mailbox
	Idle     int           `json:"idle"`     // connections of idle.memory
	Repeat   int           `json:"repeat"`   // of each read in a round
	Seed     uint64        `json:"seed"`
	Baseline string        `json:"baseline"` // peer that ratios are against
	// Full runs every workload on every peer in every round. Otherwise figures without a
	// target are measured only in the first round.
	Full    bool   `json:"full"`
	Command string `json:"command"` // as the report names it
	// RTT is between the nodes of altmail-3, ClientRTT between the clients and every peer.
	RTT       lab.RTT       `json:"rtt,omitempty"`
	ClientRTT time.Duration `json:"client_rtt,omitempty"`

	// Scratch is where the servers keep their mail; empty: in the directory of
	// the comparison.
	Scratch string `json:"scratch"`

	Peer     Config              `json:"-"`
	Log      func(string)        `json:"-"` // a line for each run
	Progress func(load.Progress) `json:"-"`
}

// isSelected reports whether a workload was selected, by its name or by a prefix that ends
// before a dot.
func (o *Options) isSelected(work string) bool {
	if len(o.Works) == 0 {
		return true
	}
	return slices.ContainsFunc(o.Works, func(w string) bool {
		return w == work || (len(work) > len(w) && work[:len(w)] == w && work[len(w)] == '.')
	})
}

func (o *Options) check() error {
	if o.Rounds < 1 || o.Rounds > 100 || o.Duration < 100*time.Millisecond || o.Messages < 1 || o.Messages > 1_000_000 ||
		o.Idle < 1 || o.Idle > 20_000 || o.Repeat < 1 || o.Repeat > 100 {
		return fmt.Errorf("%w: %d rounds, %s, %d messages, %d idle connections, %d repeats", load.ErrTarget, o.Rounds, o.Duration, o.Messages, o.Idle, o.Repeat)
	}
	all := All(o.Peer)
	for _, p := range o.Peers {
		if all[p] == nil {
			return fmt.Errorf("%w: no peer is called %q", load.ErrTarget, p)
		}
	}
	if len(o.Peers) == 0 {
		return fmt.Errorf("%w: no peers", load.ErrTarget)
	}
	names := Works()
	for _, w := range o.Works {
		one := Options{Works: []string{w}}
		if !slices.ContainsFunc(names, one.isSelected) {
			return fmt.Errorf("%w: no work is called %q", load.ErrTarget, w)
		}
	}
	return nil
}

// Comparison is a running or finished comparison. Its directory holds compare.json,
// the binary under test, and one file per finished job.
type Comparison struct {
	dir   string
	opts  Options
	kept  kept
	peers []Peer // those that are installed
	jobs  []job
}

// kept is what compare.json holds.
type kept struct {
	Options Options        `json:"options"`
	Date    time.Time      `json:"date"`
	Machine report.Machine `json:"machine"`
	Peers   []report.Peer  `json:"peers"`
}

// New begins a comparison in a directory that has none.
func New(ctx context.Context, dir string, o Options) (*Comparison, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	for _, sub := range []string{dir, filepath.Join(dir, "runs")} {
		if err := os.MkdirAll(sub, 0o755); err != nil {
			return nil, err
		}
	}
	path := filepath.Join(dir, "compare.json")
	if _, err := os.Stat(path); err == nil {
		return nil, fmt.Errorf("%w: %s holds a comparison already", load.ErrTarget, dir)
	}
	o.Scratch, o.Peer.RTT = cmp.Or(o.Scratch, filepath.Join(dir, "s")), o.RTT
	// Copy the binary, so that all rounds use the same one even if it is rebuilt.
	if o.Peer.Altmail != "" {
		own := filepath.Join(dir, "altmail")
		if err := copyFile(own, o.Peer.Altmail); err != nil {
			return nil, err
		}
		o.Peer.Altmail = own
	}
	c := &Comparison{dir: dir, opts: o, kept: kept{Options: o, Date: time.Now().UTC()}, jobs: jobs(o.Messages)}
	if err := os.MkdirAll(o.Scratch, 0o755); err != nil {
		return nil, err
	}
	var err error
	c.kept.Machine, err = DescribeMachine(ctx, o.Scratch)
	if err != nil {
		return nil, err
	}
	all := All(o.Peer)
	for _, name := range o.Peers {
		p := all[name]
		info := report.Peer{Name: name, Note: p.Note()}
		info.Version, err = p.Version(ctx)
		switch {
		case errors.Is(err, ErrNotInstalled):
			info.Skipped = err.Error()
			c.logLine("%s is skipped: %v", name, err)
		case err != nil:
			return nil, err
		default:
			c.peers = append(c.peers, p)
		}
		c.kept.Peers = append(c.kept.Peers, info)
	}
	if len(c.peers) == 0 {
		return nil, fmt.Errorf("%w: none of the peers", ErrNotInstalled)
	}
	return c, writeJSON(path, c.kept)
}

// Resume opens an existing comparison to continue it or report it again. It uses only
// the options Peer.Roots, Log and Progress.
func Resume(dir string, o Options) (*Comparison, error) {
	b, err := os.ReadFile(filepath.Join(dir, "compare.json"))
	if errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("%w: %s holds no comparison", load.ErrTarget, dir)
	}
	if err != nil {
		return nil, err
	}
	c := &Comparison{dir: dir}
	if err := json.Unmarshal(b, &c.kept); err != nil {
		return nil, fmt.Errorf("%s: compare.json: %w", dir, err)
	}
	c.opts = c.kept.Options
	c.opts.Peer = Config{Altmail: filepath.Join(dir, "altmail"), Roots: o.Peer.Roots, RTT: c.opts.RTT}
	c.opts.Log, c.opts.Progress = o.Log, o.Progress
	if err := c.opts.check(); err != nil {
		return nil, fmt.Errorf("%s: %w", dir, err)
	}
	c.jobs = jobs(c.opts.Messages)
	all := All(c.opts.Peer)
	for _, p := range c.kept.Peers {
		if p.Skipped == "" && all[p.Name] != nil {
			c.peers = append(c.peers, all[p.Name])
		}
	}
	return c, nil
}

func (c *Comparison) logLine(format string, a ...any) {
	if c.opts.Log != nil {
		c.opts.Log(fmt.Sprintf(format, a...))
	}
}

// Run executes the remaining jobs round by round, one peer at a time. A failed job is
// saved without figures, and a later Run retries it. Run returns only errors that stop
// the whole comparison, including cancellation.
func (c *Comparison) Run(ctx context.Context) error {
	c.logLine("%s", c.opts.describeScope())
	var seen progressed
	for round := 1; round <= c.opts.Rounds; round++ {
		if err := c.runRound(ctx, round, &seen); err != nil {
			return err
		}
	}
	for _, p := range c.peers {
		if err := stopLeftovers(ctx, filepath.Join(c.opts.Scratch, p.Name())); err != nil {
			return err
		}
	}
	return nil
}

func (c *Comparison) resultPath(round int, peer, job string) string {
	return filepath.Join(c.dir, "runs", fmt.Sprintf("r%02d-%s-%s.json", round, peer, job))
}

// remainingJobs returns the jobs of a stage that were asked for and have no figures.
func (c *Comparison) remainingJobs(round int, p Peer, st stage) ([]job, error) {
	var out []job
	for _, j := range c.jobs {
		if j.stage != st || (j.once && round > 1) || (p.DeliveryOnly() && !j.delivery) {
			continue
		}
		j.works = c.opts.works(round, p.Name(), j)
		if len(j.works) == 0 {
			continue
		}
		runs, err := readRuns(c.resultPath(round, p.Name(), j.name))
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return nil, err
		}
		if len(runs) == 0 || slices.ContainsFunc(runs, func(r report.Run) bool { return r.Error != "" }) {
			out = append(out, j)
		}
	}
	return out, nil
}

// jobTime is the time allowed for a job beyond its nominal duration. It limits filling
// and reading, which have no fixed duration.
const jobTime = 20 * time.Minute

// runStage starts a peer, does jobs and stops it.
func (c *Comparison) runStage(ctx context.Context, round int, p Peer, st stage, todo []job) (err error) {
	base := filepath.Join(c.opts.Scratch, p.Name())
	dir := filepath.Join(base, "f")
	if st == filled {
		dir, err = c.pristineMailbox(ctx, round, p, todo)
		if err != nil || ctx.Err() != nil {
			return err
		}
		todo = slices.DeleteFunc(todo, func(j job) bool { return j.name != "read" })
		if dir == "" || len(todo) == 0 {
			return nil // the runs record the reason
		}
	} else if err := stopLeftovers(ctx, dir); err != nil {
		return err
	}
	s, err := c.start(ctx, round, p, dir)
	if err == nil && st == fresh {
		err = s.warmUp(ctx)
	}
	if err != nil {
		err = fmt.Errorf("start: %w", err)
		for _, j := range todo {
			if kerr := c.saveRuns(ctx, round, p, j, nil, err, time.Now()); kerr != nil {
				c.stop(ctx, s)
				return kerr
			}
		}
		c.stop(ctx, s)
		return nil
	}
	for _, j := range todo {
		if kerr := c.runJob(ctx, s, round, j); kerr != nil {
			c.stop(ctx, s)
			return kerr
		}
	}
	c.stop(ctx, s)
	return stopLeftovers(context.WithoutCancel(ctx), dir)
}

// runJob runs one job and saves its results.
func (c *Comparison) runJob(ctx context.Context, s *server, round int, j job) error {
	began, before := time.Now(), busyNow(s.target)
	s.works = j.works
	jctx, cancel := context.WithTimeout(ctx, c.opts.Duration+jobTime)
	defer cancel()
	runs, err := j.run(jctx, s)
	others := before.otherCores(s.target, time.Since(began))
	for i := range runs {
		runs[i].Others = others
	}
	return c.saveRuns(ctx, round, s.peer, j, runs, err, began)
}

// saveRuns saves the runs of a job, or its error. It does not save canceled jobs.
func (c *Comparison) saveRuns(ctx context.Context, round int, p Peer, j job, runs []report.Run, err error, began time.Time) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	took := time.Since(began).Seconds()
	if err != nil {
		runs = nil
		for _, w := range j.works {
			runs = append(runs, report.Run{Work: w.Name, Start: began, Error: err.Error()})
		}
		c.logLine("round %d, %s, %s: failed: %v", round, p.Name(), j.name, err)
	}
	for i := range runs {
		r := &runs[i]
		r.Round, r.Peer = round, p.Name()
		if err != nil || len(runs) == 1 {
			r.Took = took
		}
		if err != nil {
			continue
		}
		for _, w := range j.works {
			if w.Name == r.Work {
				c.logLine("round %d, %s, %s: %s", round, p.Name(), r.Work, w.Line(*r))
			}
		}
	}
	return writeJSON(c.resultPath(round, p.Name(), j.name), runs)
}

// start starts a peer. The server is never nil, so that it can be stopped.
func (c *Comparison) start(ctx context.Context, round int, p Peer, dir string) (*server, error) {
	s := &server{peer: p, opts: &c.opts, round: round}
	sctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	t, err := p.Start(sctx, dir)
	if err != nil {
		return s, err
	}
	s.target, s.tls = t, WithTLS(t, IMAPS(p))
	for _, near := range []**load.Target{&s.target, &s.tls} {
		far, stop, err := (*near).AtDistance(c.opts.ClientRTT)
		if err != nil {
			return s, err
		}
		*near, s.stopRelays = far, append(s.stopRelays, stop)
	}
	return s, nil
}

// stop stops a peer, even one that failed to start. Shutdown errors do not affect the
// measurements, so it only logs them.
func (c *Comparison) stop(ctx context.Context, s *server) {
	err := s.peer.Stop(context.WithoutCancel(ctx))
	for _, stop := range s.stopRelays {
		err = errors.Join(err, stop())
	}
	if err != nil {
		c.logLine("round %d, %s: stop: %v", s.round, s.peer.Name(), err)
	}
}

// warmUp delivers to every mailbox, so that initial file creation is not measured.
func (s *server) warmUp(ctx context.Context) error {
	n := 20 * len(s.target.Accounts)
	r, err := load.Deliver(ctx, s.target, load.DeliverOptions{
		Options: load.Options{Connections: 8, Count: n, Progress: s.opts.Progress},
		Source:  s.mail(corpus.Text, "warm"),
	})
	if err != nil {
		return err
	}
	if f := r.Failed(); f > 0 {
		return fmt.Errorf("%d of %d first messages were refused: %v", f, n, r.Errors)
	}
	return s.peer.Settle(ctx)
}

// pristineMailbox builds the large mailbox once for all rounds and returns the path of an
// unread copy. It returns "" after a failure that it has recorded.
func (c *Comparison) pristineMailbox(ctx context.Context, round int, p Peer, todo []job) (string, error) {
	base := filepath.Join(c.opts.Scratch, p.Name())
	keepDir := filepath.Join(base, "p")
	dir := filepath.Join(base, "m")
	if err := stopLeftovers(ctx, dir); err != nil {
		return "", err
	}
	fill := slices.IndexFunc(todo, func(j job) bool { return j.name != "read" })
	_, err := os.Stat(keepDir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", err
	}
	if err != nil || fill >= 0 {
		// A mailbox whose size on disk is not known is made again.
		if err := os.RemoveAll(keepDir); err != nil {
			return "", err
		}
		ok, err := c.fillMailbox(ctx, round, p, dir, todo, fill)
		if err != nil || !ok {
			return "", err
		}
		if err := os.Rename(dir, keepDir); err != nil {
			return "", err
		}
	}
	if !slices.ContainsFunc(todo, func(j job) bool { return j.name == "read" }) {
		return "", nil
	}
	// Preserve owners, times and holes; they matter, especially to maildir.
	if out, err := exec.CommandContext(ctx, "cp", "-a", "--reflink=auto", keepDir, dir).CombinedOutput(); err != nil {
		return "", fmt.Errorf("cp: %w: %s", err, out)
	}
	// Flush the copy now, so that writeback does not disturb a measurement.
	if out, err := exec.CommandContext(ctx, "sync", "-f", dir).CombinedOutput(); err != nil {
		return "", fmt.Errorf("sync: %w: %s", err, out)
	}
	return dir, nil
}

// fillMailbox builds the large mailbox in dir. It records a failure for all jobs that need
// the mailbox.
func (c *Comparison) fillMailbox(ctx context.Context, round int, p Peer, dir string, todo []job, at int) (bool, error) {
	j := diskJob(corpus.Mixed, c.opts.Messages)
	if at >= 0 {
		j = todo[at]
	}
	began := time.Now()
	jctx, cancel := context.WithTimeout(ctx, jobTime)
	defer cancel()
	s, err := c.start(jctx, round, p, dir)
	var runs []report.Run
	if err == nil {
		runs, err = j.run(jctx, s)
	}
	c.stop(ctx, s)
	if at >= 0 || err != nil {
		if kerr := c.saveRuns(ctx, round, p, j, runs, err, began); kerr != nil {
			return false, kerr
		}
	}
	if err == nil {
		return true, nil
	}
	for _, other := range todo {
		if other.name == j.name {
			continue
		}
		if kerr := c.saveRuns(ctx, round, p, other, nil, fmt.Errorf("no mailbox to read: %w", err), began); kerr != nil {
			return false, kerr
		}
	}
	return false, nil
}

// stopLeftovers stops processes left by a killed comparison in a scratch directory, then
// removes the directory.
func stopLeftovers(ctx context.Context, dir string) error {
	for _, pattern := range []string{"pid", "idled.pid", "dovecot/pid", "node*/pid"} {
		files, err := filepath.Glob(filepath.Join(dir, pattern))
		if err != nil {
			return err
		}
		for _, f := range files {
			if err := process.Reap(ctx, f); err != nil {
				return err
			}
		}
	}
	return os.RemoveAll(dir)
}

// Report builds a report from the runs so far.
func (c *Comparison) Report() (*report.Report, error) {
	r := &report.Report{
		Title:    "altmail and its peers, side by side",
		Date:     c.kept.Date,
		Command:  c.opts.Command,
		Machine:  c.kept.Machine,
		Peers:    c.kept.Peers,
		Targets:  report.Targets(),
		Baseline: c.opts.Baseline,
	}
	if !c.opts.RTT.IsZero() || c.opts.ClientRTT > 0 {
		r.Targets = nil // they hold without a delay
	}
	for _, j := range c.jobs {
		for _, w := range j.works {
			if c.opts.isSelected(w.Name) {
				r.Works = append(r.Works, w)
			}
		}
	}
	files, err := filepath.Glob(filepath.Join(c.dir, "runs", "*.json"))
	if err != nil {
		return nil, err
	}
	slices.Sort(files)
	for _, f := range files {
		runs, err := readRuns(f)
		if err != nil {
			return nil, err
		}
		r.Runs = append(r.Runs, runs...)
	}
	return r, nil
}

// Write writes the report beside the runs: report.md, report.json and plots.
func (c *Comparison) Write(r *report.Report) error {
	plots, err := writePlots(r, filepath.Join(c.dir, "plots"), "svg", "png")
	if err != nil {
		return err
	}
	if err := writeTo(filepath.Join(c.dir, "report.json"), r.JSON); err != nil {
		return err
	}
	return writeTo(filepath.Join(c.dir, "report.md"), func(w io.Writer) error { return r.Markdown(w, plots) })
}

// WriteResults writes the report as Markdown to a file, and its plots as SVG
// into the directory plots beside it.
func WriteResults(r *report.Report, file string) error {
	plots, err := writePlots(r, filepath.Join(filepath.Dir(file), "plots"), "svg")
	if err != nil {
		return err
	}
	return writeTo(file, func(w io.Writer) error { return r.Markdown(w, plots) })
}

// writePlots writes every plot in every format and returns their SVG's names
// relative to the directory's parent.
func writePlots(r *report.Report, dir string, formats ...string) ([]string, error) {
	figures, err := r.Plots()
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	var out []string
	for _, f := range figures {
		for _, format := range formats {
			path := filepath.Join(dir, f.Name+"."+format)
			if err := writeTo(path, func(w io.Writer) error { return f.Write(w, format) }); err != nil {
				return nil, err
			}
		}
		out = append(out, filepath.Base(dir)+"/"+f.Name+".svg")
	}
	return out, nil
}
