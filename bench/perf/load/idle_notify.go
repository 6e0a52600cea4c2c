package load

import (
	"cmp"
	"context"
	"maps"
	"sync"
	"syscall"
	"time"

	"altmail.se/altmail/bench/lab/client"
)

// IdleCrowd opens idle connections across all accounts and addresses and measures
// their memory as IdleMemory does. In each round it then delivers one message to every
// account, rotating through the addresses. Latency is the time from the delivery's
// reply until each of the account's connections is notified. A notification before the
// reply counts as one microsecond.
func IdleCrowd(ctx context.Context, t *Target, o IdleCrowdOptions) (*Result, error) {
	if err := t.canDeliver(); err != nil {
		return nil, err
	}
	o.Rounds = cmp.Or(o.Rounds, 3)
	o.Timeout = cmp.Or(o.Timeout, 10*time.Second)
	if o.Rounds < 0 || o.Timeout < 0 {
		return nil, badTarget("%d rounds of %s", o.Rounds, o.Timeout)
	}
	conns, r, err := o.open(ctx, t, "idle-crowd")
	if err != nil {
		return nil, err
	}
	defer endAll(conns)
	accounts := min(len(t.Accounts), len(conns))
	f, err := newFeed(o.Source, o.Rounds*accounts, 16<<20)
	if err != nil {
		return nil, err
	}
	crowd := &crowd{o: &o, feed: f, conns: conns, answered: make([]time.Time, accounts)}
	for _, addr := range t.Delivery.Addrs {
		c, err := t.openSMTP(ctx, addr)
		if err != nil {
			return nil, err
		}
		defer c.Quit()
		crowd.smtp = append(crowd.smtp, c)
	}
	sums := newTally()
	cpu := markCPU(t)
	began := time.Now()
	for round := range o.Rounds {
		if err := crowd.runRound(ctx, t, round, sums); err != nil {
			return nil, err
		}
		if o.Progress != nil {
			o.Progress(Progress{
				Work:    r.Work,
				Done:    sums.ops,
				Total:   int64(o.Rounds * len(conns)),
				Errors:  sums.allErrors,
				Seconds: time.Since(began).Seconds(),
			})
		}
	}
	r.Seconds = time.Since(began).Seconds()
	r.Ops, r.Bytes, r.Latency = sums.ops, sums.bytes, latencyOf(sums.latency)
	r.Rate = float64(r.Ops) / r.Seconds
	if len(sums.errors) > 0 {
		r.Errors = maps.Clone(sums.errors)
	}
	r.CPU = cpu.since(t)
	r.CPU.computeRates(r.Ops, r.Seconds)
	if r.Memory != nil {
		_, r.Memory.RSSNotified, err = memoryOf(t.processTree())
		if err != nil {
			return nil, err
		}
	}
	return r, nil
}

// crowd is a set of idle connections.
type crowd struct {
	o     *IdleCrowdOptions
	feed  *feed
	conns []*waitingOnly
	smtp  []*client.SMTP

	answered []time.Time // by account: reply time of this round's delivery
}

// runRound delivers a message to every account and waits until all connections are
// notified or time out.
func (w *crowd) runRound(ctx context.Context, t *Target, round int, sums *tally) error {
	notified := make([]time.Time, len(w.conns))
	errs := make([]error, len(w.conns))
	var ready, heard sync.WaitGroup
	ready.Add(len(w.conns))
	for i, c := range w.conns {
		heard.Go(func() {
			errs[i] = c.c.SetReadDeadline(time.Time{})
			if errs[i] == nil {
				want := c.c.Exists + 1
				ready.Done()
				errs[i] = awaitExists(c.c, want)
				notified[i] = time.Now()
			} else {
				ready.Done()
			}
		})
	}
	ready.Wait()
	err := w.deliver(t, round)
	deadline := time.Now().Add(w.o.Timeout)
	if err != nil {
		deadline = time.Now()
	}
	for _, c := range w.conns {
		// If the connection is broken, the next read fails.
		_ = c.c.SetReadDeadline(deadline)
	}
	heard.Wait()
	if err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	for i := range w.conns {
		answered := w.answered[i%len(w.answered)]
		if errs[i] != nil {
			sums.countFailure(errorLabel(errs[i]))
			continue
		}
		took := max(notified[i].Sub(answered), time.Microsecond)
		sums.ops++
		recordLatency(sums.latency, took)
	}
	return nil
}

// deliver sends a message to every account, using one connection per address.
func (w *crowd) deliver(t *Target, round int) error {
	errs := make([]error, len(w.smtp))
	var wg sync.WaitGroup
	for k, c := range w.smtp {
		wg.Go(func() {
			for a := range w.answered {
				if (a+round)%len(w.smtp) != k {
					continue
				}
				s := w.feed.get(int64(round*len(w.answered) + a))
				_, errs[k] = c.Send(s.withEnvelope(defaultFrom, t.Accounts[a].Address, false))
				if errs[k] != nil {
					return
				}
				w.answered[a] = time.Now()
			}
		})
	}
	wg.Wait()
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

// checkFiles fails if the connections would exceed the open file limit.
func checkFiles(connections int) error {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return nil // a later dial fails if the limit is too low
	}
	const others = 64
	if uint64(connections)+others > uint64(limit.Cur) {
		return badTarget("%d connections need as many open files, and %d others; ulimit -n is %d", connections, others, limit.Cur)
	}
	return nil
}
