package body

import (
	"context"
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
)

// A scrub that is interrupted after every segment reads each body once.
func TestResumeScrub(t *testing.T) {
	const segments = 20
	s, rng := mustOpen(t, vfs.NewMem(), testOpts(t)), seeded(63)
	defer mustClose(t, s)
	for range segments {
		data, _ := randBody(rng, 100)
		mustPut(t, s, 1, data)
		testkit.NoError(t, only(t, s, 1).rotateSegment(t.Context()))
	}
	var after uint32
	for run := 1; run <= segments; run++ {
		ctx, cancel := context.WithCancel(t.Context())
		done, err := s.ResumeScrub(ctx, 1, after, func(segment uint32) { after = segment; cancel() })
		cancel()
		if done.Bodies != 1 || int(after) != run || errors.Is(err, context.Canceled) == (run == segments) {
			t.Fatalf("run %d ended after segment %d: %+v, %v", run, after, done, err)
		}
	}
}
