package sweep

// This file expunges old messages from Trash and Junk, after a time that the user has chosen or was
// mailed (H25).

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"altmail.se/altmail/cluster/job"
	"altmail.se/altmail/frontend/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// expiryPiece is the number of messages that one log entry expunges.
	expiryPiece = 1000
	// expiryPieces is the number of pieces that an account gets before the other accounts have their turn.
	expiryPieces = 10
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
	case f.now.Time.Before(provision.FindLatest(f.Oldest, f.Since).Add(f.after)):
		return expiryWaits, next
	case f.Interrupted || f.Incarnation != f.now.Incarnation:
		// The user could not rescue mail for some time.
		restart()
		return expiryRecords, next
	}
	return expiryExpunges, next
}

// wasRestored reports whether the cluster was restored or recovered since the user learned the time.
// That may have undone a later choice of the user.
func (f expiryFacts) wasRestored() bool {
	then, _, _ := strings.Cut(f.Incarnation, "+") // the rest counts outages
	now, _, _ := strings.Cut(f.now.Incarnation, "+")
	return then != now
}

// readExpiryFacts returns the facts about a folder as this node knows them. It opens no keys.
func (s *Sweeper) readExpiryFacts(
	now provision.Situation, id mailstore.AccountID, folder provision.ExpiringFolder, plan lookup.Plan, settings lookup.FolderSettings,
) (expiryFacts, error) {
	f := expiryFacts{Expiry: *folder.FindExpiry(&settings), after: folder.FindInPlan(plan), now: now}
	if f.After != nil {
		f.after = *f.After
	}
	if f.after == 0 {
		return f, nil
	}
	var err error
	f.Aging, err = s.Lookup.FindOldest(id, folder.Use)
	if err != nil || f.Oldest.IsZero() {
		return f, err
	}
	info, err := s.Lookup.AccountByID(id)
	if err != nil {
		return f, err
	}
	// The cluster's time ignores clock jumps (H21). While it lags, messages get save dates that are
	// too early.
	timeLags := now.WaitStart.Sub(now.Time) > outageAfter
	f.restricted = timeLags || info.Status != lookup.Active || info.Step >= lookup.StepReadOnly
	return f, nil
}

// listExpiringPlans returns the plan of each account whose plan lets messages expire. If some terms
// are damaged, it returns the others with the error.
func (s *Sweeper) listExpiringPlans() (map[mailstore.AccountID]lookup.Plan, error) {
	plans, err := lookup.ReadRecord[lookup.Plans](s.Lookup, lookup.RecordPlans)
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(plans, func(_ string, p lookup.Plan) bool { return p.ExpireTrash == 0 && p.ExpireJunk == 0 })
	byAccount := map[mailstore.AccountID]lookup.Plan{}
	if len(plans) == 0 {
		return byAccount, nil
	}
	terms, err := s.Lookup.ListTerms()
	for id, t := range terms {
		plan, ok := plans[t.Plan]
		if ok {
			byAccount[id] = plan
		}
	}
	return byAccount, err
}

// findExpiryChores returns the work for all folders in which expiry has something to do.
func (s *Sweeper) findExpiryChores() ([]chore, error) {
	now, err := s.Settings.ReadSituation()
	if err != nil {
		return nil, err
	}
	// A damaged record must not stop the work for other accounts.
	plans, plansErr := s.listExpiringPlans()
	settings, settingsErr := lookup.ListAccountRecords[lookup.FolderSettings](s.Lookup, lookup.RecordFolders)
	damage := errors.Join(plansErr, settingsErr)
	if plans == nil || settings == nil {
		return nil, damage
	}
	for id := range plans {
		if _, hasRecord := settings[id]; !hasRecord {
			settings[id] = lookup.FolderSettings{}
		}
	}
	var chores []chore
	accounts := job.NewBatch(context.Background(), "account", 0) // these reads never wait
	for id, own := range settings {
		for _, folder := range provision.ExpiringFolders {
			accounts.Do(id, func(context.Context) error {
				facts, err := s.readExpiryFacts(now, id, folder, plans[id], own)
				if err != nil {
					return err
				}
				action, _ := facts.chooseAction()
				if action != expiryWaits {
					chores = append(chores, chore{id, func(ctx context.Context) error { return s.expireFolder(ctx, id, folder) }})
				}
				return nil
			})
		}
	}
	return chores, errors.Join(damage, accounts.Err())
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
		facts, err = s.readExpiryFacts(now, id, folder, allowed.Plan, *settings)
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
