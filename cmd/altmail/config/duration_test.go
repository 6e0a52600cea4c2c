package config

import (
	"testing"
)

var validDurations = map[string]string{
	"0": "0s", "0d": "0s", "250ms": "250ms", "90s": "1m30s", "1.5h": "1h30m", "2h0m0s": "2h",
	"36h": "1d12h", "1d12h": "1d12h", "168h": "7d", "36500d": "36500d",
}

var invalidDurations = []string{
	"", "7", "d", "-1s", "-1d", "1d-1h", "1.5d", "1h1d", "1d1d", "1w", " 1d", "36501d", "36500d1s", "213504d", "1d2562047h",
}

func TestDuration(t *testing.T) {
	var d Duration
	for text, want := range validDurations {
		if err := d.UnmarshalText([]byte(text)); err != nil || d.String() != want {
			t.Errorf("%q: got %s, %v; want %s", text, d, err, want)
		}
	}
	for _, text := range invalidDurations {
		if err := d.UnmarshalText([]byte(text)); err == nil {
			t.Errorf("%q was read as %s", text, d)
		}
	}
}

// FuzzDuration checks that an accepted duration is within the bounds and survives a round trip.
func FuzzDuration(f *testing.F) {
	for text := range validDurations {
		f.Add(text)
	}
	for _, text := range invalidDurations {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		d, ok := parseDuration(text)
		if !ok {
			return
		}
		if d < 0 || d > maxDays*day || (d == 0) != (d.CountSeconds() == 0) {
			t.Errorf("%q was read as %s, or %d seconds", text, d, d.CountSeconds())
		}
		if again, ok := parseDuration(d.String()); !ok || again != d {
			t.Errorf("%q was written as %s, and read again as %s", text, d, again)
		}
	})
}
