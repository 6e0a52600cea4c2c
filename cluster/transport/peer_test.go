package transport

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// The first call after an address becomes known must reach the peer.
func TestUnknownAddressCausesNoBackoff(t *testing.T) {
	w := newWorld(t)
	a, b := w.start(w.config(1)), w.start(w.config(2))
	addr := testkit.Must(w.Addr(b.id))
	w.mu.Lock()
	delete(w.addrs, b.id)
	w.mu.Unlock()
	if _, err := a.Call(t.Context(), b.id, cluster.MethodPing); !errors.Is(err, errNoAddr) {
		t.Fatalf("without an address: %v", err)
	}
	w.setAddr(b.id, addr)
	_, err := a.Call(t.Context(), b.id, cluster.MethodPing)
	testkit.NoError(t, err)
}

func TestFailedLaneIsReported(t *testing.T) {
	w := newWorld(t)
	var isBlocked atomic.Bool
	config := w.config(1)
	config.dial = func(ctx context.Context, addr string) (net.Conn, error) {
		if isBlocked.Load() {
			return nil, errors.New("no new connections")
		}
		return new(net.Dialer).DialContext(ctx, "tcp", addr)
	}
	a, b := w.start(config), w.start(w.config(2))
	_, err := a.Call(t.Context(), b.id, cluster.MethodPing)
	testkit.NoError(t, errors.Join(err, a.CheckLanes(b.id)))

	isBlocked.Store(true)
	if _, err := a.Call(t.Context(), b.id, cluster.MethodBodyPush); !errors.Is(err, ErrNotSent) {
		t.Fatalf("the push: %v", err)
	}
	if a.CheckLanes(b.id) == nil {
		t.Error("the failure is not reported")
	}

	// A connection from that node shows that it is back.
	_, err = b.Call(t.Context(), a.id, cluster.MethodPing)
	testkit.NoError(t, errors.Join(err, a.CheckLanes(b.id)))
}
