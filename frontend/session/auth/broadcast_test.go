package auth

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/storetest"
)

// fabric joins throttles as nodes of one cluster.
type fabric struct {
	mu       sync.Mutex
	handlers map[cluster.NodeID]cluster.Handler
	down     map[cluster.NodeID]bool // nothing comes through, and nothing comes back
	calls    int
}

func node(i int) (id cluster.NodeID) { id[0] = byte(i + 1); return id }

// port is one node's end of a fabric.
type port struct {
	f    *fabric
	self cluster.NodeID
}

func (p *port) Self() cluster.NodeID { return p.self }

func (p *port) Handle(m cluster.Method, h cluster.Handler) {
	if m == cluster.MethodThrottle {
		p.f.handlers[p.self] = h
	}
}

func (p *port) Call(ctx context.Context, to cluster.NodeID, _ cluster.Method, req ...[]byte) ([]byte, error) {
	p.f.mu.Lock()
	h, off := p.f.handlers[to], p.f.down[to] || p.f.down[p.self]
	p.f.calls++
	p.f.mu.Unlock()
	if off {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	time.Sleep(2 * time.Millisecond) // there and back
	return h(ctx, p.self, bytes.Join(req, nil))
}

func newFabric(n int) (*fabric, []*Throttle) {
	f := &fabric{handlers: map[cluster.NodeID]cluster.Handler{}, down: map[cluster.NodeID]bool{}}
	ths := make([]*Throttle, n)
	for i := range ths {
		var others []cluster.NodeID
		for j := range n {
			if j != i {
				others = append(others, node(j))
			}
		}
		ths[i] = NewSharedThrottle(nil, &port{f, node(i)}, &storetest.Neighbors{Nodes: others})
	}
	return f, ths
}

// Failures, and the success that clears them, count on all nodes.
func TestThreeNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, ths := newFabric(3)
		for i := range 100 {
			if checked(t, ths[i%3], office, "anna", fmt.Sprint(i)) != (i < refuseAfter) {
				t.Fatalf("guess %d", i)
			}
		}
		_, ths = newFabric(3)
		for i := range 10 {
			checked(t, ths[0], office, "anna", fmt.Sprint(i))
		}
		if d, _, err := attempt(t, ths[1], office, "anna", "right"); d == 0 || err != nil {
			t.Errorf("waited %s: %v", d, err)
		}
		time.Sleep(shareWait)
		for _, th := range ths {
			prompt(t, th, office, "anna", Known)
		}
	})
}

// Only a client's first success is sent, and a node that does not answer delays a
// failed login only briefly.
func TestShareCosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, ths := newFabric(3)
		prompt(t, ths[0], office, "anna", Stranger)
		for range 100 {
			time.Sleep(time.Second)
			prompt(t, ths[0], office, "anna", Known)
		}
		synctest.Wait()
		if f.calls != 2 {
			t.Errorf("%d calls", f.calls)
		}
		f.down[node(2)] = true
		begin := time.Now()
		checked(t, ths[0], office, "anna", "wrong")
		if d := time.Since(begin); d != shareWait {
			t.Errorf("a failure took %s", d)
		}
		if ths[1].Stats().Places != 1 {
			t.Error("the other node did not count the failure")
		}
		// Many at once share messages.
		f.calls = 0
		var wg sync.WaitGroup
		for i := range 200 {
			wg.Go(func() { checked(t, ths[0], fmt.Sprint("10.0.0.", i), "anna", "wrong") })
		}
		begin = time.Now()
		wg.Wait()
		if d := time.Since(begin); d > 2*shareWait || f.calls > 6 {
			t.Errorf("%d calls, %s", f.calls, d)
		}
		synctest.Wait()
		// What waits is bounded; beyond it nodes count alone.
		s := ths[0].share
		s.mu.Lock()
		s.sending = true
		s.mu.Unlock()
		for range maxPending {
			s.queueEvent(sampleEvents[0])
		}
		select {
		case <-s.queueEvent(sampleEvents[0]):
		default:
			t.Error("waits without a bound")
		}
		if len(s.pending) != maxPending {
			t.Errorf("%d events wait", len(s.pending))
		}
	})
}

var sampleEvents = []event{
	{client{netip.MustParseAddr(office), 0x0102030405060708}, wrong, 0x0a0b0c0d},
	{client{netip.MustParseAddr("2001:db8:1:2::"), 9}, right, 0},
}

func TestEvents(t *testing.T) {
	golden, err := os.ReadFile("testdata/events.hex")
	testkit.NoError(t, err)
	b := encodeEvents(sampleEvents)
	if got, want := hex.EncodeToString(b), strings.Join(strings.Fields(string(golden)), ""); got != want {
		t.Errorf("%s, want %s", got, want)
	}
	if got, err := parseEvents(b); err != nil || !slices.Equal(got, sampleEvents) {
		t.Errorf("%v, %v", got, err)
	}
	if got, err := parseEvents([]byte{shareVersion}); err != nil || len(got) != 0 {
		t.Errorf("%v, %v", got, err)
	}
	one := func(how byte, place string) []byte {
		a := netip.MustParseAddr(place).As16()
		return slices.Concat([]byte{shareVersion, how}, a[:], make([]byte, 8+4))
	}
	for _, bad := range [][]byte{
		nil, {}, {3}, b[1:], b[:len(b)-1], append(b[:len(b):len(b)], 1), one(0, "2001:db8::"), one(4, "2001:db8::"), one(1, "2001:db8::1"),
		append([]byte{shareVersion}, make([]byte, (maxEvents+1)*eventSize)...),
	} {
		if got, err := parseEvents(bad); !errors.Is(err, errEvents) {
			t.Errorf("%.40x: %v, %v", bad, got, err)
		}
	}
}

func FuzzEvents(f *testing.F) {
	f.Add(encodeEvents(sampleEvents))
	f.Add([]byte{shareVersion})
	f.Add([]byte{shareVersion, 1, 2})
	f.Fuzz(func(t *testing.T, in []byte) {
		events, err := parseEvents(in)
		if err != nil {
			return
		}
		if again := encodeEvents(events); !bytes.Equal(again, in) {
			t.Fatalf("%x is %x", in, again)
		}
	})
}
