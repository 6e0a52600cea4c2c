package upkeep

import (
	"context"
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/states"
)

// checkRows runs the consistency check of every machine. Among other things, that finds each
// row that outlasts its account.
func checkRows(ctx context.Context, s *states.Set) (problems []string, err error) {
	checks := map[cluster.GroupID]func(context.Context) ([]machine.Problem, error){cluster.Directory: s.Directory().Check}
	for g, m := range s.ListMail() {
		checks[g] = m.Check
	}
	for g, check := range checks {
		found, err := check(ctx)
		if err != nil {
			return nil, err
		}
		for _, p := range found {
			problems = append(problems, fmt.Sprintf("group %s: rule %d: %s", g, p.Rule, p.What))
		}
	}
	return problems, nil
}

// findOverdueRows describes rows that the leaders should have removed by now, or returns "". The
// trace keeps its events for traceFor.
func findOverdueRows(s *states.Set, now time.Time, traceFor time.Duration) (what string, err error) {
	erased := map[cluster.GroupID][]mailstore.AccountID{}
	dir := s.Directory().Read()
	err = dir.Accounts(func(a *directory.AccountRow) error {
		if lookup.Status(a.Status) < lookup.Closing {
			return nil
		}
		erased[a.Group] = append(erased[a.Group], a.ID)
		if len(a.WrappedKeys) > 0 || a.Credentials > 0 {
			what = fmt.Sprintf("the keys or credentials of the erased account %s", a.ID)
		}
		return nil
	})
	err = errors.Join(err, dir.Close())
	if err != nil || what != "" {
		return what, err
	}
	for g, m := range s.ListMail() {
		r := m.Read()
		what, err = findDeadMail(r, erased[g], uint64(now.UnixMilli()), uint64(traceFor.Milliseconds()))
		err = errors.Join(err, r.Close())
		if err != nil || what != "" {
			return what, err
		}
	}
	return "", nil
}

// findDeadMail is findOverdueRows for a mail group. Times are in milliseconds.
func findDeadMail(r *state.Reader, erased []mailstore.AccountID, now, traceFor uint64) (string, error) {
	for _, id := range erased {
		row, found, err := r.Account(id)
		if err != nil {
			return "", err
		}
		if found && !row.Closed {
			return fmt.Sprintf("the mail of the erased account %s", id), nil
		}
	}
	needsPurge, err := r.NeedsPurge()
	if err != nil {
		return "", err
	}
	if needsPurge {
		return "deleted mailboxes, erased accounts or expired history", nil
	}
	due, err := r.UndeleteDue()
	if err != nil {
		return "", err
	}
	if due != 0 && due <= now {
		return "hidden mail whose undelete time has ended", nil
	}
	hour, found, err := r.OldestTraceHour()
	if err != nil {
		return "", err
	}
	if found && state.IsTraceExpired(hour, now, traceFor) {
		return "expired events of the trace", nil
	}
	return "", nil
}
