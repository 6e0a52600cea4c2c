package audit

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
)

const (
	// limitBurst is how many equal events get a record each. After that, one
	// record is written every onceFor.
	limitBurst = 20
	// floodAt is the number of repeats between two records that raises an alarm.
	floodAt = 1000
	// writeTimeout bounds a write that its caller cannot cancel.
	writeTimeout = 10 * time.Second
)

// allowance is the rate limit of one event.
type allowance struct {
	full    time.Time // when the whole burst is available again
	last    time.Time // of the newest repeat
	repeats int       // since the last record
}

// Limited is Write for events that a remote party can repeat at will. Repeats
// beyond the rate limit are only counted, and the next record has their number,
// so they cannot push older records out of the log.
func (l *Log) Limited(ctx context.Context, e Event) error {
	key := e
	if e.Outcome == Failed {
		key.Object = "" // a refused caller can claim any name
	}
	return l.runInTurn(ctx, func(ctx context.Context) error { return l.writeOrCount(ctx, key, e) })
}

// writeOrCount writes an event if the allowance of its key permits, and otherwise counts it.
func (l *Log) writeOrCount(ctx context.Context, key, e Event) error {
	now := l.c.Now()
	l.mu.Lock()
	a := l.limits[key]
	l.mu.Unlock()

	ahead := a.full.Sub(now)
	clockWasSetBack := ahead > limitBurst*onceFor
	if ahead < 0 || clockWasSetBack {
		a.full = now
	}
	if a.full.Sub(now) > (limitBurst-1)*onceFor {
		// The burst is used up.
		a.repeats++
		a.last = now
		l.repeats.Add(1)
		if a.repeats == floodAt {
			l.c.Log.Warn(floodWarning(key))
		}
		l.storeAllowance(key, a)
		return nil
	}

	if a.repeats > 0 {
		e.Detail = strings.TrimSpace(fmt.Sprintf("%s (%d more since the previous record)", e.Detail, a.repeats))
	}
	if err := l.Write(ctx, e); err != nil {
		return err
	}
	l.storeAllowance(key, allowance{full: a.full.Add(onceFor)})
	return nil
}

func (l *Log) storeAllowance(key Event, a allowance) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.limits) >= maxSeen {
		clear(l.limits)
	}
	l.limits[key] = a
}

// runInTurn runs one write at a time, and to its end. Otherwise parallel or
// cancelled calls would commit records that no limit has counted.
func (l *Log) runInTurn(ctx context.Context, write func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	if err := l.turn.Acquire(ctx, 1); err != nil {
		return fmt.Errorf("%w: %w: %w", ErrNotRecorded, cluster.ErrUnavailable, err)
	}
	done := make(chan error, 1)
	go func() {
		defer l.turn.Release(1)
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), writeTimeout)
		defer cancel()
		done <- write(ctx)
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("%w: %w: %w", ErrNotRecorded, cluster.ErrUnavailable, ctx.Err())
	}
}

// Repeats returns the number of events that got no record of their own.
func (l *Log) Repeats() uint64 { return l.repeats.Load() }

// Floods returns a warning for each event that flooded this node in the last hour.
func (l *Log) Floods() (warnings []condition.Condition) {
	now := l.c.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	for e, a := range l.limits {
		if a.repeats >= floodAt && now.Sub(a.last).Abs() < onceFor {
			warnings = append(warnings, flooded.New(strings.TrimSpace(e.Verb+" "+e.Grant), "%s", floodWarning(e)))
		}
	}
	slices.SortFunc(warnings, condition.Compare)
	return warnings
}

func floodWarning(e Event) string {
	next := "see altmail audit list"
	if e.Grant != "" {
		next = "run altmail backup grant remove " + e.Grant
	}
	return fmt.Sprintf("%s was requested %d times or more within an hour; a credential may be stolen: %s",
		e.Verb, floodAt, next)
}
