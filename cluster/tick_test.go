package cluster

import (
	"testing"
	"time"
)

func TestUntil(t *testing.T) {
	start := time.Unix(1_800_000_000, 0)
	for _, period := range []time.Duration{time.Millisecond, Beat, time.Second, 2 * time.Second, time.Minute} {
		for _, offset := range []time.Duration{0, 1, Beat - 1, Beat, 1234 * time.Millisecond, -100 * 365 * 24 * time.Hour} {
			now := start.Add(offset)
			wait := Until(now, period)
			if wait <= max(0, period-Beat) || wait > period {
				t.Errorf("period %s, offset %s: waits %s", period, offset, wait)
			}
			if end := now.Add(wait); period >= Beat && !end.Equal(end.Truncate(Beat)) {
				t.Errorf("period %s, offset %s: ends between two beats", period, offset)
			}
		}
	}
}
