package config

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Duration is the time span of all flags and settings. It is written as whole days, as in
// time.ParseDuration, or as both: 7d, 90s, 1d12h. It is never negative.
type Duration time.Duration

const (
	day     = Duration(24 * time.Hour)
	maxDays = 36500
)

// UnmarshalText reads a duration of at most 36500 days.
func (d *Duration) UnmarshalText(b []byte) error {
	parsed, ok := parseDuration(string(b))
	if !ok {
		return fmt.Errorf("%.80q is not a duration from 0 to %dd, such as 90s, 15m, 36h or 7d", b, maxDays)
	}
	*d = parsed
	return nil
}

func parseDuration(text string) (d Duration, ok bool) {
	if strings.ContainsAny(text, "+-") {
		return 0, false
	}
	if number, rest, hasDays := strings.Cut(text, "d"); hasDays {
		days, err := strconv.Atoi(number)
		if err != nil || days > maxDays {
			return 0, false
		}
		d = Duration(days) * day
		if rest == "" {
			return d, true
		}
		text = rest
	}
	rest, err := time.ParseDuration(text)
	if err != nil || Duration(rest) > maxDays*day-d {
		return 0, false
	}
	return d + Duration(rest), true
}

// String returns the duration without the units that are zero, such as 1d12h.
func (d Duration) String() string {
	units := []struct {
		name   string
		length Duration
	}{{"d", day}, {"h", Duration(time.Hour)}, {"m", Duration(time.Minute)}}
	var b strings.Builder
	for _, unit := range units {
		if d >= unit.length {
			fmt.Fprintf(&b, "%d%s", d/unit.length, unit.name)
			d %= unit.length
		}
	}
	if d != 0 || b.Len() == 0 {
		b.WriteString(time.Duration(d).String())
	}
	return b.String()
}

// MarshalText writes a duration as String does.
func (d Duration) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// CountSeconds returns the duration in seconds. It rounds up, because 0 often means "off".
func (d Duration) CountSeconds() uint32 {
	return uint32((time.Duration(min(d, maxDays*day)) + time.Second - 1) / time.Second)
}

// isBetween reports whether d is in the range from low to high, inclusive.
func (d Duration) isBetween(low, high time.Duration) bool {
	return low <= time.Duration(d) && time.Duration(d) <= high
}
