package load

import (
	"cmp"
	"context"
	"sync"
	"time"

	"altmail.se/altmail/bench/lab/client"
)

// Idle delivers messages at one node and measures the latency from each reply to the
// IDLE notification at another node. A notification before the reply counts as one
// microsecond.
func Idle(ctx context.Context, t *Target, o IdleOptions) (*Result, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	if err := t.canDeliver(); err != nil {
		return nil, err
	}
	if err := t.canRead(); err != nil {
		return nil, err
	}
	o.Timeout = cmp.Or(o.Timeout, 10*time.Second)
	if o.DeliverNode < 0 || o.DeliverNode >= len(t.Delivery.Addrs) || o.IMAPNode < 0 || o.IMAPNode >= len(t.IMAP.Addrs) {
		return nil, badTarget("delivery at %d of %d, IMAP at %d of %d", o.DeliverNode, len(t.Delivery.Addrs), o.IMAPNode, len(t.IMAP.Addrs))
	}
	if o.Connections > len(t.Accounts) {
		return nil, badTarget("%d connections need as many accounts: each waits for its own mail", o.Connections)
	}
	f, err := newFeed(o.Source, poolCount(o.Options), 16<<20)
	if err != nil {
		return nil, err
	}
	workers := make([]worker, o.Connections)
	for c := range workers {
		workers[c] = &waiter{
			session: session{t: t, addr: t.IMAP.Addrs[o.IMAPNode], a: t.Accounts[c]},
			o:       &o,
			feed:    f,
		}
	}
	return measure(ctx, "idle", t, o.Options, workers)
}

// renew is the interval for restarting IDLE; RFC 2177 allows up to 29 minutes.
const renew = 20 * time.Minute

type waiter struct {
	session
	o     *IdleOptions
	feed  *feed
	smtp  *client.SMTP
	since time.Time
}

func (w *waiter) open(ctx context.Context) (err error) {
	w.smtp, err = w.t.openSMTP(ctx, w.t.Delivery.Addrs[w.o.DeliverNode])
	if err != nil {
		return err
	}
	if err := w.openMailbox(ctx, w.o.Mailbox); err != nil {
		return err
	}
	w.since = time.Now()
	return w.c.StartIdle()
}

func (w *waiter) close() {
	if w.smtp != nil {
		w.smtp.Quit()
		w.smtp = nil
	}
	if w.c != nil {
		// During IDLE the server would not read LOGOUT as a command, so just close.
		w.c.Close()
		w.c = nil
	}
}

func (w *waiter) do(_ context.Context, i int64) (done, error) {
	if time.Since(w.since) > renew {
		if err := w.c.EndIdle(); err != nil {
			return done{}, err
		}
		if err := w.c.StartIdle(); err != nil {
			return done{}, err
		}
		w.since = time.Now()
	}
	want := w.c.Exists + 1
	s := w.feed.get(i)
	if _, err := w.smtp.Send(s.withEnvelope(defaultFrom, w.a.Address, false)); err != nil {
		return done{}, err
	}
	answered := time.Now()
	if err := w.c.SetReadDeadline(answered.Add(w.o.Timeout)); err != nil {
		return done{}, &client.ConnError{Step: "IDLE", Err: err}
	}
	if err := awaitExists(w.c, want); err != nil {
		return done{}, err
	}
	return done{bytes: int64(s.size()), took: max(time.Since(answered), time.Microsecond)}, nil
}

// IdleMemory opens connections that log in, select a mailbox and idle, and says
// how much the server's memory grew by each. Target.PIDs must be known.
func IdleMemory(ctx context.Context, t *Target, o IdleMemoryOptions) (*Result, error) {
	if t.PIDs == nil {
		return nil, badTarget("the server's processes are not known")
	}
	conns, r, err := o.open(ctx, t, "idle-memory")
	if err != nil {
		return nil, err
	}
	endAll(conns)
	return r, nil
}

// open opens the connections. The result has the time taken and, if the server's
// processes are known, the memory used.
func (o *IdleMemoryOptions) open(ctx context.Context, t *Target, work string) ([]*waitingOnly, *Result, error) {
	if err := t.canRead(); err != nil {
		return nil, nil, err
	}
	o.Connections = cmp.Or(o.Connections, 1000)
	if o.Connections < 0 || o.Connections > 20_000 {
		return nil, nil, badTarget("%d connections", o.Connections)
	}
	if err := checkFiles(o.Connections); err != nil {
		return nil, nil, err
	}
	o.Settle = cmp.Or(o.Settle, 2*time.Second)
	conns := make([]*waitingOnly, o.Connections)
	for i := range conns {
		// Spread each account over all addresses, even if one count divides the other.
		addr := addressInTurn(t.IMAP.Addrs, i%len(t.Accounts)+i/len(t.Accounts))
		conns[i] = &waitingOnly{
			session: session{t: t, addr: addr, a: t.Accounts[i%len(t.Accounts)]},
			mailbox: o.Mailbox,
		}
	}
	// First connect once per account and node, so that per-account memory is not
	// attributed to connections.
	first := conns[:min(len(conns), max(len(t.Accounts), len(t.IMAP.Addrs)))]
	err := openIdle(ctx, work, first, nil)
	endAll(first)
	if err != nil {
		return nil, nil, err
	}
	m := &Memory{Connections: o.Connections}
	if t.PIDs != nil {
		if !sleep(ctx, o.Settle) {
			return nil, nil, ctx.Err()
		}
		m.PSSBefore, m.RSSBefore, err = memoryOf(t.processTree())
		if err != nil {
			return nil, nil, err
		}
	}
	r := &Result{Work: work, Target: t.Name, Start: time.Now(), Connections: o.Connections, Ops: int64(o.Connections)}
	if err := openIdle(ctx, work, conns, o.Progress); err != nil {
		endAll(conns)
		return nil, nil, err
	}
	r.Seconds = time.Since(r.Start).Seconds()
	r.Rate = float64(r.Ops) / r.Seconds
	if t.PIDs == nil {
		return conns, r, nil
	}
	if err := m.measureAfter(ctx, t, o.Settle); err != nil {
		endAll(conns)
		return nil, nil, err
	}
	r.Memory = m
	return conns, r, nil
}

// measureAfter measures once all connections are there.
func (m *Memory) measureAfter(ctx context.Context, t *Target, settle time.Duration) (err error) {
	if !sleep(ctx, settle) {
		return ctx.Err()
	}
	pids := t.processTree()
	m.PSSAfter, m.RSSAfter, err = memoryOf(pids)
	if err != nil {
		return err
	}
	m.Processes = len(pids)
	m.PSS = float64(m.PSSAfter-m.PSSBefore) / float64(m.Connections)
	m.RSS = float64(m.RSSAfter-m.RSSBefore) / float64(m.Connections)
	for _, pid := range pids {
		_, rss, err := memoryOf([]int{pid})
		if err != nil {
			return err
		}
		m.Each = append(m.Each, rss)
	}
	return nil
}

func endAll(conns []*waitingOnly) {
	for _, c := range conns {
		c.close()
	}
}

type waitingOnly struct {
	session
	mailbox string
}

func (w *waitingOnly) open(ctx context.Context) error {
	if err := w.openMailbox(ctx, w.mailbox); err != nil {
		return err
	}
	if err := w.c.StartIdle(); err != nil {
		return err
	}
	return w.c.SetDeadline(time.Time{})
}

func (w *waitingOnly) close() {
	if w.c != nil {
		w.c.Close()
		w.c = nil
	}
}

// openIdle opens a few connections at a time, because handshakes are expensive.
func openIdle(ctx context.Context, work string, conns []*waitingOnly, progress func(Progress)) error {
	var mu sync.Mutex
	opened := 0
	var failed error
	next := make(chan *waitingOnly)
	var wg sync.WaitGroup
	for range min(8, len(conns)) {
		wg.Go(func() {
			for c := range next {
				err := c.open(ctx)
				mu.Lock()
				if err != nil && failed == nil {
					failed = err
				}
				opened++
				if progress != nil && opened%50 == 0 {
					progress(Progress{Work: work, Done: int64(opened), Total: int64(len(conns))})
				}
				mu.Unlock()
			}
		})
	}
	for _, c := range conns {
		mu.Lock()
		stop := failed != nil
		mu.Unlock()
		if stop || ctx.Err() != nil {
			break
		}
		next <- c
	}
	close(next)
	wg.Wait()
	if failed == nil {
		failed = ctx.Err()
	}
	return failed
}
