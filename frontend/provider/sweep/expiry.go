package sweep

// This file expunges old messages from Trash and Junk, after a time that the user has chosen or was
// mailed (H25).

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// expiryPiece is the number of messages that one log entry expunges.
	expiryPiece = 1000
	// expiryPieces is the number of pieces that an account gets before the other accounts have their turn.
	expiryPieces = 10
	// expiryRecheck is when to look again after an action, which a short pause may have held back.
	expiryRecheck = time.Hour
)

// expiryAction is what expiry does next in a folder.
type expiryAction int

const (
	expiryWaits     expiryAction = iota
	expiryAnnounces              // the time is new to the user, or shorter, or restored
	expiryRecords                // only the record changes
	expiryExpunges
)

// expiryFacts holds all that decides about the expiry in one folder of an account.
type expiryFacts struct {
	lookup.Expiry
	lookup.Aging
	after time.Duration // the time in force; 0 is never
	// restricted means that the user cannot move a message out of the folder, or that ages are unreliable.
	restricted bool

	now provision.Situation
}

// chooseAction returns the next action, and the record that results from it.
func (f expiryFacts) chooseAction() (expiryAction, lookup.Expiry) {
	next := f.Expiry
	restart := func() {
		next.Since = f.now.WaitStart
		next.Incarnation = f.now.Incarnation
		next.Interrupted = false
	}
	switch {
	case f.Known != 0 && (f.after == 0 || f.after > f.Known):
		next.Known = f.after
		return expiryRecords, next
	case f.after == 0 || f.Oldest.IsZero():
		return expiryWaits, next
	case f.restricted && !f.Interrupted:
		// This is recorded in a pause too, because the pause may outlast the restriction.
		next.Interrupted = true
		return expiryRecords, next
	case f.restricted || f.now.Pause != "":
		return expiryWaits, next
	case f.after != f.Known || f.wasRestored():
		restart()
		next.Known = f.after
		next.Notices++
		return expiryAnnounces, next
	case f.now.Time.Before(f.findEnd()):
		return expiryWaits, next
	case f.Interrupted || f.Incarnation != f.now.Incarnation:
		// The user could not rescue mail for some time.
		restart()
		return expiryRecords, next
	}
	return expiryExpunges, next
}

// findEnd returns when the oldest message expires.
func (f expiryFacts) findEnd() time.Time { return provision.FindLatest(f.Oldest, f.Since).Add(f.after) }

// wasRestored reports whether the cluster was restored or recovered since the user learned the time.
// That may have undone a later choice of the user.
func (f expiryFacts) wasRestored() bool {
	then, _, _ := strings.Cut(f.Incarnation, "+") // the rest counts outages
	now, _, _ := strings.Cut(f.now.Incarnation, "+")
	return then != now
}

// readExpiryFacts returns the facts about a folder as this node knows them. It opens no keys.
func (s *Sweeper) readExpiryFacts(
	now provision.Situation, info lookup.AccountInfo, folder provision.ExpiringFolder, plan lookup.Plan, settings lookup.FolderSettings,
) (expiryFacts, error) {
	f := expiryFacts{Expiry: *folder.FindExpiry(&settings), after: folder.FindInPlan(plan), now: now}
	if f.After != nil {
		f.after = *f.After
	}
	if f.after == 0 {
		return f, nil
	}
	var err error
	f.Aging, err = s.Lookup.FindOldest(info.Group, info.ID, folder.Use)
	f.restricted = isLagging(now) || info.Status != lookup.Active || info.Step >= lookup.StepReadOnly
	return f, err
}

// isLagging reports whether the cluster's time, which ignores clock jumps (H21), is far behind. Messages
// then get save dates that are too early.
func isLagging(now provision.Situation) bool { return now.WaitStart.Sub(now.Time) > outageAfter }

// expireAccounts does the work in all folders in which expiry has something to do.
func (s *Sweeper) expireAccounts(ctx context.Context) error {
	now, err := s.Settings.ReadSituation()
	if err != nil {
		return err
	}
	plans, err := lookup.ReadRecord[lookup.Plans](s.Lookup, lookup.RecordPlans)
	if err != nil {
		return err
	}
	times := map[string][]time.Duration{}
	for name, plan := range plans {
		times[name] = []time.Duration{plan.ExpireTrash, plan.ExpireJunk}
	}
	inputs := fmt.Sprintln(times, now.Pause, now.Incarnation, isLagging(now))
	return s.expiries.VisitAccounts(ctx, now.Time, inputs, func(ctx context.Context, p lookup.Profile) (time.Time, error) {
		return s.expireAccount(ctx, now, plans, p)
	})
}

// expireAccount does what is due in an account's folders. It returns when to look again, or zero.
func (s *Sweeper) expireAccount(
	ctx context.Context, now provision.Situation, plans lookup.Plans, p lookup.Profile,
) (due time.Time, err error) {
	if p.IsErased() {
		return time.Time{}, nil
	}
	terms, err := s.Lookup.RecallTerms(p) // unlike the profile, this reports damage
	if err != nil {
		return time.Time{}, err
	}
	settings, err := lookup.PeekAccountRecord[lookup.FolderSettings](s.Lookup, p.ID, lookup.RecordFolders)
	if err != nil {
		return time.Time{}, err
	}
	var failures []error
	for _, folder := range provision.ExpiringFolders {
		facts, err := s.readExpiryFacts(now, p.BuildInfo(), folder, plans[terms.Plan], settings)
		if err != nil {
			return time.Time{}, err
		}
		if action, _ := facts.chooseAction(); action != expiryWaits {
			failures = append(failures, ignoreErasure(s.expireFolder(ctx, p.ID, folder)))
			due = findEarliest(due, now.Time.Add(expiryRecheck))
		} else if !facts.Oldest.IsZero() && facts.findEnd().After(now.Time) {
			due = findEarliest(due, facts.findEnd())
		}
	}
	return due, errors.Join(failures...)
}

// expireFolder does what is due in one folder. Any node may call it at any time.
func (s *Sweeper) expireFolder(ctx context.Context, id mailstore.AccountID, folder provision.ExpiringFolder) error {
	for range expiryPieces {
		job.ReportProgress(ctx)
		more, err := s.advanceExpiry(ctx, id, folder)
		if err != nil || !more {
			return err
		}
	}
	return nil
}

// advanceExpiry takes one action in a folder, and reports whether it has expunged messages. It reads
// the pause, the plan and the settings linearizably first.
func (s *Sweeper) advanceExpiry(ctx context.Context, id mailstore.AccountID, folder provision.ExpiringFolder) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	// An outage must be counted before anything expires, and the sweep may not have run since.
	err := s.RenewHeartbeat(ctx)
	if err != nil {
		return false, fmt.Errorf("renew the heartbeat: %w", err)
	}
	a, err := s.Lookup.Open(ctx, id)
	if err != nil {
		return false, err
	}
	var facts expiryFacts
	var action expiryAction
	err = commit.ChangeAccountRecord(ctx, s.Commit, id, lookup.RecordFolders, func(settings *lookup.FolderSettings) error {
		now, err := s.Settings.ReadSituation()
		if err != nil {
			return err
		}
		allowed, err := a.ReadAllowance()
		if err != nil {
			return err
		}
		info, err := s.Lookup.AccountByID(id)
		if err != nil {
			return err
		}
		facts, err = s.readExpiryFacts(now, info, folder, allowed.Plan, *settings)
		if err != nil {
			return err
		}
		var next lookup.Expiry
		action, next = facts.chooseAction()
		if action == expiryAnnounces {
			return s.announceExpiry(ctx, a, folder, facts.Mailbox, next, settings)
		}
		*folder.FindExpiry(settings) = next
		return nil
	})
	if err != nil || action != expiryExpunges {
		return false, err
	}
	uids, err := a.ListSavedUntil(facts.Mailbox, facts.now.Time.Add(-facts.after), expiryPiece)
	if err != nil {
		return false, err
	}
	err = s.Commit.RemoveAtOnce(ctx, a, facts.Mailbox, uids)
	if err != nil {
		return false, fmt.Errorf("expunge old messages from %s: %w", folder.Name, err)
	}
	s.Log.Info("old messages have expired", "account", id, "folder", folder.Name, "messages", len(uids))
	return true, nil
}

// announceExpiry mails the user the time of next, and then puts next into the settings. It does
// neither while the mail would disturb an import. The mail names box, which may have been renamed.
func (s *Sweeper) announceExpiry(
	ctx context.Context, a *lookup.Account, folder provision.ExpiringFolder, box mailstore.MailboxID,
	next lookup.Expiry, settings *lookup.FolderSettings,
) error {
	migrating, err := a.IsMigrating()
	if err != nil || migrating {
		return err
	}
	mailbox, err := a.MailboxByID(box)
	if err != nil {
		return fmt.Errorf("read the name of %s: %w", folder.Name, err)
	}
	after := provision.DescribeDuration(next.Known)
	subject := fmt.Sprintf("Your mail account empties %s by itself", folder.Name)
	text := fmt.Sprintf("In your account %s, a message is deleted when it has been in the folder \"%.*s\" for %s. "+
		"For the messages that are there now, that time begins with this mail.\n"+
		"\nTo keep a message, move it to another folder.\n", a.Address(), maxFolderName, mailbox.Name, after)
	text += s.Settings.ReferToFolders("You can choose another time, or never,")
	// The operation id follows from the record, so a repetition by any node stores no second mail.
	op := provision.DeriveOp(fmt.Sprintln("expiry", a.ID(), folder.Name, next.Known, next.Notices))
	err = s.Notifier.DeliverAdvice(ctx, op, a, subject, text)
	if err != nil {
		return err
	}
	*folder.FindExpiry(settings) = next
	return nil
}
