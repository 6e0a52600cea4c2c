package group

import (
	"reflect"

	"github.com/hashicorp/raft"
)

// awaitApply waits for a future of r. The wait also ends, with an unknown outcome, when that raft
// instance has stopped (an install starts a new one).
func (g *Group) awaitApply(r *raft.Raft, future raft.Future) error {
	done := *g.done.Load()
	if g.raft.Load() != r {
		done = make(chan struct{})
		close(done)
	}
	// Raft never answers a future that is queued when it stops, so a goroutine in Error would
	// stay for ever. Error does watch the field ShutdownCh, but raft sets that only for its own
	// futures and does not export their types. A future that has failed at once is no pointer.
	value := reflect.ValueOf(future)
	if value.Kind() == reflect.Pointer {
		value.Elem().FieldByName("ShutdownCh").Set(reflect.ValueOf(done))
	}
	return future.Error()
}
