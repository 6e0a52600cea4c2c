package provision

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

const (
	day  = 24 * time.Hour
	anna = "anna@example.org"
	bo   = "bo@example.org"
)

// shop is a provider with a postmaster and two customers.
type shop struct {
	*testing.T
	*Rules
	ctx            context.Context
	store          *storetest.Stack
	policy         Policy
	incarnation    string
	root, anna, bo mailstore.AccountID
}

type noPeers struct{ cluster.Peers }

func (noPeers) Handle(cluster.Method, cluster.Handler) {}

func newShop(t *testing.T) *shop {
	store, log := storetest.New(t), slog.New(slog.DiscardHandler)
	s := &shop{T: t, ctx: t.Context(), store: store, policy: Policy{
		Aliases: 2, Reservation: 365 * day, UndoClose: 7 * day, Schedule: Schedule{7 * day, 14 * day, 30 * day, 60 * day},
	}}
	s.Rules = New(Config{
		Lookup: store.Lookup, Commit: store.Commit, Log: log, Policy: func() Policy { return s.policy },
		Domains: &domain.Service{Lookup: store.Lookup, Commit: store.Commit},
		Clock:   func() (time.Time, string) { return store.Now(), s.incarnation },
		Clients: session.NewCluster(session.ClusterConfig{Server: noSessions{}, Peers: noPeers{}, Members: func() []cluster.NodeID { return nil }}),
	})
	s.root, s.anna, s.bo = store.AddAccount("postmaster@example.org", "secret"), store.AddAccount(anna, "secret"), store.AddAccount(bo, "secret")
	s.is(s.Commit.SetPostmaster(s.ctx, s.root), nil)
	return s
}

type noSessions struct{}

func (noSessions) Sessions() []session.Info         { return nil }
func (noSessions) Kick(func(session.Info) bool) int { return 0 }

func (s *shop) is(err, want error) {
	s.Helper()
	if !errors.Is(err, want) {
		s.Fatalf("error %v, want %v", err, want)
	}
}

func dropValue[T any](_ T, err error) error { return err }

func (s *shop) setTerms(address string, ch TermsChange) {
	s.Helper()
	s.is(dropValue(s.Terms.SetTerms(s.ctx, address, ch)), nil)
}

func (s *shop) formatDate(fromNow time.Duration) string {
	return s.store.Now().UTC().Add(fromNow).Format(time.DateOnly)
}

// pass moves the clock, and sweeps until nothing more is due.
func (s *shop) pass(d time.Duration) {
	s.Helper()
	s.store.Advance(d)
	s.is(s.Commit.AddDomain(s.ctx, "example.org"), nil) // any entry moves the state's time
	for range 4 {
		s.is(dropValue(s.Sweeper.Sweep(s.ctx)), nil)
	}
}

func (s *shop) readInfo(id mailstore.AccountID) lookup.AccountInfo {
	s.Helper()
	i, err := s.Lookup.AccountByID(id)
	s.is(err, nil)
	return i
}

// expect checks an account's step and the number of messages in its INBOX.
func (s *shop) expect(id mailstore.AccountID, step lookup.Step, messages uint32) {
	s.Helper()
	box, err := s.store.Open(id).Mailbox(lookup.Inbox)
	if got := s.readInfo(id).Step; err != nil || got != step || box.Exists != messages {
		s.Fatalf("step %q with %d messages, want %q with %d; error %v", got, box.Exists, step, messages, err)
	}
}

func (s *shop) close(address string, erase bool) {
	s.Helper()
	if erase {
		s.is(dropValue(s.Closures.EraseAccount(s.ctx, address)), nil)
		return
	}
	s.is(dropValue(s.Closures.CloseAccount(s.ctx, address, true)), nil)
}

// failOnce makes the nth proposal to the directory fail.
func (s *shop) failOnce(n int) {
	s.store.Solo(cluster.Directory).Before(func(cluster.Proposal) error {
		if n--; n == 0 {
			return cluster.ErrUnavailable
		}
		return nil
	})
}

// A date far in the past gives each step its whole time.
func TestStepsOfNonPayment(t *testing.T) {
	s := newShop(t)
	s.setTerms(anna, TermsChange{PaidUntil: "2001-01-01"})
	s.setTerms("postmaster@example.org", TermsChange{PaidUntil: "2001-01-01"})
	s.pass(0)
	for n, wait := range []time.Duration{21 * day, 16 * day, 30 * day} {
		s.pass(wait - time.Hour)
		s.expect(s.anna, lookup.Step(n+1), uint32(n+1))
		s.pass(time.Hour)
		s.expect(s.anna, lookup.Step(n+2), uint32(n+2))
	}
	s.is(dropValue(s.Lookup.Login(s.ctx, anna)), mailstore.ErrSuspended)
	s.pass(7*day - time.Hour)
	s.expect(s.anna, lookup.StepClosed, 4)
	s.pass(time.Hour)
	if got := s.readInfo(s.anna).Status; got != lookup.Closed {
		t.Errorf("status %v after the time to undo", got)
	}
	s.is(dropValue(s.Addresses.AddAddress(s.ctx, bo, anna, true)), mailstore.ErrExists)
	s.expect(s.root, lookup.StepReminder, 2) // its own reminder, and the announcement of the erasure
	s.expect(s.bo, lookup.StepNone, 0)
}

func TestNoStepWithoutNotice(t *testing.T) {
	for name, c := range map[string]struct {
		event    func(*shop)
		step     lookup.Step
		messages uint32
	}{
		"a long outage takes one step": {func(*shop) {}, lookup.StepReadOnly, 2},
		"a restore":                    {func(s *shop) { s.incarnation = "next" }, lookup.StepReminder, 2},
		"another next step":            {func(s *shop) { s.policy.Schedule = Schedule{CloseAfter: day} }, lookup.StepReminder, 2},
		"all steps off":                {func(s *shop) { s.policy.Schedule = Schedule{} }, lookup.StepReminder, 1},
		"closed logins": {func(s *shop) {
			s.is(commit.SetRecord(s.ctx, s.Commit, lookup.RecordLoginsClosed, "restore"), nil)
		}, lookup.StepReminder, 1},
	} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t)
			s.setTerms(anna, TermsChange{PaidUntil: s.formatDate(20 * day)})
			s.pass(13 * day)
			s.expect(s.anna, lookup.StepNone, 0)
			s.pass(day)
			c.event(s)
			s.pass(1000 * day)
			s.expect(s.anna, c.step, c.messages)
		})
	}
}

func TestNoticeIsStoredOnceDespiteQuota(t *testing.T) {
	s := newShop(t)
	s.is(s.Commit.SetQuota(s.ctx, s.anna, 1, 0), nil)
	s.setTerms(anna, TermsChange{PaidUntil: s.formatDate(0)})
	s.is(s.Sweeper.renewHeartbeat(s.ctx), nil)
	s.failOnce(2) // the step is committed and the mail stored, but that is not recorded
	s.is(dropValue(s.Sweeper.Sweep(s.ctx)), cluster.ErrUnavailable)
	s.expect(s.anna, lookup.StepReminder, 1)
	s.pass(0)
	s.expect(s.anna, lookup.StepReminder, 1)
	terms, err := s.Directory.readTerms(s.ctx, s.anna)
	s.is(err, nil)
	s.is(s.Mailboxes.SetTimeZone(s.ctx, s.anna, "Asia/Kathmandu"), nil)
	zone := time.FixedZone("", (5*60+45)*60)
	_, text, err := s.Terms.composeStep(s.store.Open(s.anna), terms)
	s.is(err, nil)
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
		"suspended": {before: func(s *shop) { s.is(s.Accounts.SuspendAccount(s.ctx, anna, true), nil) }, want: lookup.Suspended},
		"user":      {before: func(s *shop) { s.is(dropValue(s.Closures.CloseOwnAccount(s.ctx, s.anna)), nil) }, want: lookup.Reopenable},
		"operator":  {after: func(s *shop) { s.close(anna, false) }, want: lookup.Reopenable},
	} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t)
			if c.before != nil {
				c.before(s)
			}
			if s.setTerms(anna, TermsChange{Step: "closed"}); c.after != nil {
				c.after(s)
			}
			s.pass(0)
			s.expect(s.anna, lookup.StepClosed, 1)
			s.setTerms(anna, TermsChange{PaidUntil: s.formatDate(365 * day)})
			if got := s.readInfo(s.anna).Status; got != c.want {
				t.Errorf("status %d, want %d", got, c.want)
			}
		})
	}
}

func TestCloseAndReopen(t *testing.T) {
	s := newShop(t)
	a := s.store.Open(s.anna)
	inbox, err := a.Mailbox(lookup.Inbox)
	s.is(errors.Join(err, s.Commit.SetACL(s.ctx, a, inbox.ID, s.bo, commit.Set, mailstore.AllRights)), nil)
	check := func(open bool) {
		t.Helper()
		rights, _ := a.As(s.bo).Rights(inbox.ID)
		sends, _ := s.Lookup.MaySendAs(s.ctx, s.anna, anna)
		got := []bool{rights != 0, sends, dropValue(s.Lookup.Login(s.ctx, anna)) == nil, dropValue(s.Lookup.Route(s.ctx, "anna", "example.org")) == nil}
		if fmt.Sprint(got) != fmt.Sprint([]bool{open, open, open, open}) {
			t.Fatalf("share, sending, login and route: %v", got)
		}
	}
	s.close(anna, false)
	check(false)
	s.incarnation = "restored" // the lost history may have reopened it
	s.pass(8 * day)
	s.pass(6 * day)
	s.is(s.Closures.ReopenAccount(s.ctx, anna, true), nil)
	s.pass(30 * day)
	check(true)
	s.is(dropValue(s.Closures.CloseOwnAccount(s.ctx, s.root)), mailstore.ErrNotPermitted)
	s.close(anna, true)
	s.close(anna, true)
	s.is(s.Closures.ReopenAccount(s.ctx, anna, true), mailstore.ErrNoAddress)
}

func TestErasureWaitsForQueuedMail(t *testing.T) {
	s := newShop(t)
	m, err := s.Notifier.composeNotice("example.org", "<x@far.example>", "last", "words")
	s.is(err, nil)
	_, _, err = s.Commit.Send(s.ctx, commit.NewOp(), &m, &commit.Outgoing{
		Account: s.anna, Envelope: mailstore.Envelope{From: anna, To: []mailstore.Addressee{{Address: "x@far.example"}}},
	}, nil)
	s.is(errors.Join(err, dropValue(s.Closures.CloseOwnAccount(s.ctx, s.anna))), nil)
	s.pass(0)
	s.pass(8 * day)
	s.expect(s.anna, lookup.StepClosed, 1)
}

func TestPlanReachesItsAccounts(t *testing.T) {
	s := newShop(t)
	setQuota := func(n uint64) {
		s.is(dropValue(s.Plans.SetPlan(s.ctx, "basic", func(p *lookup.Plan) { p.Quota, p.Undelete = n, day })), nil)
	}
	check := func(id mailstore.AccountID, want uint64) {
		t.Helper()
		if q, err := s.store.Open(id).Quota(); err != nil || q.LimitBytes != want {
			t.Fatalf("quota %d, want %d; error %v", q.LimitBytes, want, err)
		}
	}
	setQuota(1000)
	s.setTerms(anna, TermsChange{Plan: "basic"})
	s.setTerms(bo, TermsChange{Plan: "basic"})
	s.is(s.Commit.SetQuota(s.ctx, s.bo, 77, 0), nil)
	s.failOnce(2)
	setQuota(2000)
	check(s.anna, 1000)
	s.pass(0)
	check(s.anna, 2000)
	check(s.bo, 77)
	if d, err := s.store.Open(s.anna).FindUndeleteTime(); err != nil || d != day {
		t.Errorf("undelete time %v, %v", d, err)
	}
	s.is(s.Plans.RemovePlan(s.ctx, "basic"), mailstore.ErrNotPermitted)
}

func TestBroadcastIsResumed(t *testing.T) {
	s := newShop(t)
	all := []mailstore.AccountID{s.root, s.anna}
	for n := range broadcastBatch {
		all = append(all, s.store.AddAccount(fmt.Sprintf("u%d@other.example", n), "secret"))
	}
	s.is(s.Commit.ChangeAccount(s.ctx, s.bo, func(c *commit.AccountChange) error {
		c.Terms.Closure = lookup.Closure{By: byOperator, Announced: s.store.Now()} // so that nobody is mailed
		return nil
	}), nil)
	s.policy.UndoClose = 0
	b := Broadcast{Subject: "Nya priser\r\nBcc: x@y.example", Text: "Från och med i morgon.\n"}
	s.failOnce(2) // the first batch is stored, but that is not recorded
	_, _, err := s.Broadcasts.SendBroadcast(s.ctx, b)
	s.is(err, cluster.ErrUnavailable)
	s.pass(abandonedAfter)
	s.expect(slices.Max(all), lookup.StepNone, 1)
	if n, notes, err := s.Broadcasts.SendBroadcast(s.ctx, b); err != nil || n != len(all) || notes == nil {
		t.Errorf("the repetition reports %d accounts, %q, %v", n, notes, err)
	}
	for _, id := range all {
		s.expect(id, lookup.StepNone, 1)
	}
	s.expect(s.bo, lookup.StepClosed, 0)
	b.Domain = "Example.org"
	if n, _, err := s.Broadcasts.SendBroadcast(s.ctx, b); err != nil || n != 2 {
		t.Errorf("%d accounts of one domain, %v", n, err)
	}
}

func TestRecordFormats(t *testing.T) {
	at := time.Date(2027, 1, 31, 0, 0, 0, 0, time.UTC)
	got, err := json.Marshal([]any{
		lookup.Terms{
			Plan: "p", Copied: lookup.Copied{Quota: 1, Undelete: 2}, Customer: "c", PaidUntil: at,
			Unpaid:  lookup.Unpaid{Step: lookup.StepDeferred, Notice: "n", Announced: at, Next: lookup.StepClosed, NextAt: at, Erasure: at, Incarnation: "i"},
			Closure: lookup.Closure{By: byUser, Notice: "n", Announced: at, Erasure: at, Promised: at, Incarnation: "i", AfterSuspension: true, PaidSince: true, InPerson: true},
			SignUp:  signUpPassword, Inviter: "t", SuspendedByToken: true, FormerUndelete: lookup.FormerUndelete{Keep: 3, Until: at},
		},
		lookup.Plan{Quota: 1, Aliases: 2, Recipients: 3, NewRecipients: 4, Undelete: 5, Forwarding: true, Redirects: true},
		lookup.Alias{Note: "n", Off: true, Claimed: true},
		broadcast{Broadcast{"s", "t", "p", "d"}, "id", at, at, []mailstore.AccountID{1}, 2},
		heartbeat{At: at, Outages: 1},
		lookup.Terms{
			Preservation: lookup.Preservation{Since: at, Until: at, Reason: "r"},
			Withholding:  lookup.Withholding{Since: at, Until: at},
			Closure:      lookup.Closure{Concealed: true},
		},
	})
	want := strings.ReplaceAll(`[{"plan":"p","copied":{"quota":1,"undelete":2},"customer":"c","paid_until":@,`+
		`"unpaid":{"step":3,"notice":"n","announced":@,"next":4,"next_at":@,"erasure":@,"incarnation":"i"},`+
		`"closure":{"by":"user","notice":"n","announced":@,"erasure":@,"promised":@,"incarnation":"i","after_suspension":true,"paid_since":true,"in_person":true},`+
		`"sign_up":"password","inviter":"t","suspended_by_token":true,"former_undelete":{"keep":3,"until":@}},`+
		`{"quota":1,"aliases":2,"recipients":3,"new_recipients":4,"undelete":5,"forwarding":true,"redirects":true},{"note":"n","off":true,"claimed":true},`+
		`{"subject":"s","text":"t","plan":"p","domain":"d","id":"id","began":@,"updated":@,"batch":[1],"count":2},{"at":@,"outages":1},`+
		`{"preservation":{"since":@,"until":@,"reason":"r"},"withholding":{"since":@,"until":@},"closure":{"concealed":true}}]`, "@", `"2027-01-31T00:00:00Z"`)
	if err != nil || string(got) != want {
		t.Errorf("got %s, %v", got, err)
	}
}

// A plan can be removed while an account is being added with it.
func TestMissingPlanAllowsNothingNew(t *testing.T) {
	s := newShop(t)
	s.is(dropValue(s.Plans.SetPlan(s.ctx, "basic", func(p *lookup.Plan) { *p = lookup.Plan{Undelete: day} })), nil)
	s.setTerms(anna, TermsChange{Plan: "basic"})
	s.is(s.Commit.ChangePlans(s.ctx, func(all lookup.Plans) error { clear(all); return nil }), nil)
	if got, err := s.store.Open(s.anna).ReadAllowance(); err != nil || !reflect.DeepEqual(got.Plan, lookup.Plan{Undelete: day}) {
		t.Errorf("allowance %+v, %v", got, err)
	}
	s.is(s.Addresses.ClaimAlias(s.ctx, s.anna, "x@example.org", ""), mailstore.ErrLimit)
}

// The operator's whole command runs before each of the token's proposals in turn.
func TestTokenResumeRacesOperatorSuspension(t *testing.T) {
	for at := 1; ; at++ {
		s := newShop(t)
		s.is(s.Accounts.SuspendAccount(s.ctx, anna, false), nil)
		proposals := 0
		directory := s.store.Solo(cluster.Directory)
		directory.Before(func(cluster.Proposal) error {
			if proposals++; proposals != at {
				return nil
			}
			directory.Before(nil)
			return s.Accounts.SuspendAccount(s.ctx, anna, true)
		})
		err := s.Accounts.ResumeAccount(s.ctx, anna, false)
		if proposals < at {
			s.is(err, nil)
			return
		}
		s.is(dropValue(s.Lookup.Login(s.ctx, anna)), mailstore.ErrSuspended)
		s.is(s.Accounts.ResumeAccount(s.ctx, anna, false), mailstore.ErrNotPermitted)
	}
}
