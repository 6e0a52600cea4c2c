package source

import (
	"testing"
	"time"
)

func TestSessionLimits(t *testing.T) {
	var begun time.Time
	for _, c := range []struct {
		advanced, now time.Duration
		alive         bool
	}{
		{0, groupMax, true},
		{0, groupMax + 1, false},
		{groupMax, 2 * groupMax, true},
		{sessionMax, sessionMax + 1, false},
	} {
		x := session{begun: begun, advanced: begun.Add(c.advanced), now: func() time.Time { return begun.Add(c.now) }}
		if x.touch() != c.alive {
			t.Errorf("%+v", c)
		}
	}
}
