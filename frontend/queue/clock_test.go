package queue

import (
	"testing"
	"time"

	"altmail.se/altmail/mailstore"
)

// A timer without a monotonic reading follows the wall clock. If that was set back, the
// entry would wait for as long as the step, which may be years.
func TestTimersIgnoreWallClock(t *testing.T) {
	r := New(Config{ReplyTimeout: time.Minute})
	begun := time.Now()
	r.updateSchedule(key{}, mailstore.Schedule{Due: uint64(begun.Add(time.Hour).UnixMilli())})
	at := r.timers[0].at
	if at == at.Round(0) {
		t.Errorf("the timer %s has no monotonic reading", at)
	}
	if wait := at.Sub(begun); wait.Round(time.Minute) != time.Hour {
		t.Errorf("the timer is due in %s, want an hour", wait)
	}
}
