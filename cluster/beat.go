package cluster

import "time"

// Beat is the interval between the heartbeats of a leader. Waking an idle process
// costs more than most periodic tasks do, so these tasks run on a beat too.
const Beat = 300 * time.Millisecond

// Until returns the time from now to the next multiple of period on the wall clock.
// The result is positive and at most period, even if the clock jumps. A period above
// Beat is rounded down to whole beats.
func Until(now time.Time, period time.Duration) time.Duration {
	if period > Beat {
		period = period.Truncate(Beat)
	}
	return period - now.Sub(now.Truncate(period))
}

// Tick returns a channel that receives once, at the next multiple of period (see
// Until). All tasks of a node that wait in this way share their wake-ups, and so do
// nodes whose clocks agree.
func Tick(period time.Duration) <-chan time.Time {
	return time.After(Until(time.Now(), period))
}
