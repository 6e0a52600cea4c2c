package load

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/bench/perf/corpus"
)

// GrowthStage is a size that a server is measured at.
type GrowthStage struct {
	Messages int `json:"messages"` // in the mailbox of the first account
	Accounts int `json:"accounts"` // that mail is spread over
}

// GrowthOptions configures Growth.
type GrowthOptions struct {
	// Stages in ascending order; the first one is what others are compared
	// with.
	Stages []GrowthStage
	Source corpus.Source // of all mail
	// Grow ensures that the first n accounts exist and returns all accounts. If Grow is
	// nil, only the target's accounts are used.
	Grow func(ctx context.Context, n int) ([]Account, error)

	Fillers     int // connections that fill; 0: 64
	Connections int // that are measured; 0: 16
	Count       int // deliveries of one measurement; 0: 2000
	Rounds      int // measurements of each kind, in turn; 0: 3
	Selects     int // of each address, the first included; 0: 11

	// Had lists points from earlier runs on the same server; their stages are skipped.
	// Keep is called with each new point.
	Had  []GrowthPoint
	Keep func(GrowthPoint) error

	Progress func(Progress)
}

// GrowthPoint holds the measurements of one stage.
type GrowthPoint struct {
	Stage GrowthStage `json:"stage"`
	Time  time.Time   `json:"time"`
	// One measures delivery to the large mailbox, All to all accounts in turn, and Few
	// to the accounts of the first stage. Comparing them separates the cost of the
	// server's size from the cost of many recipients.
	One GrowthDelivery  `json:"one"`
	All GrowthDelivery  `json:"all"`
	Few *GrowthDelivery `json:"few,omitempty"`
	// FillRate is the delivery rate while filling the mailbox.
	FillRate   float64 `json:"fill_rate,omitempty"`
	GrowPer    float64 `json:"grow_ms_per_account,omitempty"`
	First      float64 `json:"select_first_ms"`      // SELECT for the first time since it grew, median of the addresses
	Again      float64 `json:"select_again_ms"`      // median of the later ones, each on a new connection
	Restart    float64 `json:"restart_ms,omitempty"` // from kill -9 of a node to its first SELECT, median
	RSS        []int64 `json:"rss_bytes"`            // of each process, the largest first
	PSS        []int64 `json:"pss_bytes"`
	Disk       int64   `json:"disk_bytes"` // allocated, of all data directories
	DataDirs   int     `json:"data_dirs"`
	BytesTotal int64   `json:"raw_bytes"` // delivered by this run up to here
}

// GrowthDelivery are medians of a few measurements.
type GrowthDelivery struct {
	Rate float64 `json:"rate"`
	CPU  float64 `json:"server_cpu_ms_per_op"`
	P50  float64 `json:"p50_ms"`
	P99  float64 `json:"p99_ms"`
}

func (o *GrowthOptions) check(t *Target) error {
	if err := errors.Join(t.canDeliver(), t.canRead()); err != nil {
		return err
	}
	set := func(v *int, d int) {
		if *v == 0 {
			*v = d
		}
	}
	set(&o.Fillers, 64)
	set(&o.Connections, 16)
	set(&o.Count, 2000)
	set(&o.Rounds, 3)
	set(&o.Selects, 11)
	if len(o.Stages) == 0 || o.Fillers < 0 || o.Connections < 0 || o.Count < 0 || o.Rounds < 0 || o.Selects < 2 {
		return badTarget("%d stages, %d and %d connections, %d deliveries, %d rounds, %d SELECTs", len(o.Stages), o.Fillers, o.Connections, o.Count, o.Rounds, o.Selects)
	}
	was := GrowthStage{1, 1}
	for _, s := range o.Stages {
		if s.Messages < was.Messages || s.Accounts < was.Accounts {
			return badTarget("a stage of %d messages and %d accounts after %d and %d", s.Messages, s.Accounts, was.Messages, was.Accounts)
		}
		was = s
	}
	return nil
}

// Growth fills the first account's mailbox and creates accounts up to each stage, and
// measures at each. A mailbox that already exceeds a stage is measured as it is.
// Growth returns one result per stage in order, including those of earlier runs. On
// error it also returns the results so far.
func Growth(ctx context.Context, t *Target, o GrowthOptions) ([]*Result, error) {
	if err := o.check(t); err != nil {
		return nil, err
	}
	// Copy the target, because accounts are added to it.
	own := *t
	own.Accounts = slices.Clone(t.Accounts)
	g := &growth{t: &own, o: &o, mix: rand.New(rand.NewPCG(1, 2))}
	var out []*Result
	for _, st := range o.Stages {
		p, ok := hadPoint(o.Had, st)
		if !ok {
			var err error
			if p, err = g.measureStage(ctx, st); err != nil {
				return out, fmt.Errorf("at %d messages and %d accounts: %w", st.Messages, st.Accounts, err)
			}
			if o.Keep != nil {
				if err := o.Keep(p); err != nil {
					return out, err
				}
			}
		}
		out = append(out, g.result(p))
	}
	return out, nil
}

func hadPoint(ps []GrowthPoint, st GrowthStage) (GrowthPoint, bool) {
	i := slices.IndexFunc(ps, func(p GrowthPoint) bool { return p.Stage == st })
	if i < 0 {
		return GrowthPoint{}, false
	}
	return ps[i], true
}

type growth struct {
	t   *Target
	o   *GrowthOptions
	mix *rand.Rand // shuffles the recipients
	raw int64
}

func (g *growth) result(p GrowthPoint) *Result {
	return &Result{
		Work: "growth", Target: g.t.Name, Start: p.Time, Connections: g.o.Connections,
		Ops: int64(g.o.Count * g.o.Rounds), Rate: p.One.Rate, Latency: Latency{P50: p.One.P50, P99: p.One.P99},
		Growth: &p,
	}
}

func (g *growth) measureStage(ctx context.Context, st GrowthStage) (GrowthPoint, error) {
	p := GrowthPoint{Stage: st, Time: time.Now()}
	had := len(g.t.Accounts)
	if g.o.Grow != nil {
		began := time.Now()
		all, err := g.o.Grow(ctx, st.Accounts)
		if err != nil {
			return p, fmt.Errorf("accounts: %w", err)
		}
		if n := len(all) - had; n > 0 {
			p.GrowPer = ms(time.Since(began)) / float64(n)
		}
		g.t.Accounts = all
	}
	if len(g.t.Accounts) < st.Accounts {
		return p, badTarget("%d accounts of %d", len(g.t.Accounts), st.Accounts)
	}
	n, err := g.countMessages(ctx)
	if err != nil {
		return p, err
	}
	// The measured deliveries also grow the mailbox.
	if n = st.Messages - n - g.o.Count*g.o.Rounds; n > 0 {
		r, err := g.deliver(ctx, g.o.Fillers, n, 1)
		if err != nil {
			return p, err
		}
		p.FillRate = r.Rate
	}
	if err := g.measureDeliveries(ctx, st, &p); err != nil {
		return p, err
	}
	if err := g.measureSelects(ctx, &p); err != nil {
		return p, err
	}
	p.BytesTotal = g.raw
	if err := g.recordSizes(&p); err != nil || g.t.Nodes == nil {
		return p, err
	}
	var took []float64
	for i := range g.o.Rounds {
		t, err := g.measureRestart(ctx, i%len(g.t.IMAP.Addrs))
		if err != nil {
			return p, fmt.Errorf("restart: %w", err)
		}
		took = append(took, t)
	}
	p.Restart = median(took)
	return p, nil
}

// measureRestart kills a node, starts it again and returns the milliseconds from the kill until
// the node has answered a login and a SELECT of the large mailbox.
func (g *growth) measureRestart(ctx context.Context, node int) (took float64, err error) {
	began := time.Now()
	if err := g.t.Nodes.Kill(node); err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, 10*opTimeout)
	defer cancel()
	work, ctx := errgroup.WithContext(ctx)
	work.Go(func() error { return g.t.Nodes.Restart(ctx, node) })
	work.Go(func() error {
		for {
			_, err := g.selectOnce(ctx, g.t.IMAP.Addrs[node])
			if took = ms(time.Since(began)); err == nil {
				return nil
			}
			select {
			case <-ctx.Done():
				return err
			case <-time.After(10 * time.Millisecond):
			}
		}
	})
	err = work.Wait()
	return took, err
}

// countMessages returns how many messages the large mailbox has.
func (g *growth) countMessages(ctx context.Context) (int, error) {
	c, err := g.t.openIMAP(ctx, g.t.IMAP.Addrs[0], g.t.Accounts[0], false, smallReads)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	c.Timeout, c.Skim = 10*opTimeout, false
	return c.CountMessages("INBOX")
}

// deliver sends n messages to the first accounts. It shuffles them, so that the
// recipients vary when accounts outnumber messages.
func (g *growth) deliver(ctx context.Context, connections, n, accounts int) (*Result, error) {
	work := *g.t
	work.Accounts = slices.Clone(g.t.Accounts[:accounts])
	g.mix.Shuffle(accounts, func(i, j int) { work.Accounts[i], work.Accounts[j] = work.Accounts[j], work.Accounts[i] })
	work.DataDirs = nil // skip disk usage: unneeded, and there are many files
	r, err := Deliver(ctx, &work, DeliverOptions{
		Options: Options{Connections: min(connections, n), Count: n, Progress: g.o.Progress}, Source: g.o.Source, PoolBytes: 8 << 20,
	})
	if err != nil {
		return nil, err
	}
	g.raw += r.Bytes
	if f := r.Failed(); f > 0 {
		return nil, fmt.Errorf("%d of %d deliveries failed: %v", f, n, r.Errors)
	}
	return r, nil
}

// measureDeliveries alternates between the kinds of delivery, so that background load affects
// all equally.
func (g *growth) measureDeliveries(ctx context.Context, st GrowthStage, p *GrowthPoint) error {
	few := g.o.Stages[0].Accounts
	kinds := []int{1, st.Accounts}
	if few < st.Accounts {
		kinds = append(kinds, few)
	}
	all := make([][]*Result, len(kinds))
	for range g.o.Rounds {
		for k, accounts := range kinds {
			r, err := g.deliver(ctx, g.o.Connections, g.o.Count, accounts)
			if err != nil {
				return err
			}
			all[k] = append(all[k], r)
		}
	}
	p.One, p.All = deliveryOf(all[0]), deliveryOf(all[1])
	if len(kinds) > 2 {
		d := deliveryOf(all[2])
		p.Few = &d
	}
	return nil
}

func deliveryOf(rs []*Result) GrowthDelivery {
	of := func(f func(*Result) float64) float64 {
		var v []float64
		for _, r := range rs {
			v = append(v, f(r))
		}
		return median(v)
	}
	return GrowthDelivery{
		Rate: of(func(r *Result) float64 { return r.Rate }),
		CPU:  of(func(r *Result) float64 { return r.CPU.ServerPerOp * 1000 }),
		P50:  of(func(r *Result) float64 { return r.Latency.P50 }),
		P99:  of(func(r *Result) float64 { return r.Latency.P99 }),
	}
}

// measureSelects times SELECT on new connections, at every address.
func (g *growth) measureSelects(ctx context.Context, p *GrowthPoint) error {
	var first, again []float64
	for _, addr := range g.t.IMAP.Addrs {
		for n := range g.o.Selects {
			took, err := g.selectOnce(ctx, addr)
			if err != nil {
				return err
			}
			if n == 0 {
				first = append(first, took)
			} else {
				again = append(again, took)
			}
		}
	}
	p.First, p.Again = median(first), median(again)
	return nil
}

func (g *growth) selectOnce(ctx context.Context, addr string) (float64, error) {
	c, err := g.t.openIMAP(ctx, addr, g.t.Accounts[0], false, smallReads)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	c.Timeout = 10 * opTimeout
	began := time.Now()
	if _, err := c.Do("SELECT INBOX"); err != nil {
		return 0, err
	}
	return ms(time.Since(began)), nil
}

// recordSizes notes memory and disk.
func (g *growth) recordSizes(p *GrowthPoint) error {
	for _, pid := range g.t.processTree() {
		pss, rss, err := memoryOf([]int{pid})
		if err != nil {
			return err
		}
		p.PSS, p.RSS = append(p.PSS, pss), append(p.RSS, rss)
	}
	for _, v := range [][]int64{p.PSS, p.RSS} {
		slices.Sort(v)
		slices.Reverse(v)
	}
	var err error
	p.Disk, _, _, err = DiskUse(g.t.DataDirs)
	p.DataDirs = len(g.t.DataDirs)
	return err
}

// GrowthStages are powers of ten up to the last size: first the messages grow,
// then the accounts.
func GrowthStages(from, to GrowthStage) []GrowthStage {
	out := []GrowthStage{from}
	at := from
	for _, m := range powersOfTen(from.Messages, to.Messages) {
		at.Messages = m
		out = append(out, at)
	}
	for _, a := range powersOfTen(from.Accounts, to.Accounts) {
		at.Accounts = a
		out = append(out, at)
	}
	return out
}

// powersOfTen are the sizes after from, up to to, each ten times the one before.
func powersOfTen(from, to int) []int {
	var out []int
	for n := from; n < to && n <= math.MaxInt/10; {
		n = min(10*n, to)
		out = append(out, n)
	}
	return out
}

// Short is a Source that truncates another source's messages at a line end near a
// given size, so that many can be delivered quickly.
type Short struct {
	Of   corpus.Source
	Size int
}

// Len implements corpus.Source.
func (s Short) Len() int { return s.Of.Len() }

// Message implements corpus.Source. The header is never cut.
func (s Short) Message(i int) []byte {
	b := s.Of.Message(i)
	if len(b) <= s.Size {
		return b
	}
	at := bytes.Index(b, []byte("\r\n\r\n")) + 4
	if at < 4 {
		return b
	}
	if end := bytes.LastIndex(b[:s.Size], []byte("\r\n")) + 2; end > at {
		at = end
	}
	return b[:at]
}
