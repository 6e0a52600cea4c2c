package sweep

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/provider/billing"
	"altmail.se/altmail/frontend/provider/export"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/provision/provisiontest"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	day  = 24 * time.Hour
	anna = "anna@example.org"
	bo   = "bo@example.org"
)

// shop is a provider whose sweeps the test runs.
type shop struct {
	*provisiontest.Shop
	ctx     context.Context
	sweeper *Sweeper
}

func newShop(t *testing.T) *shop {
	s := &shop{Shop: provisiontest.NewShop(t), ctx: t.Context()}
	s.sweeper = New(s.Rules, billing.New(s.Rules, s.Store.Now))
	return s
}

func dropValue[T any](_ T, err error) error { return err }

func (s *shop) formatDate(fromNow time.Duration) string {
	return s.Store.Now().UTC().Add(fromNow).Format(time.DateOnly)
}

// pass moves the clock, and sweeps until nothing more is due.
func (s *shop) pass(d time.Duration) {
	s.Helper()
	s.AdvanceTime(d)
	for range 4 {
		s.Is(dropValue(s.sweeper.Sweep(s.ctx)), nil)
	}
	kept := s.Closures.SummarizeErasures(s.ctx)
	fresh := s.NewRules().Closures.SummarizeErasures(s.ctx)
	if !reflect.DeepEqual(kept, fresh) {
		s.Errorf("the status says %v, but a node that starts now says %v", kept, fresh)
	}
}

// A date far in the past gives each step its whole time.
func TestStepsOfNonPayment(t *testing.T) {
	s := newShop(t)
	s.SetTerms(anna, provision.TermsChange{PaidUntil: "2001-01-01"})
	s.SetTerms("postmaster@example.org", provision.TermsChange{PaidUntil: "2001-01-01"})
	s.pass(0)
	for n, wait := range []time.Duration{21 * day, 16 * day, 30 * day} {
		s.pass(wait - time.Hour)
		s.ExpectStep(s.Anna, lookup.Step(n+1), uint32(n+1))
		s.pass(time.Hour)
		s.ExpectStep(s.Anna, lookup.Step(n+2), uint32(n+2))
	}
	s.Is(dropValue(s.Lookup.Login(s.ctx, anna)), mailstore.ErrSuspended)
	s.pass(7*day - time.Hour)
	s.ExpectStep(s.Anna, lookup.StepClosed, 4)
	s.pass(time.Hour)
	if got := s.ReadInfo(s.Anna).Status; got != lookup.Closed {
		t.Errorf("status %v after the time to undo", got)
	}
	s.Is(dropValue(s.Addresses.AddAddress(s.ctx, bo, anna, true)), mailstore.ErrExists)
	s.ExpectStep(s.Root, lookup.StepReminder, 2) // its own reminder, and the announcement of the erasure
	s.ExpectStep(s.Bo, lookup.StepNone, 0)
}

func TestNoStepWithoutNotice(t *testing.T) {
	for name, c := range map[string]struct {
		event    func(*shop)
		step     lookup.Step
		messages uint32
	}{
		"a long outage takes one step": {func(*shop) {}, lookup.StepReadOnly, 2},
		"a restore":                    {func(s *shop) { s.Incarnation = "next" }, lookup.StepReminder, 2},
		"another next step":            {func(s *shop) { s.Policy.Schedule = provision.Schedule{CloseAfter: day} }, lookup.StepReminder, 2},
		"all steps off":                {func(s *shop) { s.Policy.Schedule = provision.Schedule{} }, lookup.StepReminder, 1},
		"closed logins": {func(s *shop) {
			s.Is(commit.SetRecord(s.ctx, s.Commit, lookup.RecordLoginsClosed, "restore"), nil)
		}, lookup.StepReminder, 1},
	} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t)
			s.SetTerms(anna, provision.TermsChange{PaidUntil: s.formatDate(20 * day)})
			s.pass(13 * day)
			s.ExpectStep(s.Anna, lookup.StepNone, 0)
			s.pass(day)
			c.event(s)
			s.pass(1000 * day)
			s.ExpectStep(s.Anna, c.step, c.messages)
		})
	}
}

func TestNoticeIsStoredOnceDespiteQuota(t *testing.T) {
	s := newShop(t)
	s.Is(s.Mailboxes.SetTimeZone(s.ctx, s.Anna, "Asia/Kathmandu"), nil)
	s.Is(s.Commit.SetQuota(s.ctx, s.Anna, 1, 0), nil)
	s.SetTerms(anna, provision.TermsChange{PaidUntil: s.formatDate(0)})
	s.Is(s.sweeper.RenewHeartbeat(s.ctx), nil)
	s.FailOnce(2) // the step is committed and the mail stored, but that is not recorded
	s.Is(dropValue(s.sweeper.Sweep(s.ctx)), cluster.ErrUnavailable)
	s.ExpectStep(s.Anna, lookup.StepReminder, 1)
	s.pass(0)
	s.ExpectStep(s.Anna, lookup.StepReminder, 1)
	terms, err := s.Store.Open(s.Anna).ReadTerms()
	s.Is(err, nil)
	zone := time.FixedZone("", (5*60+45)*60)
	text := s.readInbox()
	for _, after := range []time.Duration{21 * day, 37 * day, 67 * day, 74 * day} {
		if want := terms.Unpaid.Announced.Add(after).In(zone).Format("2006-01-02 15:04") + " +0545"; !strings.Contains(text, want) {
			t.Errorf("no %s in:\n%s", want, text)
		}
	}
}

func TestPaymentUndoesOnlyNonPayment(t *testing.T) {
	for name, c := range map[string]struct {
		before, after func(*shop)
		want          lookup.Status
	}{
		"unpaid":    {want: lookup.Active},
		"suspended": {before: func(s *shop) { s.Is(s.Accounts.SuspendAccount(s.ctx, anna, true), nil) }, want: lookup.Suspended},
		"user":      {before: func(s *shop) { s.Is(dropValue(s.Closures.CloseOwnAccount(s.ctx, s.Anna)), nil) }, want: lookup.Reopenable},
		"operator":  {after: func(s *shop) { s.CloseAccount(anna, false) }, want: lookup.Reopenable},
	} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t)
			if c.before != nil {
				c.before(s)
			}
			if s.SetTerms(anna, provision.TermsChange{Step: "closed"}); c.after != nil {
				c.after(s)
			}
			s.pass(0)
			s.ExpectStep(s.Anna, lookup.StepClosed, 1)
			s.SetTerms(anna, provision.TermsChange{PaidUntil: s.formatDate(365 * day)})
			if got := s.ReadInfo(s.Anna).Status; got != c.want {
				t.Errorf("status %d, want %d", got, c.want)
			}
		})
	}
}

func TestCloseAndReopen(t *testing.T) {
	s := newShop(t)
	a := s.Store.Open(s.Anna)
	inbox, err := a.Mailbox(lookup.Inbox)
	s.Is(errors.Join(err, s.Commit.SetACL(s.ctx, a, inbox.ID, s.Bo, commit.Set, mailstore.AllRights)), nil)
	check := func(open bool) {
		t.Helper()
		rights, _ := a.As(s.Bo).Rights(inbox.ID)
		sends, _ := s.Lookup.MaySendAs(s.ctx, s.Anna, anna)
		got := []bool{rights != 0, sends, dropValue(s.Lookup.Login(s.ctx, anna)) == nil, dropValue(s.Lookup.Route(s.ctx, "anna", "example.org")) == nil}
		if fmt.Sprint(got) != fmt.Sprint([]bool{open, open, open, open}) {
			t.Fatalf("share, sending, login and route: %v", got)
		}
	}
	s.CloseAccount(anna, false)
	check(false)
	s.Incarnation = "restored" // the lost history may have reopened it
	s.pass(8 * day)
	s.pass(6 * day)
	s.Is(s.Closures.ReopenAccount(s.ctx, anna, true), nil)
	s.pass(30 * day)
	check(true)
	s.Is(dropValue(s.Closures.CloseOwnAccount(s.ctx, s.Root)), mailstore.ErrNotPermitted)
	s.CloseAccount(anna, true)
	s.CloseAccount(anna, true)
	s.Is(s.Closures.ReopenAccount(s.ctx, anna, true), mailstore.ErrNoAddress)
}

func TestErasureWaitsForQueuedMail(t *testing.T) {
	s := newShop(t)
	m, err := ingest.Message([]byte("Subject: x\r\n\r\ntext\r\n"))
	s.Is(err, nil)
	_, _, err = s.Commit.Send(s.ctx, commit.NewOp(), &m, &commit.Outgoing{
		Account: s.Anna, Envelope: mailstore.Envelope{From: anna, To: []mailstore.Addressee{{Address: "x@far.example"}}},
	}, nil)
	s.Is(errors.Join(err, dropValue(s.Closures.CloseOwnAccount(s.ctx, s.Anna))), nil)
	s.pass(0)
	s.pass(8 * day)
	s.ExpectStep(s.Anna, lookup.StepClosed, 1)
}

func TestPlanReachesItsAccounts(t *testing.T) {
	s := newShop(t)
	setQuota := func(n uint64) {
		s.Is(dropValue(s.Plans.SetPlan(s.ctx, "basic", func(p *lookup.Plan) { p.Quota, p.Undelete = n, day })), nil)
	}
	check := func(id mailstore.AccountID, want uint64) {
		t.Helper()
		if q, err := s.Store.Open(id).Quota(); err != nil || q.LimitBytes != want {
			t.Fatalf("quota %d, want %d; error %v", q.LimitBytes, want, err)
		}
	}
	setQuota(1000)
	s.SetTerms(anna, provision.TermsChange{Plan: "basic"})
	s.FailOnce(2)
	setQuota(2000)
	check(s.Anna, 1000)
	s.pass(0)
	check(s.Anna, 2000)
	s.SetTerms(bo, provision.TermsChange{Plan: "basic"})
	s.Is(s.Commit.SetQuota(s.ctx, s.Bo, 77, 0), nil)
	setQuota(3000)
	check(s.Anna, 3000)
	check(s.Bo, 77)
	if d, err := s.Store.Open(s.Anna).FindUndeleteTime(); err != nil || d != day {
		t.Errorf("undelete time %v, %v", d, err)
	}
	s.Is(s.Plans.RemovePlan(s.ctx, "basic"), mailstore.ErrNotPermitted)
}

func TestBroadcastIsResumed(t *testing.T) {
	s := newShop(t)
	all := []mailstore.AccountID{s.Root, s.Anna}
	for n := range provision.BroadcastBatch {
		all = append(all, s.Store.AddAccount(fmt.Sprintf("u%d@other.example", n), "secret"))
	}
	s.Is(s.Commit.ChangeAccount(s.ctx, s.Bo, func(c *commit.AccountChange) error {
		c.Terms.Closure = lookup.Closure{By: "operator", Announced: s.Store.Now()} // so that nobody is mailed
		return nil
	}), nil)
	s.Policy.UndoClose = 0
	b := provision.Broadcast{Subject: "Nya priser\r\nBcc: x@y.example", Text: "Från och med i morgon.\n"}
	s.FailOnce(2) // the first batch is stored, but that is not recorded
	_, _, err := s.Broadcasts.SendBroadcast(s.ctx, b)
	s.Is(err, cluster.ErrUnavailable)
	s.pass(provision.AbandonedAfter)
	s.ExpectStep(slices.Max(all), lookup.StepNone, 1)
	if n, notes, err := s.Broadcasts.SendBroadcast(s.ctx, b); err != nil || n != len(all) || notes == nil {
		t.Errorf("the repetition reports %d accounts, %q, %v", n, notes, err)
	}
	for _, id := range all {
		s.ExpectStep(id, lookup.StepNone, 1)
	}
	s.ExpectStep(s.Bo, lookup.StepClosed, 0)
	b.Domain = "Example.org"
	if n, _, err := s.Broadcasts.SendBroadcast(s.ctx, b); err != nil || n != 2 {
		t.Errorf("%d accounts of one domain, %v", n, err)
	}
}

func TestDamagedTermsStopNoBroadcast(t *testing.T) {
	s := newShop(t)
	s.Is(dropValue(s.Plans.SetPlan(s.ctx, "basic", func(*lookup.Plan) {})), nil)
	s.SetTerms(anna, provision.TermsChange{Plan: "basic"})
	s.Is(commit.ChangeAccountRecord(s.ctx, s.Commit, s.Bo, lookup.RecordTerms, func(terms *any) error {
		*terms = "no terms"
		return nil
	}), nil)
	n, _, err := s.Broadcasts.SendBroadcast(s.ctx, provision.Broadcast{Subject: "News", Text: "Text\n", Plan: "basic"})
	if err != nil || n != 1 {
		t.Errorf("the broadcast reached %d accounts: %v", n, err)
	}
}

func TestClosedAccountWithDamagedAddressIsListed(t *testing.T) {
	s := newShop(t)
	s.CloseAccount(anna, false)
	s.Store.AddDamagedAddress(s.Anna, "other@example.org")
	s.Is(dropValue(s.Lookup.AccountByID(s.Anna)), mailstore.ErrDamaged)

	pending, _, err := s.Closures.ListPending(s.ctx)
	if err != nil || len(pending) != 1 || pending[0].Address != s.Anna.String() || !strings.Contains(pending[0].Obstacle, "damaged") {
		t.Errorf("pending %+v, %v", pending, err)
	}
}

func TestDomainListNamesNoClosedReceiver(t *testing.T) {
	s := newShop(t)
	before, err := s.Domains.ListDomains(s.ctx)
	s.Is(err, nil)
	s.Is(s.Commit.AddAddress(s.ctx, s.Anna, "abuse@example.org"), nil)
	s.Is(s.Commit.AddAddress(s.ctx, s.Anna, "*@example.org"), nil)
	s.CloseAccount(anna, false)
	after, err := s.Domains.ListDomains(s.ctx)
	s.Is(err, nil)
	if after[0].Abuse == "" || after[0].Abuse != before[0].Abuse || after[0].CatchAll != "" {
		t.Errorf("the list has %+v, and had %+v", after, before)
	}
}

// A plan can be removed while an account is being added with it.
func TestMissingPlanAllowsNothingNew(t *testing.T) {
	s := newShop(t)
	s.Is(dropValue(s.Plans.SetPlan(s.ctx, "basic", func(p *lookup.Plan) { *p = lookup.Plan{Undelete: day} })), nil)
	s.SetTerms(anna, provision.TermsChange{Plan: "basic"})
	s.Is(s.Commit.ChangePlans(s.ctx, func(all lookup.Plans) error { clear(all); return nil }), nil)
	if got, err := s.Store.Open(s.Anna).ReadAllowance(); err != nil || !reflect.DeepEqual(got.Plan, lookup.Plan{Undelete: day}) {
		t.Errorf("allowance %+v, %v", got, err)
	}
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Anna, "x@example.org", ""), mailstore.ErrLimit)
}

// The operator's whole command runs before each of the token's proposals in turn.
func TestTokenResumeRacesOperatorSuspension(t *testing.T) {
	for at := 1; ; at++ {
		s := newShop(t)
		s.Is(s.Accounts.SuspendAccount(s.ctx, anna, false), nil)
		proposals := 0
		directory := s.Store.Solo(cluster.Directory)
		directory.Before(func(cluster.Proposal) error {
			if proposals++; proposals != at {
				return nil
			}
			directory.Before(nil)
			return s.Accounts.SuspendAccount(s.ctx, anna, true)
		})
		err := s.Accounts.ResumeAccount(s.ctx, anna, false)
		if proposals < at {
			s.Is(err, nil)
			return
		}
		s.Is(dropValue(s.Lookup.Login(s.ctx, anna)), mailstore.ErrSuspended)
		s.Is(s.Accounts.ResumeAccount(s.ctx, anna, false), mailstore.ErrNotPermitted)
	}
}

// readInbox returns all messages in Anna's INBOX.
func (s *shop) readInbox() (all string) {
	s.Helper()
	inbox := export.ListMailbox(s.readFolder(lookup.Inbox).ID)
	s.Is(export.ReadMessages(s.ctx, s.Store.Open(s.Anna), inbox, func(_ *mailstore.Message, b *lookup.Body) error {
		all += s.readBody(b)
		return nil
	}), nil)
	return all
}

// readBody returns a notice without its soft line breaks.
func (s *shop) readBody(b *lookup.Body) string {
	s.Helper()
	raw, err := b.AppendRange(nil, 0, b.Size())
	s.Is(err, nil)
	return strings.ReplaceAll(string(raw), "=\r\n", "")
}
