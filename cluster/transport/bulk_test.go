package transport

import (
	"context"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

func TestSmallCallPassesBulk(t *testing.T) {
	for _, m := range []cluster.Method{cluster.MethodBodyPush, cluster.MethodBodyFetch} {
		w := newWorld(t)
		a, b := w.pairPinging(time.Minute)
		b.Handle(m, echo)
		testkit.Must(a.Call(cluster.WithBulk(t.Context()), b.id, m, nil))
		bulk := testkit.Must(a.laneConn(cluster.WithBulk(t.Context()), a.peer(b.id), laneOf(m)))
		testkit.NoError(t, bulk.credits.Acquire(t.Context(), int64(bulk.limit.bytes)))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		testkit.Must(a.Call(ctx, b.id, m, []byte("small")))
		cancel()
	}
}

func TestLargeResponseReportsProgress(t *testing.T) {
	a, b := newWorld(t).pairPinging(time.Minute)
	b.Handle(cluster.MethodBodyFetch, echo)
	ctx, cancel := cluster.WithStallTimeout(t.Context(), time.Minute)
	defer cancel()
	before, _ := cluster.FindDeadline(ctx)
	testkit.Must(a.Call(ctx, b.id, cluster.MethodBodyFetch, make([]byte, 1<<20)))
	if after, _ := cluster.FindDeadline(ctx); !after.After(before) {
		t.Error("the deadline has not moved")
	}
}
