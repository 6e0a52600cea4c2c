package membudget

import (
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// Whatever 20 senders of one class hold, small mail of that class and large mail of
// the others still fit, and the operator is notified.
func TestBudgetReserves(t *testing.T) {
	for _, hostile := range []Class{Stranger, Submitter, Any} {
		synctest.Test(t, func(t *testing.T) {
			var log strings.Builder
			b := NewBudget(256<<20, slog.New(slog.NewTextHandler(&log, nil)))
			for i := range 20 {
				for b.Take(t.Context(), Sender{Class: hostile, Network: strconv.Itoa(i)}, 0, 32<<10, 0) {
				}
				if i == 0 && b.Stats().Short {
					t.Error("one sender raised the alarm")
				}
			}
			if s := b.Stats(); !s.Short || s.Refused != 20 || s.Used > 256<<20 || strings.Count(log.String(), "\n") != 1 {
				t.Errorf("class %d: %+v, log %q", hostile, s, &log)
			}
			for class := range Any + 1 {
				honest, size := Sender{Class: class, Account: 1}, int64(50<<20)
				if class == hostile || hostile == Any {
					size = 256 << 10
				}
				if !b.Take(t.Context(), honest, 0, size, 0) {
					t.Fatalf("class %d keeps out %d bytes of class %d", hostile, size, class)
				}
				b.Release(honest, size)
			}
			<-time.After(shortFor)
			if b.Stats().Short {
				t.Error("the alarm does not end")
			}
		})
	}
}

// A node with little memory has a budget whose share for port 25 is less than the largest message.
// One such message, sent slowly, must not keep out all other mail.
func TestLoneLargeMessageLeavesSpace(t *testing.T) {
	b := NewBudget(64<<20, slog.New(slog.DiscardHandler))
	slow, other := Sender{Class: Stranger, Network: "slow"}, Sender{Class: Stranger, Network: "other"}
	if !b.Take(t.Context(), slow, 0, 13<<20, 0) || !b.Take(t.Context(), slow, 13<<20, 47<<20, 0) {
		t.Fatal("a lone message was refused")
	}
	for _, honest := range []Sender{other, {Class: Submitter, Account: 1}} {
		if !b.Take(t.Context(), honest, 0, 128<<10, 0) {
			t.Fatalf("class %d cannot send a small message", honest.Class)
		}
		b.Release(honest, 128<<10)
	}
	if b.Take(t.Context(), other, 0, 3<<20, 0) {
		t.Error("a second large message has taken the space for small ones")
	}

	// Afterwards the class has its usual share again.
	b.Release(slow, 60<<20)
	if !b.Take(t.Context(), slow, 0, 20<<20, 0) || b.Take(t.Context(), other, 0, 20<<20, 0) {
		t.Errorf("the class holds %d bytes", b.Stats().Used)
	}
}

func TestBudgetWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(1000, slog.New(slog.DiscardHandler))
		one, two := Sender{Class: Any, Account: 1}, Sender{Class: Any, Account: 2}
		if !b.Take(t.Context(), one, 0, 1000, 0) {
			t.Fatal("a lone message was refused")
		}
		time.AfterFunc(3*time.Second, func() { b.Release(one, 1000) })
		for _, want := range []bool{false, true} {
			if got := b.Take(t.Context(), two, 0, 10, 2*time.Second); got != want {
				t.Errorf("granted: %v, want %v", got, want)
			}
		}
	})
}

func TestBufferSize(t *testing.T) {
	for _, announced := range []int64{1, 128 << 10, 128<<10 + 1, 1_000_003, 50 << 20} {
		for have := int64(0); have < announced; {
			next := BufferSize(have+1, announced)
			if next <= have || next > announced || next > max(128<<10, 4*(have+1)) {
				t.Fatalf("announced %d: %d follows %d", announced, next, have)
			}
			have = next
		}
	}
}

func TestPace(t *testing.T) {
	for rate, wantCut := range map[int64]bool{100: true, MinRate: false} {
		var p Pace
		now := time.Unix(1e9, 0)
		p.Deadline(now, 0, MinRate, time.Minute)
		cut := false
		for second := range int64(120) { // after a fast start
			deadline := p.Deadline(now, 40<<20+second*rate, MinRate, time.Minute)
			now = now.Add(time.Second)
			cut = cut || now.After(deadline)
		}
		if cut != wantCut {
			t.Errorf("%d B/s: cut is %v", rate, cut)
		}
	}
}
