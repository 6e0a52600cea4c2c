package sweep

// This file mails users whose accounts are full, or nearly so.

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dustin/go-humanize"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// recordQuotaNotices names the account's record that holds quotaNotices.
	recordQuotaNotices = "quota"
	// relief is the part of the use at a notice below which the same notice may be given again.
	relief = 8.0 / 9
	// fullAgain is the change of the use after which a full account gets its notice again, on another day.
	fullAgain = 0.02
	// maxQuotaNotices bounds an account's notices in quotaPeriod, because a user can cause them at will.
	maxQuotaNotices = 6
	quotaPeriod     = 24 * time.Hour
	// namedFolders is the number of folders that a notice names, each with at most maxFolderName characters.
	namedFolders  = 5
	maxFolderName = 80
)

// quotaLevel is the occasion of a notice. The notice of a level also stands for those below it.
type quotaLevel int

const (
	levelNone     quotaLevel = iota - 1
	levelTooLarge            // a message was deferred, although the account is not nearly full
	levelNearlyFull
	levelFull
)

// quotaSubjects has the subject of each level's notice.
var quotaSubjects = [...]string{
	levelTooLarge:   "Your mail account has no room for a large message",
	levelNearlyFull: "Your mail account is nearly full",
	levelFull:       "Your mail account is full",
}

// quotaNotices holds what the cluster has mailed to a user about the quota. The JSON is frozen.
type quotaNotices struct {
	Levels [levelFull + 1]givenNotice `json:"levels"`
	Mails  int                        `json:"mails"` // after Since
	Since  time.Time                  `json:"since"`
}

// givenNotice describes the notices of one level.
type givenNotice struct {
	Count int `json:"count,omitempty"`
	// Use is the part of the quota that was used at the last notice, or 0 if another may be given.
	Use float64 `json:"use,omitempty"`
}

// findLevel returns the level of an account. deferred means that a message did not fit.
func findLevel(use float64, deferred bool) quotaLevel {
	switch {
	case use >= 1 || (deferred && use >= lookup.NearlyFull):
		return levelFull
	case use >= lookup.NearlyFull:
		return levelNearlyFull
	case deferred && use > 0:
		return levelTooLarge
	}
	return levelNone
}

// recordUse records an account's use, and returns the level whose notice is to be mailed now.
func (n *quotaNotices) recordUse(now time.Time, use float64, deferred bool) quotaLevel {
	for i := range n.Levels {
		if use < n.Levels[i].Use*relief {
			n.Levels[i].Use = 0
		}
	}
	isAnotherDay := now.Sub(n.Since) >= quotaPeriod
	if isAnotherDay && math.Abs(min(use, 1)-n.Levels[levelFull].Use) >= fullAgain {
		n.Levels[levelFull].Use = 0
	}
	level := findLevel(use, deferred)
	if level == levelNone || n.Levels[level].Use > 0 {
		return levelNone
	}
	if isAnotherDay {
		n.Since = now
		n.Mails = 0
	}
	if n.Mails >= maxQuotaNotices {
		return levelNone
	}
	n.Mails++
	n.Levels[level].Count++
	for i := range level + 1 {
		if n.Levels[i].Use == 0 {
			n.Levels[i].Use = min(use, 1)
		}
	}
	return level
}

// isOutdated reports whether recordUse would change anything.
func (n quotaNotices) isOutdated(now time.Time, use float64, deferred bool) bool {
	next := n
	next.recordUse(now, use, deferred)
	return next != n
}

// deferrals is a set of accounts whose mail this node has lately deferred for their quota.
type deferrals struct {
	mu       sync.Mutex
	accounts map[mailstore.AccountID]bool
}

// NoteOverQuota reports to AnnounceDeferrals that a message was deferred for its quota. It does not
// block. Such an account may be below its quota, so only the node that refused the message knows.
func (s *Sweeper) NoteOverQuota(id mailstore.AccountID) {
	d := &s.deferrals
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.accounts == nil {
		d.accounts = map[mailstore.AccountID]bool{}
	}
	d.accounts[id] = true
}

// takeAccounts empties the set, and returns what it held.
func (d *deferrals) takeAccounts() map[mailstore.AccountID]bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	taken := d.accounts
	d.accounts = nil
	return taken
}

// visitDeferredAccounts mails the users that NoteOverQuota has reported. If that fails, the next call
// tries again.
func (s *Sweeper) visitDeferredAccounts(ctx context.Context) error {
	accounts := job.NewBatch(ctx, "account", itemLimit)
	for id := range s.deferrals.takeAccounts() {
		isDone := accounts.Do(id, func(ctx context.Context) error { return ignoreErasure(s.announceQuota(ctx, id, true)) })
		if !isDone {
			s.NoteOverQuota(id)
		}
	}
	return accounts.Err()
}

// checkQuotas mails the users whose notices were out of date in two calls in a row, whatever has filled
// their accounts. So a client that deletes by a copy to Trash has the time to expunge.
func (s *Sweeper) checkQuotas(ctx context.Context) error {
	now, _ := s.Settings.ReadClock()
	before := s.outdatedQuotas
	s.outdatedQuotas = map[mailstore.AccountID]bool{}
	return s.quotas.VisitAccounts(ctx, now, "", func(ctx context.Context, p lookup.Profile) (time.Time, error) {
		isOutdated, due, err := s.compareNotices(now, p)
		if err != nil || !isOutdated {
			return due, err
		}
		s.outdatedQuotas[p.ID] = true
		if !before[p.ID] {
			return now, nil
		}
		return due, ignoreErasure(s.announceQuota(ctx, p.ID, false))
	})
}

// compareNotices reports whether an account's notices are out of date, and when that can change
// without a change of the account.
func (s *Sweeper) compareNotices(now time.Time, p lookup.Profile) (isOutdated bool, due time.Time, err error) {
	if p.IsErased() {
		return false, time.Time{}, nil
	}
	quota, err := s.Lookup.PeekQuota(p)
	if err != nil {
		return false, time.Time{}, err
	}
	given, err := lookup.PeekAccountRecord[quotaNotices](s.Lookup, p.ID, recordQuotaNotices)
	if err != nil {
		return false, time.Time{}, err
	}
	if nextDay := given.Since.Add(quotaPeriod); nextDay.After(now) {
		due = nextDay
	}
	return given.isOutdated(now, quota.MeasureUse(), false), due, nil
}

// needsQuotaNotice reports whether announceQuota has anything to do, as this node knows the account.
func (s *Sweeper) needsQuotaNotice(a *lookup.Account, deferred bool) (bool, error) {
	step, err := a.ReadStep()
	if err != nil {
		return false, err
	}
	if step == lookup.StepClosed {
		return false, nil
	}
	quota, err := a.Quota()
	if err != nil {
		return false, err
	}
	given, _, err := lookup.ReadAccountRecord[quotaNotices](a, recordQuotaNotices)
	if err != nil {
		return false, err
	}
	now, _ := s.Settings.ReadClock()
	if !given.isOutdated(now, quota.MeasureUse(), deferred) {
		return false, nil
	}
	if deferred {
		return true, nil
	}
	migrating, err := a.IsMigrating()
	return !migrating, err
}

// announceQuota mails the notice that an account needs, if any. Any node may call it at any time.
func (s *Sweeper) announceQuota(ctx context.Context, id mailstore.AccountID, deferred bool) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a, err := s.Lookup.Open(ctx, id)
	if err != nil {
		return err
	}
	needed, err := s.needsQuotaNotice(a, deferred)
	if err != nil || !needed {
		return err
	}
	return commit.ChangeAccountRecord(ctx, s.Commit, id, recordQuotaNotices, func(n *quotaNotices) error {
		err := a.Sync(ctx)
		if err != nil {
			return err
		}
		quota, err := a.Quota()
		if err != nil {
			return err
		}
		now, _ := s.Settings.ReadClock()
		level := n.recordUse(now, quota.MeasureUse(), deferred)
		if level == levelNone {
			return nil
		}
		text, err := s.composeQuotaNotice(a, quota, level)
		if err != nil {
			return err
		}
		// The operation id follows from the record, so a repetition by any node stores no second mail.
		op := provision.DeriveOp(fmt.Sprintln("quota", id, level, n.Levels[level].Count))
		return s.Notifier.DeliverAdvice(ctx, op, a, quotaSubjects[level], text)
	})
}

// quotaEffects says what each level means.
var quotaEffects = [...]string{
	levelTooLarge: "A message for your account %s is larger than the free space. Its sender will try again " +
		"for some days, and then gives up.\n",
	levelNearlyFull: "Your account %s is nearly full. When it is full, you get no new mail.\n",
	levelFull: "Your account %s is full. New mail that does not fit waits with its senders, who try again " +
		"for some days and then give up.\n",
}

// composeQuotaNotice returns the text of the notice for a level.
func (s *Sweeper) composeQuotaNotice(a *lookup.Account, q lookup.Quota, level quotaLevel) (string, error) {
	boxes, _, err := a.Mailboxes()
	if err != nil {
		return "", err
	}
	upgrade, err := s.Plans.ExplainUpgrade(a)
	if err != nil {
		return "", err
	}
	groups, err := s.Lookup.ListGroups()
	if err != nil {
		return "", err
	}
	var b strings.Builder
	fmt.Fprintf(&b, quotaEffects[level], a.Address())
	isMember := func(g lookup.GroupAddress) bool { return slices.Contains(g.Members, a.ID()) }
	if i := slices.IndexFunc(groups, isMember); i >= 0 {
		fmt.Fprintf(&b, "\nMail for an address that you share, such as %s, does not wait if others get it. "+
			"You get it too until you use twice your space, and then you miss it.\n", groups[i].Address)
	}
	if q.LimitBytes > 0 {
		fmt.Fprintf(&b, "\nYou use %s of %s.\n", humanize.IBytes(q.UsedBytes), humanize.IBytes(q.LimitBytes))
	}
	if q.LimitMessages > 0 {
		fmt.Fprintf(&b, "\nYou have %d of at most %d messages.\n", q.UsedMessages, q.LimitMessages)
	}
	b.WriteString("\nYour largest folders are:\n\n")
	for _, box := range listLargest(boxes, q) {
		fmt.Fprintf(&b, "- %.*s: %s, messages: %d", maxFolderName, box.Name, humanize.IBytes(box.Size), box.Exists)
		if box.Deleted > 0 {
			fmt.Fprintf(&b, " (%d are marked as deleted, and count until you expunge or compact the folder)", box.Deleted)
		}
		b.WriteString("\n")
	}
	b.WriteString("\nTo make room, delete mail that you do not need, and then empty Trash and Junk. " + upgrade)
	b.WriteString(s.Settings.ReferToFolders("You can let Trash and Junk empty themselves"))
	return b.String(), nil
}

// listLargest returns the mailboxes that take most of the limit that an account is closest to.
func listLargest(boxes []mailstore.Mailbox, q lookup.Quota) []mailstore.Mailbox {
	byMessages := q.MeasureUse() > lookup.Quota{UsedBytes: q.UsedBytes, LimitBytes: q.LimitBytes}.MeasureUse()
	boxes = slices.DeleteFunc(boxes, func(box mailstore.Mailbox) bool { return box.Exists == 0 })
	slices.SortStableFunc(boxes, func(a, b mailstore.Mailbox) int {
		if byMessages {
			return cmp.Compare(b.Exists, a.Exists)
		}
		return cmp.Compare(b.Size, a.Size)
	})
	return boxes[:min(len(boxes), namedFolders)]
}
