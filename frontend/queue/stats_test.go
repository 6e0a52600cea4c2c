package queue

import (
	"testing"

	"altmail.se/altmail/frontend/queue/smtpclient"
)

// Every node report calls Blocked, so it must not walk the queue. A walk would
// dereference the nil item.
func TestBlockedReadsNoItems(t *testing.T) {
	r := New(Config{})
	for _, canSend := range []bool{true, false} {
		r.health.Store(&smtpclient.Health{CanSend: canSend, Warnings: []string{"no PTR"}})
		clear(r.items)
		if _, blocked := r.Blocked(); blocked {
			t.Error("blocked with an empty queue")
		}
		r.items[key{}] = nil
		if why, blocked := r.Blocked(); blocked == canSend || len(why) != 1 {
			t.Errorf("CanSend %t: got %v, %t", canSend, why, blocked)
		}
	}
}
