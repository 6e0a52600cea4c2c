package audit

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	pb "altmail.se/altmail/mailstore/command/commandpb"
)

func TestFlood(t *testing.T) {
	r := newRig(t, newRing(t), 1)
	pull := Event{Who: Who{Grant: "stolen"}, Verb: "backup pull"}
	r.down = cluster.ErrUnavailable
	for range 2 * limitBurst {
		if err := r.Limited(t.Context(), pull); !errors.Is(err, ErrNotRecorded) {
			t.Fatalf("allowed without any record: %v", err)
		}
	}
	r.down = nil
	var wg sync.WaitGroup
	for i := range limitBurst + floodAt {
		wg.Go(func() {
			if err := errors.Join(
				r.Once(t.Context(), Event{Who: Who{Grant: "other"}, Verb: "backup pull"}),
				r.Limited(t.Context(), pull),
				r.Limited(t.Context(), Event{Verb: "cluster join", Object: fmt.Sprint(i), Outcome: Failed}),
			); err != nil {
				t.Error(err)
			}
		})
		if i%8 == 7 {
			wg.Wait()
		}
	}
	wg.Wait()
	if n := len(r.list()); n != 2*limitBurst+1 || r.Repeats() != 2*floodAt {
		t.Errorf("%d records, %d repeats", n, r.Repeats())
	}
	if w := r.Floods(); len(w) != 2 || !strings.Contains(w[0].Text, "backup grant remove stolen") {
		t.Errorf("warnings: %q", w)
	}
	r.now = r.now.Add(onceFor)
	testkit.NoError(t, errors.Join(r.Limited(t.Context(), pull), r.Limited(t.Context(), pull)))
	var last string
	testkit.NoError(t, r.List(t.Context(), 0, func(x *Record) bool { last = x.Detail; return true }))
	if last != "(1000 more since the previous record)" || len(r.Floods()) > 0 {
		t.Errorf("an hour later: detail %q, warnings %q", last, r.Floods())
	}
}

// A caller that disconnects while its record is committed is still counted.
func TestFloodOfCancelledCalls(t *testing.T) {
	r := newRig(t, newRing(t), 1)
	type cancelKey struct{}
	r.c.Propose = func(ctx context.Context, c *pb.Command) (*pb.Result, error) {
		res, err := r.propose(ctx, c)
		ctx.Value(cancelKey{}).(context.CancelFunc)()
		return res, errors.Join(err, ctx.Err())
	}
	for range 2 * limitBurst {
		ctx, cancel := context.WithCancel(t.Context())
		if err := r.Limited(context.WithValue(ctx, cancelKey{}, cancel), Event{Verb: "backup pull"}); !errors.Is(err, context.Canceled) {
			testkit.NoError(t, err)
		}
		cancel()
	}
	if n := len(r.list()); n != limitBurst {
		t.Errorf("%d records, want %d", n, limitBurst)
	}
}
