package provision

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/condition"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// summaryShare is the ratio of the time for which a summary is reused to the time that it took.
const summaryShare = 100

// Pending is an account that is closed or preserved, or that non-payment is going to close.
type Pending struct {
	Address   string
	PaidUntil time.Time
	Step      string // of non-payment, or empty
	ClosedBy  string // operator, user, non-payment, sign-up, or empty
	// PreservedUntil is the last day of the account's preservation, or zero.
	PreservedUntil time.Time
	Outlook

	account  lookup.AccountInfo
	isUnpaid bool // it has reached a step of non-payment, or the first one is due
}

// ListPending returns the accounts that are closed, unpaid or preserved, by address, and why erasure is
// paused (see lookup.Reader.ReadErasurePause). Accounts whose terms are damaged take no automatic step,
// and are left out.
func (s *Closures) ListPending(ctx context.Context) (pending []Pending, pause string, err error) {
	err = s.Directory.CheckMajority(ctx)
	if err != nil {
		return nil, "", err
	}
	all, err := s.Lookup.ListTerms()
	if err != nil && !errors.Is(err, mailstore.ErrDamaged) {
		return nil, "", err
	}
	return s.readPending(all)
}

// readPending is ListPending from this node's state, given the terms of all accounts.
func (s *Closures) readPending(all map[mailstore.AccountID]lookup.Terms) (pending []Pending, pause string, err error) {
	now, err := s.Settings.ReadSituation()
	if err != nil {
		return nil, "", err
	}
	for id, t := range all {
		isUnpaid := s.Terms.isUnpaid(now, id, t)
		if !isUnpaid && t.Closure.By == "" && !t.IsPreserved() {
			continue
		}
		i, err := s.Lookup.AccountByID(id)
		if err != nil {
			return nil, "", err
		}
		if len(i.Addresses) == 0 { // it was erased meanwhile
			continue
		}
		outlook := s.Terms.findOutlook(now, i, t)
		if t.Closure.By != "" && t.IsPreserved() {
			outlook = Outlook{Obstacle: explainPreservation(t)}
		}
		pending = append(pending, Pending{
			Address:        i.Addresses[0],
			PaidUntil:      t.PaidUntil,
			Step:           t.Unpaid.Step.String(),
			ClosedBy:       t.Closure.By,
			PreservedUntil: t.Preservation.Until,
			Outlook:        outlook,
			account:        i,
			isUnpaid:       isUnpaid,
		})
	}
	slices.SortFunc(pending, func(a, b Pending) int { return strings.Compare(a.Address, b.Address) })
	return pending, now.Pause, nil
}

// erasureSummary caches the lines of cluster status, because making them reads all accounts.
type erasureSummary struct {
	mu         sync.Mutex
	expires    time.Time
	conditions []condition.Condition
}

// SummarizeErasures returns the lines of cluster status about pending erasures, from this node's
// state. Notes describe the usual course, and warnings need the operator.
func (s *Closures) SummarizeErasures(ctx context.Context) []condition.Condition {
	c := &s.summary
	c.mu.Lock()
	defer c.mu.Unlock()
	began := time.Now()
	if began.After(c.expires) {
		c.conditions = s.describeErasures(ctx)
		c.expires = time.Now().Add(min(summaryShare*time.Since(began), time.Minute))
	}
	return c.conditions
}

func (s *Closures) describeErasures(ctx context.Context) (out []condition.Condition) {
	all, err := s.Lookup.ListTerms()
	if err != nil { // after damage, the terms of the other accounts are still there
		out = append(out, condition.Unreadable.New("terms", "could not read the terms of all accounts: %v; run: altmail check", err))
	}
	pending, pause, err := s.readPending(all)
	if err != nil {
		return append(out, condition.Unreadable.New("erasures",
			"could not list the pending erasures: %v; try: altmail erasure list", err))
	}
	out = append(out, s.Preservations.describePreservations(ctx, pending)...)
	pending = slices.DeleteFunc(pending, func(p Pending) bool { return p.ClosedBy == "" && !p.isUnpaid })
	var erasures []time.Time
	var signUps, kept, unpaid, due, stuck int
	for _, p := range pending {
		switch {
		case p.ClosedBy == lookup.ClosedBySignUp:
			signUps++
		case p.NextStep == "erasure":
			erasures = append(erasures, p.NextStepAt)
		case p.ClosedBy != "":
			kept++
		default:
			unpaid++
		}
		if p.late > 0 {
			due++
		}
		if p.late > stuckAfter && p.ClosedBy != "" {
			stuck++
		}
	}
	if len(erasures) > 0 {
		out = append(out, erasurePending.New("",
			"closed accounts that wait for their erasure: %d, the first at %s; "+
				"see altmail erasure list. To stop that: altmail erasure pause",
			len(erasures), formatTime(slices.MinFunc(erasures, time.Time.Compare))))
	}
	if signUps > 0 {
		out = append(out, signUpsPending.New("", "sign-ups that wait for their payment: %d; see altmail erasure list", signUps))
	}
	if kept > 0 {
		out = append(out, accountsKept.New("", "closed accounts that are kept: %d; altmail erasure list says why", kept))
	}
	if unpaid > 0 {
		out = append(out, accountsUnpaid.New("", "accounts that need a payment: %d; see altmail erasure list", unpaid))
	}
	return append(out, s.describeObstacles(ctx, pause, due, stuck, len(pending) > signUps)...)
}

// describeObstacles returns what holds back automatic steps. due and stuck count the accounts whose
// step is due, and whose erasure is overdue.
func (s *Closures) describeObstacles(ctx context.Context, pause string, due, stuck int, needsNotices bool) (out []condition.Condition) {
	ctx, cancel := context.WithTimeout(ctx, time.Second) // the status must not wait for a majority
	defer cancel()
	var postmasterErr error
	if needsNotices {
		postmasterErr = s.Notifier.checkPostmaster(ctx)
	}
	cannotNotify := errors.Is(postmasterErr, mailstore.ErrNoAddress) || errors.Is(postmasterErr, mailstore.ErrNotPermitted)
	switch {
	case pause != "" && due > 0:
		out = append(out, erasureHeld.New("",
			"%s, and holds back steps that are due (accounts: %d); review them and go on with: altmail erasure resume",
			DescribePause(pause), due))
	case pause != "":
		out = append(out, erasurePaused.New("", "%s; to end that: altmail erasure resume", DescribePause(pause)))
	case cannotNotify:
		out = append(out, postmasterUnusable.New("",
			"erasures and steps of non-payment cannot be announced, because %v", postmasterErr))
	case stuck > 0:
		out = append(out, erasureOverdue.New("",
			"the erasure of closed accounts is overdue (accounts: %d); "+
				"see altmail erasure list, altmail queue list and journalctl -u altmail", stuck))
	}
	isBusy := ctx.Err() != nil || errors.Is(postmasterErr, cluster.ErrUnavailable)
	if postmasterErr != nil && !cannotNotify && !isBusy {
		out = append(out, condition.Unreadable.New("postmaster",
			"could not check the default postmaster: %v; run: altmail check", postmasterErr))
	}
	return out
}

// DescribePause returns a sentence without a full stop for the reason of a pause of erasure.
func DescribePause(reason string) string {
	switch reason {
	case lookup.PausedByRestore:
		return "erasure is paused since a restore or recovery"
	case lookup.PausedBySkip:
		return "erasure is paused since a log entry was skipped"
	}
	return "erasure is paused by the operator"
}
