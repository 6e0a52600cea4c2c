package cluster

import (
	"context"
	"time"
)

// Beat is the interval between the heartbeats of a leader. Waking an idle process
// costs more than most periodic tasks do, so these tasks run on a beat too.
const Beat = 300 * time.Millisecond

// MaxRoundTrip is the longest round trip between nodes that the timeouts allow for.
const MaxRoundTrip = 300 * time.Millisecond

// CallTimeout bounds one small call between nodes. A call on a new connection takes four
// round trips (TCP, TLS, hello, call), and a read index in its handler two more.
const CallTimeout = 6*MaxRoundTrip + 200*time.Millisecond

// Until returns the time from now to the last beat within period. Beats are the
// multiples of Beat on the wall clock, or the multiples of period if that is shorter.
// The result is positive and at most period, even if the clock jumps.
func Until(now time.Time, period time.Duration) time.Duration {
	end := now.Add(period)
	return period - end.Sub(end.Truncate(min(period, Beat)))
}

// Tick returns a channel that receives once, at the last beat within period. All tasks
// of a node that wait in this way share their wake-ups, and so do nodes whose clocks
// agree.
func Tick(period time.Duration) <-chan time.Time {
	return time.After(Until(time.Now(), period))
}

// Sleep waits for d. It returns false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}
