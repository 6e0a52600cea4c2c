package main

import (
	"fmt"
	"time"

	"altmail.se/altmail/cmd/altmail/config"
)

// moment is the value of --since or --until: a day in UTC, or one second. Both flags include all
// of it. The zero moment stands for an omitted flag.
type moment struct {
	start time.Time
	isDay bool
}

// UnmarshalText reads a day, a time with its zone, or an age.
func (m *moment) UnmarshalText(b []byte) error {
	for _, layout := range []string{time.DateOnly, time.RFC3339} {
		if t, err := time.Parse(layout, string(b)); err == nil && !t.IsZero() {
			*m = moment{start: t, isDay: layout == time.DateOnly}
			return nil
		}
	}
	var age config.Duration
	if err := age.UnmarshalText(b); err != nil || age == 0 {
		return fmt.Errorf("%q is not a day (2026-12-31), a time (2026-12-31T23:59:59Z) or an age above 0 (36h, 7d)", b)
	}
	*m = moment{start: time.Now().Add(-time.Duration(age))}
	return nil
}

func (m moment) isGiven() bool { return !m.start.IsZero() }

// firstSecond returns the Unix time at which the moment begins, or 0 if it was not given.
func (m moment) firstSecond() int64 {
	if !m.isGiven() {
		return 0
	}
	return m.start.Unix()
}

// lastSecond returns the Unix time of the moment's last second, or 0 if it was not given.
func (m moment) lastSecond() int64 {
	if m.isDay {
		return m.start.AddDate(0, 0, 1).Unix() - 1
	}
	return m.firstSecond()
}

// wholeDay is a moment for the commands that work in days, in the form 2026-12-31.
type wholeDay string

// UnmarshalText refuses a time or an age, because rounding it would select more than was asked for.
func (d *wholeDay) UnmarshalText(b []byte) error {
	var m moment
	if err := m.UnmarshalText(b); err != nil || !m.isDay {
		return fmt.Errorf("%q is not a day such as 2026-12-31; this command works in whole days", b)
	}
	*d = wholeDay(b)
	return nil
}
