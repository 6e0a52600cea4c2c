package session

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/fitness"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/testkit"
)

// pipeSocket is a listener whose clients are sent over a channel.
type pipeSocket struct {
	net.Listener
	clients chan net.Conn
	done    chan struct{}
	open    *atomic.Bool
}

func (s pipeSocket) Addr() net.Addr { return &net.TCPAddr{} }

func (s pipeSocket) Accept() (net.Conn, error) {
	select {
	case c := <-s.clients:
		return c, nil
	case <-s.done:
		return nil, net.ErrClosed
	}
}

func (s pipeSocket) Close() error {
	s.open.Store(false)
	close(s.done)
	return nil
}

func awaitEnd(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestPortsFollowTheMajority(t *testing.T) {
	for name, fail := range map[string]func(context.Context) error{
		"no answer": awaitEnd,
		"an error":  func(context.Context) error { return cluster.ErrStopped },
	} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { followMajority(t, fail) }) })
	}
}

func TestClosedPortsNameAFullDisk(t *testing.T) {
	var log strings.Builder
	m := new(Ports)
	m.update(slog.New(slog.NewTextHandler(&log, nil)), errors.Join(cluster.ErrUnavailable, cluster.ErrDiskFull))
	for _, text := range []string{log.String(), strings.Join(condition.ListTexts(m.ListWarnings()), "")} {
		if strings.Contains(text, "majority") || !strings.Contains(text, "disk") {
			t.Errorf("the wrong cause: %s", text)
		}
	}
}

func followMajority(t *testing.T, fail func(context.Context) error) {
	var open, taken, majority atomic.Bool
	clients, served := make(chan net.Conn), make(chan error)
	p, err := OpenPort("imap", func() (net.Listener, error) {
		if taken.Load() {
			return nil, errors.New("in use")
		}
		open.Store(true)
		return pipeSocket{clients: clients, done: make(chan struct{}), open: &open}, nil
	})
	testkit.NoError(t, err)
	go func() {
		for err := error(nil); err == nil; served <- err {
			_, err = p.Accept()
		}
	}()
	m := new(Ports)
	confirm := func(ctx context.Context) error {
		if majority.Load() {
			return nil
		}
		return fail(ctx)
	}
	go m.WatchMajority(t.Context(), slog.New(slog.DiscardHandler), []*Port{p}, WatchedNode{
		Confirm:     confirm,
		Verdict:     func() *fitness.Verdict { return new(fitness.Verdict) },
		DropClients: func() int { return 0 },
	})
	after := func(d time.Duration, want bool, warning string) {
		t.Helper()
		<-time.After(d)
		synctest.Wait()
		if got := strings.Join(condition.ListTexts(m.ListWarnings()), ""); open.Load() != want || !strings.Contains(got, warning) || (got == "") != want {
			t.Fatalf("open: %t, warnings %q", open.Load(), got)
		}
	}
	after(closeAfter-time.Second, true, "") // the node starts without a majority
	after(time.Second, false, "until it reaches a majority")
	taken.Store(true)
	majority.Store(true)
	after(closeAfter, false, "cannot open its imap port")
	taken.Store(false)
	after(majorityEvery, true, "")
	clients <- nil
	testkit.NoError(t, <-served)

	majority.Store(false)
	after(closeAfter-time.Second, true, "")
	after(majorityEvery+time.Second, false, "majority")
	if err := errors.Join(p.Close(), <-served); !errors.Is(err, net.ErrClosed) {
		t.Fatal(err)
	}
	majority.Store(true)
	if <-time.After(2 * closeAfter); open.Load() {
		t.Error("a port was opened after Close")
	}
}

func TestOneMailGroupIsEnough(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), closeAfter)
		defer cancel()
		checks := []func(context.Context) error{awaitEnd, awaitEnd, func(context.Context) error { return nil }}
		if err := ConfirmAny(ctx, checks); err != nil || ctx.Err() != nil {
			t.Errorf("with one working group: %v, %v", err, ctx.Err())
		}
		if ConfirmAny(ctx, checks[:2]) == nil || ConfirmAny(t.Context(), nil) == nil {
			t.Error("confirmed without a working group")
		}
	})
}

// TestClientsLeaveInTime checks that clients leave a node that cannot stay current within 30 s (P12),
// and stay if no other node would serve them better.
func TestClientsLeaveInTime(t *testing.T) {
	self := cluster.NodeID{1}
	sick := fitness.Verdict{Unfit: fitness.Findings{self: "slow"}, Doubtful: map[cluster.NodeID]bool{self: true}}
	for name, c := range map[string]struct {
		down, period time.Duration // the check fails at the beginning of each period
		err          error
		verdict      fitness.Verdict
		leave        bool
	}{
		"cut off":                 {time.Hour, time.Hour, cluster.ErrUnavailable, sick, true},
		"far behind":              {time.Hour, time.Hour, cluster.ErrUnavailable, fitness.Verdict{}, true},
		"its disk is full":        {time.Hour, time.Hour, cluster.ErrDiskFull, sick, true},
		"all disks are full":      {time.Hour, time.Hour, cluster.ErrDiskFull, fitness.Verdict{}, false},
		"a long election":         {20 * time.Second, time.Hour, cluster.ErrUnavailable, fitness.Verdict{}, false},
		"one short outage":        {12 * time.Second, time.Hour, cluster.ErrUnavailable, sick, false},
		"the link comes and goes": {4 * time.Second, 8 * time.Second, cluster.ErrUnavailable, sick, true},
		"all nodes stall":         {4 * time.Second, 8 * time.Second, cluster.ErrUnavailable, fitness.Verdict{}, false},
		"rare stalls":             {4 * time.Second, 20 * time.Second, cluster.ErrUnavailable, sick, false},
		"slow but current":        {500 * time.Millisecond, time.Second, cluster.ErrUnavailable, sick, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const faultTime = 30 * time.Second
				var left atomic.Bool
				begun := time.Now()
				m := new(Ports)
				go m.WatchMajority(t.Context(), slog.New(slog.DiscardHandler), nil, WatchedNode{
					ID: self,
					Confirm: func(context.Context) error {
						if now := time.Since(begun); now < faultTime && now%c.period < c.down {
							return c.err
						}
						return nil
					},
					Verdict: func() *fitness.Verdict { return &c.verdict },
					DropClients: func() int {
						left.Store(true)
						return 1
					},
				})
				<-time.After(faultTime)
				if left.Load() != c.leave {
					t.Errorf("the clients have left: %t", left.Load())
				}
				<-time.After(steadyAfter + majorityEvery)
				if warnings := m.ListWarnings(); warnings != nil {
					t.Errorf("after the fault: %v", warnings)
				}
			})
		})
	}
}
