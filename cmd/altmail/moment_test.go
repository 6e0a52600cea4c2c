package main

import (
	"testing"
	"time"
)

func TestMomentIncludesItsDayOrSecond(t *testing.T) {
	format := func(second int64) string { return time.Unix(second, 0).UTC().Format(time.DateTime) }
	for text, want := range map[string][2]string{
		"2026-12-31":                {"2026-12-31 00:00:00", "2026-12-31 23:59:59"},
		"2026-12-31T12:00:00+01:00": {"2026-12-31 11:00:00", "2026-12-31 11:00:00"},
	} {
		var m moment
		err := m.UnmarshalText([]byte(text))
		if got := [2]string{format(m.firstSecond()), format(m.lastSecond())}; err != nil || got != want {
			t.Errorf("%s: got %q, %v", text, got, err)
		}
	}
}

// FuzzMoment checks that no accepted value counts as an omitted flag or lasts more than a day.
func FuzzMoment(f *testing.F) {
	for _, text := range []string{"", "36h", "0001-01-01", "2026-12-31", "2026-12-31T23:59:59Z"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		var m moment
		if m.UnmarshalText([]byte(text)) != nil {
			return
		}
		if length := m.lastSecond() - m.firstSecond(); !m.isGiven() || length < 0 || length >= 24*60*60 {
			t.Errorf("%q was read as %+v", text, m)
		}
	})
}
