package snapshot

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/group/grouptest"
	"altmail.se/altmail/cluster/testkit"
)

// fetchWorld is a source with a filled machine, and a call that may fail.
type fetchWorld struct {
	m      *grouptest.Machine
	src    *Source
	held   int
	fail   func(n int) error // before the n-th call
	lose   func(n int) bool  // the answer of the n-th call
	calls  int
	during func(n int)
}

func newFetchWorld(t *testing.T, records int) *fetchWorld {
	w := &fetchWorld{m: grouptest.NewMachine()}
	for i := range records {
		e := cluster.Entry{Index: uint64(i + 1), Term: 2, Kind: cluster.KindCommand, Time: uint64(i), Op: cluster.OpID{byte(i), byte(i >> 8), 1}, Command: fmt.Appendf(nil, "set key%d %s", i, strings.Repeat("v", 1000))}
		if _, err := w.m.Apply([]cluster.Entry{e}); err != nil {
			t.Fatal(err)
		}
	}
	w.src = NewSource(SourceOptions{
		View: w.m.View, Term: func() uint64 { return 5 },
		Configuration: func(uint64) (raft.Configuration, uint64, bool) { return testConf(3), 1, true },
		PinLog:        func() func() { w.held++; return func() { w.held-- } },
		MaxSessions:   2,
	})
	return w
}

func (w *fetchWorld) options(to *grouptest.Machine) FetchOptions {
	return FetchOptions{
		Call: func(ctx context.Context, req []byte) ([]byte, error) {
			w.calls++
			n := w.calls
			if w.during != nil {
				w.during(n)
			}
			if w.fail != nil {
				if err := w.fail(n); err != nil {
					return nil, err
				}
			}
			resp, err := w.src.Handle(ctx, cluster.NodeID{9}, req)
			if w.lose != nil && w.lose(n) {
				return nil, errors.New("answer lost")
			}
			return resp, err
		},
		Stage: to.Stage,
	}
}

func TestFetch(t *testing.T) {
	for _, records := range []int{1, 10, 3000} {
		w := newFetchWorld(t, records)
		to := grouptest.NewMachine()
		o := w.options(to)
		o.AtLeast = uint64(records)
		f, err := Fetch(context.Background(), o)
		testkit.NoError(t, err)
		if f.Index != uint64(records) || f.Term != 2 || f.SourceTerm != 5 || !reflect.DeepEqual(f.Configuration, testConf(3)) {
			t.Fatalf("fetched %+v", f)
		}
		testkit.NoError(t, f.Stage.Install())
		a, _ := w.m.Digest()
		if b, _ := to.Digest(); a != b {
			t.Fatal("the states differ")
		}
		if w.src.Sessions() != 0 || w.m.Views() != 0 {
			t.Fatalf("%d sessions, %d views left", w.src.Sessions(), w.m.Views())
		}
		if w.held != 1 {
			t.Fatalf("%d holds right after the end", w.held)
		}
		if err := w.src.Sweep(time.Now().Add(time.Hour)); err != nil || w.held != 0 {
			t.Fatalf("%d holds, %v", w.held, err)
		}
	}
}

// TestFetchResumes: a broken connection, before a call or before its answer,
// goes on from the last block staged, on the same session.
func TestFetchResumes(t *testing.T) {
	w := newFetchWorld(t, 4000)
	w.fail = func(n int) error {
		if n%3 == 0 {
			return errors.New("connection lost")
		}
		return nil
	}
	w.lose = func(n int) bool { return n%4 == 2 }
	to := grouptest.NewMachine()
	f, err := Fetch(context.Background(), w.options(to))
	testkit.NoError(t, err)
	testkit.NoError(t, f.Stage.Install())
	if a, _ := w.m.Digest(); a != first(to.Digest()) {
		t.Fatal("the states differ")
	}
}

// A fetch outlasts MaxAge only by as much as its progress has earned.
func TestSessionAgeFollowsSize(t *testing.T) {
	for past, want := range map[time.Duration]error{time.Second / 2: nil, time.Minute: ErrSessionOver} {
		w := newFetchWorld(t, 4000)
		w.src.o.Idle = 24 * time.Hour
		o := w.options(grouptest.NewMachine())
		o.Progress = func(bytes uint64) {
			for _, x := range w.src.sessions {
				if bytes >= minRate {
					if err := w.src.Sweep(x.begun.Add(w.src.o.MaxAge + past)); err != nil {
						t.Error(err)
					}
				}
			}
		}
		if _, err := Fetch(t.Context(), o); !errors.Is(err, want) {
			t.Errorf("%v past MaxAge: %v", past, err)
		}
	}
}

func first[A, B any](a A, _ B) A { return a }

func TestFetchFails(t *testing.T) {
	ctx := context.Background()
	w := newFetchWorld(t, 3000)
	o := w.options(grouptest.NewMachine())
	o.AtLeast = 3001
	if _, err := Fetch(ctx, o); !errors.Is(err, ErrStale) {
		t.Fatalf("a state that is too old: %v", err)
	}
	// The session ends under the fetch.
	w.during = func(n int) {
		if n == w.calls && n > 4 {
			if err := w.src.Sweep(time.Now().Add(time.Hour)); err != nil {
				t.Error(err)
			}
		}
	}
	o = w.options(grouptest.NewMachine())
	if _, err := Fetch(ctx, o); !errors.Is(err, ErrSessionOver) {
		t.Fatalf("a session that is over: %v", err)
	}
	w.during = nil
	// A block is damaged on its way.
	o = w.options(grouptest.NewMachine())
	call := o.Call
	o.Call = func(ctx context.Context, req []byte) ([]byte, error) {
		b, err := call(ctx, req)
		if len(b) > 1000 {
			b[len(b)/2] ^= 4
		}
		return b, err
	}
	if _, err := Fetch(ctx, o); err == nil {
		t.Fatal("a damaged block was installed")
	}
	// No more than so many sessions; a node has one.
	testkit.NoError(t, w.src.Sweep(time.Now().Add(time.Hour)))
	open := func(from byte) byte {
		b, err := w.src.Handle(ctx, cluster.NodeID{from}, []byte{opOpen})
		testkit.NoError(t, err)
		return b[0]
	}
	for i, c := range []struct{ from, want byte }{{1, statusOK}, {1, statusOK}, {2, statusOK}, {3, statusRefused}} {
		if got := open(c.from); got != c.want {
			t.Fatalf("open %d by %d: status %d", i, c.from, got)
		}
	}
	testkit.NoError(t, w.src.Close())
	if open(1) != statusRefused || w.m.Views() != 0 || w.held != 0 {
		t.Fatalf("after Close: %d views, %d holds", w.m.Views(), w.held)
	}
}

// FuzzFetchCalls gives the source and the fetching side any bytes.
func FuzzFetchCalls(f *testing.F) {
	f.Add([]byte{opOpen}, []byte{0})
	f.Add([]byte{opRead, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 1, 0, 0, 0}, []byte{0, 1, 0, 0})
	f.Add([]byte{opClose, 0, 0, 0, 0, 0, 0, 0, 1}, []byte{0, 0, 0, 2, 1, 1})
	src := NewSource(SourceOptions{
		View: grouptest.NewMachine().View, Term: func() uint64 { return 1 },
		Configuration: func(uint64) (raft.Configuration, uint64, bool) { return testConf(1), 1, true },
		PinLog:        func() func() { return func() {} },
	})
	f.Fuzz(func(t *testing.T, req, resp []byte) {
		if b, err := src.Handle(context.Background(), testNode, req); err == nil && len(b) == 0 {
			t.Fatal("an empty answer")
		}
		var x Fetched
		_, _, _ = x.decodeOpen(resp)
		if block, next, done, err := decodeRead(resp); err == nil && !done && len(block) == 0 {
			t.Fatalf("no progress: %x", next)
		}
	})
}
