package lookup_test

import (
	"fmt"
	"math"
	"sort"
	"testing"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

type uidSlice []mailstore.UID

func (l uidSlice) CountUpTo(uid mailstore.UID) int {
	return sort.Search(len(l), func(i int) bool { return l[i] > uid })
}

func (l uidSlice) FindUID(index int) mailstore.UID { return l[index] }

// listTens returns the UIDs 10, 20 and so on up to 10,000.
func listTens() (l uidSlice) {
	for i := range mailstore.UID(1000) {
		l = append(l, 10*(i+1))
	}
	return l
}

// describeForecast returns its first and last UID in the order of reading.
func describeForecast(f lookup.Forecast) string {
	switch {
	case len(f.UIDs) == 0:
		return ""
	case f.Descending:
		return fmt.Sprint(f.UIDs[0].Last, f.UIDs[0].First)
	}
	return fmt.Sprint(f.UIDs[0].First, f.UIDs[0].Last)
}

func TestSequence(t *testing.T) {
	type reads [][]mailstore.UID // each has one UID, or the ends of a range
	for name, c := range map[string]struct {
		reads reads
		pause time.Duration
		want  string
	}{
		"one message":     {reads: reads{{10}}},
		"upwards":         {reads: reads{{100}, {110}, {120}}, want: "130 160"},
		"downwards":       {reads: reads{{120}, {110}, {100}}, want: "90 60"},
		"ranges":          {reads: reads{{1, 25}, {26, 55}}, want: "60 110"},
		"long ranges":     {reads: reads{{1, 2000}, {2001, 4000}}, want: "4010 5280"},
		"several parts":   {reads: reads{{100}, {100}, {110}, {110}}, want: "120 130"},
		"two are swapped": {reads: reads{{200}, {190}, {180}, {160}, {170}, {150}}, want: "140 130"},
		"every second":    {reads: reads{{100}, {120}, {140}}},
		"a far jump":      {reads: reads{{100}, {110}, {500}}},
		"a far jump back": {reads: reads{{500}, {510}, {100}}},
		"a person":        {reads: reads{{100}, {110}, {120}}, pause: time.Minute},
		"near the start":  {reads: reads{{40}, {30}, {20}}, want: "10 10"},
		"up to the end":   {reads: reads{{9000}, {9001, math.MaxUint32}}},
		"no such message": {reads: reads{{100}, {105}, {110}}, want: "120 130"},
	} {
		var s lookup.Sequence
		var got lookup.Forecast
		now := time.Now()
		for _, r := range c.reads {
			now = now.Add(c.pause)
			got = s.RecordRead(now, listTens(), mailstore.Range{First: r[0], Last: r[len(r)-1]})
		}
		if describeForecast(got) != c.want {
			t.Errorf("%s: %q, want %q", name, describeForecast(got), c.want)
		}
	}
}

// TestSequenceSurvivesExpunges reads like a client that expunges each message before the next.
func TestSequenceSurvivesExpunges(t *testing.T) {
	var s lookup.Sequence
	var got lookup.Forecast
	now := time.Now()
	for i := range 3 {
		list := listTens()[i:]
		got = s.RecordRead(now, list, mailstore.Range{First: list[0], Last: list[0]})
	}
	if describeForecast(got) != "40 70" {
		t.Errorf("got %+v", got)
	}
}
