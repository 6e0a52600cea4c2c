package trace

import (
	"errors"
	"slices"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/commit"
)

func TestScanAccount(t *testing.T) {
	r := newRig(t)
	for _, wait := range []time.Duration{time.Second, time.Second, 2 * time.Hour, time.Second} {
		r.Advance(wait)
		r.deliver(commit.Recipient{Account: r.anna.ID()}, commit.Recipient{Account: r.bo.ID()})
	}
	var got []Event
	testkit.NoError(t, ScanAccount(t.Context(), r.Lookup, r.anna, week, func(e Event) error { got = append(got, e); return nil }))
	slices.Reverse(got)
	if want := r.wantEvents(Query{Owner: r.anna}, 4); !slices.EqualFunc(got, want, func(a, b Event) bool { return a.ID == b.ID && a.To == b.To && a.Remote == "" }) {
		t.Errorf("got %+v, want %+v", got, want)
	}
	calls, gone := 0, errors.New("the client is gone")
	if err := ScanAccount(t.Context(), r.Lookup, r.anna, week, func(Event) error { calls++; return gone }); !errors.Is(err, gone) || calls != 1 {
		t.Errorf("%d calls, %v", calls, err)
	}
}
