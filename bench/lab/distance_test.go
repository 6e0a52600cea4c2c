package lab

import (
	"testing"
	"time"
)

func TestRTT(t *testing.T) {
	const ms = time.Millisecond
	cities := RTT{7 * ms, 45 * ms, 50 * ms}
	for _, c := range []struct {
		rtt  RTT
		a, b int
		want time.Duration
	}{
		{nil, 0, 1, 0}, {RTT{ms}, 4, 2, ms}, {RTT{ms}, 1, 1, 0},
		{cities, 0, 1, 7 * ms}, {cities, 0, 2, 45 * ms}, {cities, 1, 2, 50 * ms},
	} {
		if c.rtt.Between(c.a, c.b) != c.want || c.rtt.Between(c.b, c.a) != c.want {
			t.Errorf("%s: nodes %d and %d are not %s apart", c.rtt, c.a, c.b, c.want)
		}
	}
	if cities.Check(3) != nil || cities.Check(5) == nil || cities[:2].Check(3) == nil || (RTT{-ms}).Check(3) == nil {
		t.Error("Check accepts or refuses the wrong times")
	}
}
