package job

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/condition"
)

var errPrivate = errors.New("no mail for anna@example.org")

// fixture is a runner in a bubble, whose time passes only in expectAfter.
type fixture struct {
	*testing.T
	Runner
	isDown        atomic.Bool
	lines, logged atomic.Int64
}

func (f *fixture) Write(line []byte) (int, error) {
	f.lines.Add(1)
	f.logged.Add(int64(len(line)))
	return len(line), nil
}

func runFixture(t *testing.T, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{T: t}
		f.Runner.Log = slog.New(slog.NewTextHandler(f, nil))
		f.CheckCluster = func(context.Context) error {
			if f.isDown.Load() {
				return cluster.ErrUnavailable
			}
			return nil
		}
		test(f)
	})
}

func (f *fixture) expectAfter(d time.Duration, want condition.Code) {
	f.Helper()
	time.Sleep(d)
	synctest.Wait()
	var got condition.Condition
	for _, c := range f.ListConditions() {
		got = c
	}
	if got.Code != want || strings.Contains(got.Text, "anna") {
		f.Fatalf("got %+v, want %q", got, want)
	}
}

func failWith(err error) Step { return NewStep(func(context.Context) error { return err }) }

func awaitCancel(ctx context.Context) error {
	<-ctx.Done()
	return cluster.ErrUnavailable
}

func TestFailureBacksOffAndEnds(t *testing.T) {
	runFixture(t, func(f *fixture) {
		repaired := time.Now().Add(time.Hour)
		f.Start(f.Context(), Job{Step: NewStep(func(context.Context) error {
			if time.Now().After(repaired) {
				return nil
			}
			return fmt.Errorf("%w%9000s", errPrivate, "")
		})})
		f.expectAfter(20*time.Second, "")
		f.expectAfter(40*time.Second, Failing.Code)
		f.expectAfter(59*time.Minute+17*time.Second, "")
		s := f.ListStats()[0]
		if s.Failures < 200 || s.Failures > 250 || s.Runs != s.Failures+1 || s.LastSuccess.Before(repaired) {
			f.Errorf("got %+v", s)
		}
		if f.lines.Load() < 2 || f.lines.Load() > 62 || f.logged.Load() > 80_000 {
			f.Errorf("the log has %d lines with %d bytes", f.lines.Load(), f.logged.Load())
		}
	})
}

func TestIdleRunHidesNoFailure(t *testing.T) {
	runFixture(t, func(f *fixture) {
		ticks := 0
		f.Start(f.Context(), Job{Every: time.Second, Step: func(context.Context) (Result, error) {
			ticks++
			if ticks%15 != 0 {
				return Result{Idle: true}, nil
			}
			return Result{}, errPrivate
		}})
		f.expectAfter(2*time.Minute, Failing.Code)
	})
}

func TestOutageExplainsOnlyItsOwnErrors(t *testing.T) {
	for name, c := range map[string]struct {
		step          Step
		during, after condition.Code
	}{
		"unavailable":      {failWith(cluster.ErrUnavailable), "", Failing.Code},
		"waiting":          {NewStep(awaitCancel), "", Overdue.Code},
		"other":            {failWith(errPrivate), Failing.Code, Failing.Code},
		"tolerated":        {failWith(fmt.Errorf("x: %w", Tolerate(errPrivate))), "", ""},
		"partly tolerated": {failWith(errors.Join(Tolerate(errPrivate), errPrivate)), Failing.Code, Failing.Code},
		"tolerated panic":  {failWith(Tolerate(&boundary.Panic{})), Failing.Code, Failing.Code},
	} {
		t.Run(name, func(t *testing.T) {
			runFixture(t, func(f *fixture) {
				f.isDown.Store(true)
				f.Start(f.Context(), Job{Step: c.step})
				f.expectAfter(18*time.Minute, c.during)
				f.isDown.Store(false)
				f.expectAfter(10*time.Second, c.during)
				f.expectAfter(DefaultLimit, c.after)
			})
		})
	}
}

func TestFormerLeaderForgets(t *testing.T) {
	for code, step := range map[condition.Code]Step{Failing.Code: failWith(errPrivate), Overdue.Code: NewStep(awaitCancel)} {
		runFixture(t, func(f *fixture) {
			lost := time.Now().Add(10 * time.Minute)
			var resets atomic.Int64
			f.Start(f.Context(), Job{
				Step:  step,
				Every: time.Second,
				Retry: time.Minute,
				When:  func() bool { return !time.Now().After(lost) },
				Reset: func() { resets.Add(1) },
			})
			f.expectAfter(10*time.Minute, code)
			f.expectAfter(2*time.Second, "")
			f.expectAfter(10*time.Minute, "")
			if resets.Load() != 1 {
				f.Errorf("%d resets", resets.Load())
			}
		})
	}
}

func TestLongRunIsOverdueOnlyWithoutProgress(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.Start(f.Context(), Job{Step: NewStep(func(ctx context.Context) error {
			groups := NewBatch(ctx, "group", time.Minute)
			groups.Do(1, func(ctx context.Context) error {
				for range 120 {
					cluster.Sleep(ctx, 30*time.Second)
					ReportProgress(ctx)
				}
				<-f.Context().Done() // it ignores its own context
				return nil
			})
			return groups.Err()
		})})
		f.expectAfter(time.Hour, "")
		f.expectAfter(DefaultLimit+returnTime, Overdue.Code)
	})
}

func TestWakeKeepsTheGap(t *testing.T) {
	runFixture(t, func(f *fixture) {
		wake := NewSignal()
		f.Start(f.Context(), Job{Step: failWith(nil), Wake: wake, Gap: time.Second})
		for range 95 {
			wake.Send()
			f.expectAfter(100*time.Millisecond, "")
		}
		if runs := f.ListStats()[0].Runs; runs != 10 {
			f.Errorf("%d runs in 9.5 seconds", runs)
		}
	})
}

func TestBatchGoesOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		succeed := func(context.Context) error { return nil }
		b := NewBatch(ctx, "account", time.Minute)
		b.Do(1, awaitCancel)
		b.Do(2, func(context.Context) error { panic("seeded") })
		b.Do(3, func(context.Context) error { return errPrivate })
		if !b.Do(4, succeed) || fmt.Sprint(b.Err()) != "3 failures, such as account 2: internal error" {
			t.Errorf("got %v", b.Err())
		}
		cancel()
		if b.Do(5, succeed) || !errors.Is(b.Err(), context.Canceled) {
			t.Errorf("after the end: got %v", b.Err())
		}
	})
}

func TestSlowFailuresShowBeforeTheRunEnds(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.Start(f.Context(), Job{Step: NewStep(func(ctx context.Context) error {
			accounts := NewBatch(ctx, "account", 10*time.Second)
			for id := range 100_000 {
				accounts.Do(id, awaitCancel)
			}
			return accounts.Err()
		})})
		f.expectAfter(4*time.Minute, Failing.Code)
	})
}
