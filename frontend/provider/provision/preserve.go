package provision

// This file holds the preservation of an account, and the withholding of audit records from its user.
// Only the operator may learn of either.

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// maxReason bounds the reason of a preservation in bytes, so that it fits into an audit record.
	maxReason = 400
	// withholdBack is how long before its command a withholding begins. The operator may have looked
	// at the account first.
	withholdBack = 24 * time.Hour
	// Cluster status warns of an account whose preserved mail exceeds preservedQuotas times its quota,
	// or preservedWithoutQuota bytes if it has no quota.
	preservedQuotas       = 2
	preservedWithoutQuota = 10 << 30
	// endNotice is how long before the end of a preservation cluster status warns of it.
	endNotice = 7 * 24 * time.Hour
	// maxEndWarnings bounds those warnings, because a pause keeps preservations beyond their last day.
	maxEndWarnings = 10

	preserveVerb = "account preserve"
)

// withheldVerbs are the verbs of the audit records that a withholding covers: those of the order itself,
// and those by which the operator looks into an account.
var withheldVerbs = []string{
	preserveVerb, "account withhold", "account export", "account unlock", "account deleted list",
	"sieve list", "sieve get", "sieve test", "trace",
}

// Preservations keeps an account's mail, and withholds its audit records, on the operator's order.
type Preservations struct {
	Lookup *lookup.Reader
	Commit *commit.Writer

	Settings  *Settings
	Directory *Directory
}

// findDayEnd returns the end of the day that begins at a time.
func findDayEnd(day time.Time) time.Time { return day.AddDate(0, 0, 1) }

// parseLastDay returns the last day of a preservation or withholding, which must not have passed.
func (s *Preservations) parseLastDay(text string) (time.Time, error) {
	day, err := time.Parse(time.DateOnly, text)
	if err != nil || day.Year() > 2200 {
		return time.Time{}, mailstore.NewError(mailstore.ErrBadName, "%.40q is not a date such as 2027-01-31", text)
	}
	if !s.Settings.FindWaitStart().Before(findDayEnd(day)) {
		return time.Time{}, mailstore.NewError(mailstore.ErrBadName, "%s (UTC) has passed", text)
	}
	return day, nil
}

func checkReason(reason string) error {
	if strings.TrimSpace(reason) == "" || len(reason) > maxReason || !isOneLine(reason) {
		return mailstore.NewError(mailstore.ErrBadName, "give a reason of one line and at most %d bytes", maxReason)
	}
	return nil
}

// PreserveAccount keeps all mail that an account has or gets until the end of a day in UTC, which is
// written as 2027-01-31. It withholds audit records at least as long. For an account that is preserved
// already, it replaces the reason and the day, and refuses an earlier day. It returns notes for the
// operator.
func (s *Preservations) PreserveAccount(ctx context.Context, address, until, reason string) (notes []string, err error) {
	// These checks precede the lookup, so that the record of a refusal is about no account.
	lastDay, err := s.parseLastDay(until)
	if err != nil {
		return nil, err
	}
	if err := checkReason(reason); err != nil {
		return nil, err
	}
	audit.AddDetail(ctx, "until="+until+" reason="+reason)

	err = s.changePreservation(ctx, address, func(c *commit.AccountChange) error {
		p := &c.Terms.Preservation
		if lastDay.Before(p.Until) {
			return mailstore.NewError(mailstore.ErrNotPermitted,
				"%s is preserved until %s, and an earlier date could void another order; to end that early, use --end",
				address, p.Until.Format(time.DateOnly))
		}
		now, _ := s.Settings.ReadClock()
		c.Terms.Withholding = renewWithholding(c.Terms, now, FindLatest(c.Terms.Withholding.Until, lastDay))
		if !c.Terms.IsPreserved() {
			p.Since = now
		}
		p.Until = lastDay
		p.Reason = reason
		notes = nil
		if c.Info.Locked {
			notes = []string{"! the mail is locked: it is kept, but an export needs the user's password or recovery code"}
		}
		return nil
	})
	return notes, err
}

// EndPreservation ends an account's preservation now, which destroys the mail that only it has kept.
// Audit records stay withheld.
func (s *Preservations) EndPreservation(ctx context.Context, address, reason string) error {
	if err := checkReason(reason); err != nil {
		return err
	}
	audit.AddDetail(ctx, "reason="+reason)
	return s.changePreservation(ctx, address, func(c *commit.AccountChange) error {
		c.Terms.Preservation = lookup.Preservation{}
		return nil
	})
}

// changePreservation applies edit to the account of an address, and then brings its mail group up
// to date.
func (s *Preservations) changePreservation(
	ctx context.Context, address string, edit func(*commit.AccountChange) error,
) error {
	return s.Directory.WithAccount(ctx, address, func(ctx context.Context, id mailstore.AccountID) error {
		if err := s.Commit.ChangeAccount(ctx, id, edit); err != nil {
			return err
		}
		// An earlier call may have changed only the directory.
		return s.Commit.UpdateMailGroup(ctx, id)
	})
}

// SweepPreservation ends a preservation whose last day has passed. It does not during a pause,
// because a restore may have lost an extension. No automatic step may destroy mail during a
// pause (H25). It returns when to look again, or zero.
func (s *Preservations) SweepPreservation(
	ctx context.Context, now Situation, id mailstore.AccountID, t lookup.Terms,
) (due time.Time, err error) {
	if !t.IsPreserved() {
		return time.Time{}, s.dropPreservedLogins(ctx, id, t)
	}
	if now.Pause != "" {
		return time.Time{}, nil
	}
	if end := findDayEnd(t.Preservation.Until); now.Time.Before(end) {
		return end, nil
	}
	ctx = s.Directory.BeginAudit(ctx, id, preserveVerb, "ended on its date")
	return time.Time{}, s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
		now, err := s.Settings.confirmSituation(ctx, c)
		if err != nil {
			return err
		}
		if now.Pause == "" && !now.Time.Before(findDayEnd(c.Terms.Preservation.Until)) {
			c.Terms.Preservation = lookup.Preservation{}
		}
		return nil
	})
}

// dropPreservedLogins removes the logins that a preservation has kept, once that has ended.
func (s *Preservations) dropPreservedLogins(ctx context.Context, id mailstore.AccountID, t lookup.Terms) error {
	if t.Withholding.Since.IsZero() { // the account never was preserved
		return nil
	}
	drop := func(logins *json.RawMessage) error {
		info, err := s.Lookup.AccountByID(id)
		if err != nil {
			return err
		}
		if !info.Preserved {
			*logins = nil
		}
		return nil
	}
	return commit.ChangeAccountRecord(ctx, s.Commit, id, lookup.RecordPreservedLogins, drop)
}

// concealAccount lets a preserved account whose erasure is due look erased to its user and to tokens.
func (s *Preservations) concealAccount(ctx context.Context, a ClosedAccount) error {
	if a.Terms.Closure.Concealed {
		return nil
	}
	ctx = s.Directory.BeginAudit(ctx, a.Info.ID, preserveVerb, "stopped the erasure")
	return s.Commit.ChangeAccount(ctx, a.Info.ID, func(c *commit.AccountChange) error {
		now, err := s.Settings.confirmSituation(ctx, c)
		if err != nil {
			return err
		}
		if c.Terms.IsPreserved() && now.mayErase(c.Terms, c.Info.Suspended) {
			c.Terms.Closure.Concealed = true
		}
		return nil
	})
}

// renewWithholding returns a withholding until a day. It keeps the beginning of one that is in force.
func renewWithholding(t lookup.Terms, now, lastDay time.Time) lookup.Withholding {
	w := t.Withholding
	if !isWithholding(t, now) {
		w.Since = now.Add(-withholdBack)
	}
	w.Until = lastDay
	return w
}

// isWithholding reports whether an account's withholding is in force at a time. One that covers the
// last day of a preservation also lasts while a pause holds that beyond its date.
func isWithholding(t lookup.Terms, now time.Time) bool {
	coversPreservation := t.IsPreserved() && !t.Withholding.Until.Before(t.Preservation.Until)
	return coversPreservation || now.Before(findDayEnd(t.Withholding.Until))
}

// IsWithheld reports whether a result of FindWithholding covers a record. It covers each failure,
// because the preservation may have caused that.
func IsWithheld(w lookup.Withholding, r *audit.Record) bool {
	if w.Until.IsZero() || r.Time.Before(w.Since) {
		return false
	}
	listsShares := r.Verb == "account share" && r.Detail == "list"
	return r.Outcome == audit.Failed || listsShares || slices.Contains(withheldVerbs, r.Verb)
}

// WithholdRecords keeps the audit records of withheldVerbs out of the download of an account's user,
// until the end of a day in UTC. It covers the records from the day since on or, if that is empty,
// those of the last 24 hours and all later ones.
func (s *Preservations) WithholdRecords(ctx context.Context, address, since, until string) error {
	lastDay, err := s.parseLastDay(until)
	if err != nil {
		return err
	}
	firstDay, err := ParseOptionalDay(since)
	if err != nil {
		return err
	}
	if firstDay != nil {
		if firstDay.IsZero() || firstDay.After(s.Settings.FindWaitStart()) {
			return mailstore.NewError(mailstore.ErrBadName, "%s is not a day that has begun", since)
		}
		audit.AddDetail(ctx, "since="+since)
	}
	audit.AddDetail(ctx, "until="+until)

	return s.Directory.WithAccount(ctx, address, func(ctx context.Context, id mailstore.AccountID) error {
		return s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
			now, _ := s.Settings.ReadClock()
			c.Terms.Withholding = renewWithholding(c.Terms, now, lastDay)
			if firstDay != nil {
				c.Terms.Withholding.Since = *firstDay
			}
			return nil
		})
	})
}

// EndWithholding lets the user of an account download all its audit records.
func (s *Preservations) EndWithholding(ctx context.Context, address string) error {
	return s.Directory.WithAccount(ctx, address, func(ctx context.Context, id mailstore.AccountID) error {
		return s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
			c.Terms.Withholding.Until = time.Time{}
			return nil
		})
	})
}

// FindWithholding returns the withholding of an account, or zero if none is in force.
func (s *Preservations) FindWithholding(t lookup.Terms) lookup.Withholding {
	now, _ := s.Settings.ReadClock()
	if !isWithholding(t, now) {
		return lookup.Withholding{}
	}
	return t.Withholding
}

// Orders describes what the operator has ordered for an account. A part that is not in force is zero.
type Orders struct {
	Preservation lookup.Preservation
	Preserved    lookup.Preserved
	Withholding  lookup.Withholding
	// Obstacle is set if the account is closed, and the preservation keeps it from being erased.
	Obstacle string
}

// DescribeOrders returns an account's Orders from this node's state. For a token they are zero.
func (s *Preservations) DescribeOrders(ctx context.Context, a *lookup.Account) (Orders, error) {
	if isTokenCall(ctx) {
		return Orders{}, nil
	}
	t, err := a.ReadTerms()
	if err != nil {
		return Orders{}, err
	}
	preserved, err := a.ReadPreserved()
	if err != nil {
		return Orders{}, err
	}
	out := Orders{Preservation: t.Preservation, Preserved: preserved, Withholding: s.FindWithholding(t)}
	if t.Closure.By != "" {
		out.Obstacle = explainPreservation(t)
	}
	return out, nil
}

// explainPreservation returns, for the operator, why a preserved account is not erased, or "".
func explainPreservation(t lookup.Terms) string {
	if !t.IsPreserved() {
		return ""
	}
	text := "it is preserved until " + t.Preservation.Until.Format(time.DateOnly)
	if t.Closure.Concealed {
		return text + ", and looks erased to its user"
	}
	return text
}

// describePreservations returns the lines of cluster status about the preserved ones among the pending
// accounts. They name no account, because monitoring reads them too.
func (s *Preservations) describePreservations(ctx context.Context, pending []Pending) (out []condition.Condition) {
	now, _ := s.Settings.ReadClock()
	var lastDays []time.Time
	var large int
	ending := map[string]int{}
	for _, p := range pending {
		if p.PreservedUntil.IsZero() {
			continue
		}
		lastDays = append(lastDays, p.PreservedUntil)
		kept, err := s.readPreserved(ctx, p.account.ID)
		if err != nil {
			out = []condition.Condition{condition.Unreadable.New("preservations",
				"could not measure the preserved mail: %v; try: altmail erasure list", err)}
		}
		if isPreservedLarge(kept, p.account) {
			large++
		}
		mayKeepMail := err != nil || kept.Messages > 0 || p.ClosedBy != ""
		if mayKeepMail && findDayEnd(p.PreservedUntil).Sub(now) <= endNotice {
			ending[p.PreservedUntil.Format(time.DateOnly)]++
		}
	}
	if len(lastDays) == 0 {
		return nil
	}
	out = append(out, accountsPreserved.New("", "accounts that are preserved: %d, the first until %s; see altmail erasure list",
		len(lastDays), slices.MinFunc(lastDays, time.Time.Compare).Format(time.DateOnly)))
	if large > 0 {
		out = append(out, preservedLarge.New("",
			"preserved mail has grown far beyond the quota (accounts: %d), and nothing removes it; "+
				"see altmail erasure list. Add disk space and raise the quota, or run: altmail account suspend ADDRESS",
			large))
	}
	return append(out, describeEndings(ending)...)
}

// describeEndings announces the end of preservations, given their number by last day. No automatic step
// destroys mail unannounced (H25), so each day has a warning and an alert of its own.
func describeEndings(ending map[string]int) (out []condition.Condition) {
	days := slices.Sorted(maps.Keys(ending))
	for _, day := range days[:min(len(days), maxEndWarnings)] {
		out = append(out, preservationEnding.New(day,
			"a preservation ends after %s (accounts: %d), so the mail that it keeps will be erased; "+
				"see altmail erasure list. Save the mail with altmail account export, or set a later day with altmail account preserve",
			day, ending[day]))
	}
	return out
}

func (s *Preservations) readPreserved(ctx context.Context, id mailstore.AccountID) (lookup.Preserved, error) {
	a, err := s.Lookup.Open(ctx, id)
	if err != nil {
		return lookup.Preserved{}, err
	}
	return a.ReadPreserved()
}

// isPreservedLarge reports whether an account's preserved mail is large enough for a warning.
func isPreservedLarge(kept lookup.Preserved, i lookup.AccountInfo) bool {
	if i.QuotaBytes == 0 {
		return kept.Bytes > preservedWithoutQuota
	}
	return kept.Bytes/preservedQuotas > i.QuotaBytes
}

// ParseOptionalDay returns the beginning of a day in UTC, which is written as 2027-01-31, or nil for "".
func ParseOptionalDay(text string) (*time.Time, error) {
	if text == "" {
		return nil, nil
	}
	day, err := time.Parse(time.DateOnly, text)
	if err != nil {
		return nil, mailstore.NewError(mailstore.ErrBadName, "%.40q is not a date such as 2027-01-31", text)
	}
	return &day, nil
}
