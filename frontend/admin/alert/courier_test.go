package alert

import (
	"slices"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// contactFixture is a cluster with the postmaster anna@example.org and the contact bo@example.org.
type contactFixture struct {
	*testing.T
	stack   *storetest.Stack
	courier *Courier
	bo      *lookup.Account
}

func newContactFixture(t *testing.T) *contactFixture {
	s := storetest.New(t)
	courier := &Courier{
		Lookup:  s.Lookup,
		Commit:  s.Commit,
		Domains: &domain.Service{},
		Keys:    sign.NewKeys(s.Lookup),
		Queue:   queue.New(queue.Config{}),
		Host:    "node1.example.org",
	}
	f := &contactFixture{T: t, stack: s, courier: courier}
	testkit.NoError(t, s.Commit.SetPostmaster(t.Context(), s.AddAccount("anna@example.org", "secret")))
	f.bo = s.Account("bo@example.org", "secret")
	return f
}

func (f *contactFixture) setStep(step lookup.Step) {
	testkit.NoError(f, f.stack.Commit.ChangeAccount(f.Context(), f.bo.ID(), func(c *commit.AccountChange) error {
		c.Terms.Unpaid.Step = step
		return nil
	}))
}

func TestContactIsFoundWithoutMajority(t *testing.T) {
	f := newContactFixture(t)
	if len(f.courier.ListContactNotes(t.Context(), "bo@example.org")) != 1 {
		t.Error("a contact without forwarding gets no note")
	}
	testkit.NoError(t, f.stack.Commit.SetForward(t.Context(), "bo@example.org", []string{"bo@far.example"}))
	testkit.NoError(t, f.stack.Commit.SetForward(t.Context(), "anna@example.org", []string{"anna@far.example"}))
	f.stack.Unavailable(true)
	defer f.stack.Unavailable(false)
	for address, want := range map[string]string{
		"op@far.example":         "op@far.example",
		"bo@example.org":         "bo@far.example",
		"Bo+alerts@example.org":  "bo@far.example",
		"postmaster@example.org": "anna@far.example",
		"gone@example.org":       "anna@far.example",
	} {
		c, err := f.courier.findContact(t.Context(), address)
		if err != nil || !slices.Equal(c.outside, []string{want}) {
			t.Errorf("%s: got %q, %v; want %s", address, c.outside, err, want)
		}
		notes := f.courier.ListContactNotes(t.Context(), address)
		if len(notes) > 0 {
			t.Errorf("%s: %q", address, notes)
		}
	}
}

func TestRestrictedContactGetsAlerts(t *testing.T) {
	for name, c := range map[string]struct {
		restrict func(*contactFixture)
		stored   uint32
		queued   string
	}{
		"unrestricted": {func(*contactFixture) {}, 0, "bo@example.org"},
		"full":         {func(f *contactFixture) { testkit.NoError(t, f.stack.Commit.SetQuota(f.Context(), f.bo.ID(), 1, 0)) }, 1, "bo@far.example"},
		"read-only":    {func(f *contactFixture) { f.setStep(lookup.StepReadOnly) }, 1, "bo@far.example"},
		"deferred":     {func(f *contactFixture) { f.setStep(lookup.StepDeferred) }, 1, "bo@far.example"},
		"closed":       {func(f *contactFixture) { f.setStep(lookup.StepClosed) }, 0, "postmaster@example.org"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newContactFixture(t)
			testkit.NoError(t, f.stack.Commit.SetForward(t.Context(), "bo@example.org", []string{"bo@far.example"}))
			c.restrict(f)
			testkit.NoError(t, f.courier.QueueMail(t.Context(), "bo@example.org", &Mail{}))
			var queued []string
			testkit.NoError(t, f.stack.Lookup.Queue(t.Context(), lookup.QueueFilter{}, func(e *lookup.Entry) error {
				queued = append(queued, e.To[0].Address)
				return nil
			}))
			inbox, err := f.bo.Mailbox(lookup.Inbox)
			testkit.NoError(t, err)
			if inbox.Exists != c.stored || !slices.Equal(queued, []string{c.queued}) {
				t.Errorf("%d stored and queued for %q; want %d and %s", inbox.Exists, queued, c.stored, c.queued)
			}
		})
	}
}

func TestGroupAsContact(t *testing.T) {
	const address = "ops@example.org"
	f := newContactFixture(t)
	testkit.NoError(t, f.stack.Commit.SetForward(t.Context(), "bo@example.org", []string{"bo@far.example"}))
	testkit.NoError(t, f.stack.Commit.ChangeGroup(t.Context(), address, func(g *lookup.GroupAddress) error {
		g.Address = address
		g.Members = append(g.Members, f.bo.ID())
		return nil
	}))
	c, err := f.courier.findContact(t.Context(), address)
	if err != nil || c.address != address || !slices.Equal(c.outside, []string{"bo@far.example"}) {
		t.Errorf("got %+v, %v", c, err)
	}
}

// Only the queue reaches a local target, so it gets no alert without a majority.
func TestContactForwardsWithinCluster(t *testing.T) {
	f := newContactFixture(t)
	testkit.NoError(t, f.stack.Commit.SetForward(t.Context(), "bo@example.org", []string{"anna@example.org"}))
	if len(f.courier.ListContactNotes(t.Context(), "bo@example.org")) != 1 {
		t.Error("a contact with only local targets gets no note")
	}
	f.setStep(lookup.StepDeferred)
	testkit.NoError(t, f.courier.QueueMail(t.Context(), "bo@example.org", &Mail{}))
	var queued []string
	testkit.NoError(t, f.stack.Lookup.Queue(t.Context(), lookup.QueueFilter{}, func(e *lookup.Entry) error {
		queued = append(queued, e.To[0].Address)
		return nil
	}))
	if !slices.Equal(queued, []string{"anna@example.org"}) {
		t.Errorf("the alert for an unpaid contact is queued for %q, want its target", queued)
	}
}
