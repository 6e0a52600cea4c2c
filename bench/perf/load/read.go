package load

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sort"
	"strconv"
	"sync"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"

	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/perf/corpus"
)

const headerList = "BODY.PEEK[HEADER.FIELDS (From To Cc Subject Date Message-ID References In-Reply-To)]"

// Read runs each workload Repeat times on one filled mailbox. It returns one result
// per workload, with the first run and the median of the later runs.
func Read(ctx context.Context, t *Target, o ReadOptions) ([]*Result, error) {
	if err := t.canRead(); err != nil {
		return nil, err
	}
	o.Repeat = cmp.Or(o.Repeat, 5)
	o.Connections = cmp.Or(o.Connections, 1)
	o.Random = cmp.Or(o.Random, 500)
	o.Timeout = cmp.Or(o.Timeout, 10*time.Minute)
	o.Word = cmp.Or(o.Word, corpus.Word)
	works := o.Works
	if len(works) == 0 {
		works = ReadWorks
	}
	for _, w := range works {
		if !slices.Contains(ReadWorks, w) {
			return nil, badTarget("no work is called %q", w)
		}
	}
	if o.Account < 0 || o.Account >= len(t.Accounts) || o.Node < 0 || o.Node >= len(t.IMAP.Addrs) || o.Repeat < 0 || o.Connections < 0 || o.Random < 0 {
		return nil, badTarget("account %d, node %d, repeat %d, connections %d, random %d", o.Account, o.Node, o.Repeat, o.Connections, o.Random)
	}
	rd := &reader{t: t, o: &o}
	defer rd.close()
	var out []*Result
	for n, w := range works {
		if o.Progress != nil {
			o.Progress(Progress{Work: "read." + w, Done: int64(n), Total: int64(len(works))})
		}
		r, err := rd.runWorkload(ctx, w)
		if err != nil {
			return out, fmt.Errorf("%s: %w", w, err)
		}
		out = append(out, r)
	}
	return out, nil
}

type reader struct {
	t     *Target
	o     *ReadOptions
	conns []*client.IMAP
}

func (r *reader) close() {
	for _, c := range r.conns {
		c.Close()
	}
}

// openConnections opens connections with the mailbox selected, up to n.
func (r *reader) openConnections(ctx context.Context, n int) error {
	for len(r.conns) < n {
		c, err := r.t.openIMAP(ctx, r.t.IMAP.Addrs[r.o.Node], r.t.Accounts[r.o.Account], false, bulkReads)
		if err != nil {
			return err
		}
		r.conns = append(r.conns, c)
		if _, err := c.Do(selectCommand(r.o.Mailbox)); err != nil {
			return err
		}
		c.Timeout = r.o.Timeout
		if c.Exists == 0 {
			return badTarget("the mailbox to read holds no message")
		}
	}
	return nil
}

// command returns the IMAP command of a workload; body-random uses several commands.
func (r *reader) command(work string) string {
	switch work {
	case "select":
		return selectCommand(r.o.Mailbox)
	case "flags":
		return "FETCH 1:* (UID FLAGS)"
	case "envelope":
		return "FETCH 1:* (ENVELOPE)"
	case "bodystructure":
		return "FETCH 1:* (BODYSTRUCTURE)"
	case "headers":
		return "FETCH 1:* (" + headerList + ")"
	case "search-subject":
		return "SEARCH SUBJECT " + client.Quote(r.o.Word)
	case "search-from":
		return `SEARCH FROM "example.com"`
	case "search-text":
		return "SEARCH TEXT " + client.Quote(r.o.Word)
	case "search-body":
		return "SEARCH BODY " + client.Quote(corpus.NoWord)
	}
	return "FETCH 1:* (BODY.PEEK[])"
}

func (r *reader) runWorkload(ctx context.Context, work string) (*Result, error) {
	n := 1
	if work == "body-all" {
		n = r.o.Connections
	}
	if err := r.openConnections(ctx, n); err != nil {
		return nil, err
	}
	res := &Result{Work: "read." + work, Target: r.t.Name, Start: time.Now(), Connections: n}
	h := newHistogram()
	mark := markCPU(r.t)
	for k := range r.o.Repeat {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if r.o.Patience > 0 && k > 1 && time.Since(res.Start) > r.o.Patience {
			break
		}
		began := time.Now()
		var got client.Result
		var err error
		if work == "body-random" {
			got, err = r.fetchRandom(h)
		} else {
			got, err = r.runOnAll(r.conns[:n], r.command(work))
		}
		if err != nil {
			return nil, err
		}
		took := time.Since(began)
		if work != "body-random" {
			recordLatency(h, took)
		}
		ops := int64(got.Untagged)
		if work == "select" || work == "search-subject" || work == "search-from" || work == "search-text" || work == "search-body" {
			ops = int64(got.Hits)
			if work == "select" {
				ops = 1
			}
		}
		if len(res.Runs) > 0 && (ops != res.Ops || got.Literal != res.Bytes) && work != "body-random" {
			// Runs that read different data are not comparable.
			if res.Errors == nil {
				res.Errors = map[string]int64{}
			}
			res.Errors["runs differ in what they read"]++
		}
		res.Ops, res.Bytes = ops, got.Literal
		res.Runs = append(res.Runs, ms(took))
	}
	cpu := mark.since(r.t)
	cpu.computeRates(res.Ops*int64(len(res.Runs)), 0)
	res.CPU = cpu
	first := res.Runs[0]
	res.First = &first
	best := first
	if len(res.Runs) > 1 {
		best = median(res.Runs[1:])
		res.Warm = &best
	}
	res.Latency = latencyOf(h)
	for _, d := range res.Runs {
		res.Seconds += d / 1000
	}
	if best > 0 {
		res.Rate = float64(res.Ops) / best * 1000
		res.MBps = float64(res.Bytes) / best * 1000 / 1e6
	}
	return res, nil
}

func ms(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

func median(v []float64) float64 {
	s := slices.Clone(v)
	sort.Float64s(s)
	if n := len(s); n%2 == 0 {
		return (s[n/2-1] + s[n/2]) / 2
	}
	return s[len(s)/2]
}

// runOnAll runs a command on every connection at once and adds up the answers.
func (r *reader) runOnAll(conns []*client.IMAP, cmd string) (client.Result, error) {
	answers := make([]client.Result, len(conns))
	errs := make([]error, len(conns))
	var wg sync.WaitGroup
	for i, c := range conns {
		wg.Go(func() { answers[i], errs[i] = c.Do(cmd) })
	}
	wg.Wait()
	var sum client.Result
	for i := range conns {
		if errs[i] != nil {
			return sum, errs[i]
		}
		sum.Untagged += answers[i].Untagged
		sum.Literal += answers[i].Literal
		sum.Hits += answers[i].Hits
	}
	return sum, nil
}

// fetchRandom fetches single messages across the mailbox in an order that defeats
// read-ahead.
func (r *reader) fetchRandom(h *hdrhistogram.Histogram) (client.Result, error) {
	var sum client.Result
	c := r.conns[0]
	x := uint64(88172645463325252)
	for range r.o.Random {
		x ^= x << 13
		x ^= x >> 7
		x ^= x << 17
		began := time.Now()
		a, err := r.runOnAll(r.conns[:1], "FETCH "+strconv.Itoa(1+int(x%uint64(c.Exists)))+" (BODY.PEEK[])")
		if err != nil {
			return sum, err
		}
		recordLatency(h, time.Since(began))
		sum.Untagged += a.Untagged
		sum.Literal += a.Literal
	}
	return sum, nil
}
