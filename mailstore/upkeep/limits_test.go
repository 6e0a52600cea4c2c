package upkeep

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
)

func TestLimitWarnings(t *testing.T) {
	const day = 24 * time.Hour
	var r Runner
	for i, step := range []struct {
		change func(*usage)
		want   string
	}{
		{func(*usage) {}, ""},
		{func(u *usage) { u.bodies, u.uptime = 30*day, time.Minute }, ""},
		{func(u *usage) { u.bodies = 7*day + time.Hour }, "deleted messages"},
		{func(u *usage) {
			u.within, u.bodies, u.files, u.search = time.Minute, time.Minute, time.Minute, time.Minute
		}, ""},
		{func(u *usage) { u.files = 37 * time.Hour }, "state and search index"},
		{func(u *usage) { u.search = 3*day + time.Hour }, "state and search index"},
		{func(u *usage) { u.scrub = 6 * day }, "weekly check"},
		{func(u *usage) { u.table = 300 << 20 }, ""},
		{func(u *usage) { u.table = 330 << 20 }, "1024 MiB of memory"},
		{func(u *usage) { u.table = 300 << 20 }, "1024 MiB of memory"},
		{func(u *usage) { u.table = 200 << 20 }, ""},
		{func(u *usage) { u.table, u.ram = 1<<40, 0 }, ""},
	} {
		// A large node that keeps to its plans.
		u := usage{within: 8 * day, uptime: time.Duration(i+1) * 30 * day, bodies: 6 * day, search: 2 * day, files: day, scrub: 4 * day, cache: 128 << 20, ram: 1 << 30}
		step.change(&u)
		r.limits.updateWarnings(u)
		if got := r.ListWarnings(); len(got) != min(1, len(step.want)) || !strings.Contains(strings.Join(condition.ListTexts(got), ""), step.want) {
			t.Errorf("step %d: got %q, want %q", i, got, step.want)
		}
	}
}

// The age of the oldest deleted data falls with every erased segment and every sweep. The
// warnings stay meanwhile, and end after erase_within or when that is changed.
func TestErasureWarningsDoNotFlap(t *testing.T) {
	const day = 24 * time.Hour
	var r Runner
	for i, step := range []struct {
		uptime, within, oldest time.Duration
		want                   int
	}{
		{30 * day, 8 * day, 7*day + time.Minute, 2},
		{30*day + time.Minute, 8 * day, 7*day - time.Minute, 2},
		{34 * day, 8 * day, day, 2},
		{39 * day, 8 * day, day, 0},
		{40 * day, 8 * day, 8 * day, 2},
		{40*day + time.Minute, 30 * day, 8 * day, 0},
	} {
		r.limits.updateWarnings(usage{within: step.within, uptime: step.uptime, bodies: step.oldest, search: step.oldest})
		if got := r.ListWarnings(); len(got) != step.want {
			t.Errorf("step %d: got %q, want %d lines", i, got, step.want)
		}
	}
}

// A slow task counts while it runs, and until a complete run was faster.
func TestMeasureTask(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l limits
		for _, run := range []struct {
			takes, during, after time.Duration
			err                  error
		}{{5, 5, 5, nil}, {1, 5, 5, context.Canceled}, {2, 5, 2, nil}} {
			err := l.timeTask(scrubFact, func() error {
				cluster.Sleep(t.Context(), run.takes)
				if got := l.measureTask(scrubFact); got != run.during {
					t.Errorf("%+v: %v while it runs", run, got)
				}
				return run.err
			})
			if got := l.measureTask(scrubFact); got != run.after || err != run.err {
				t.Errorf("%+v: %v, %v", run, got, err)
			}
		}
	})
}
