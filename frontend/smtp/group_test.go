package smtp

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// newGroupProvider returns a provider where anna and bo share team@ and postmaster@.
func newGroupProvider(t *testing.T) *provider {
	p := newProvider(t)
	p.setGroup("team@here.example", p.anna, p.bo)
	p.setGroup("postmaster@here.example", p.anna, p.bo)
	return p
}

func (p *provider) setGroup(address string, members ...*lookup.Account) {
	testkit.NoError(p, p.s.Commit.ChangeGroup(p.Context(), address, func(g *lookup.GroupAddress) error {
		*g = lookup.GroupAddress{Address: address}
		for _, a := range members {
			g.Members = append(g.Members, a.ID())
		}
		return nil
	}))
}

func (p *provider) sendToTeam(role Role) {
	p.Helper()
	p.connect(role).talk(dialogue("<x@far.example>", "<team@here.example>", `From: x@far.example\nTo: team@here.example`, "250"))
}

// bodyCounter counts the calls of Deliver, each of which seals one body.
type bodyCounter struct {
	Deliverer
	bodies atomic.Int32
}

func (c *bodyCounter) Deliver(ctx context.Context, op cluster.OpID, m *commit.Message, to []commit.Recipient) []error {
	c.bodies.Add(1)
	return c.Deliverer.Deliver(ctx, op, m, to)
}

func TestMembersShareOneMessage(t *testing.T) {
	for _, role := range []Role{MX, Submission, LMTP} {
		p := newGroupProvider(t)
		if p.anna.Group() == p.bo.Group() {
			t.Fatal("the members must be in different mail groups")
		}
		counter := &bodyCounter{Deliverer: p.s.Commit}
		p.change = func(c *Config) {
			c.MaxRecipients = 4
			c.Deliverer = counter
		}
		c := p.connect(role)
		c.talk(dialogue("<anna@here.example>", joinRecipients("Team+x", "bo", "abuse", "team"), "From: anna@here.example", "250"))
		if role == LMTP {
			c.want("250", "250", "250")
		}
		c.talk("C: QUIT\nS: 221")
		p.inbox(p.anna, 1)
		p.inbox(p.bo, 1)
		if text := p.readFirst(p.anna); counter.bodies.Load() != 1 || strings.Contains(text, "bo@") {
			t.Errorf("%v: %d bodies, and anna has %q", role, counter.bodies.Load(), text)
		}
	}
}

// The sender does not repeat a message that one member has taken, so the others get it now or never.
func TestRestrictedMemberGetsWhatAnotherTakes(t *testing.T) {
	for name, c := range map[string]struct {
		disable func(*provider, *lookup.Account)
		ofFour  uint32
		ifAll   string
	}{
		"full": {func(p *provider, a *lookup.Account) {
			testkit.NoError(t, p.s.Commit.SetQuota(p.Context(), a.ID(), 0, 1))
		}, 2, "452 4.2.2"},
		"deferred": {func(p *provider, a *lookup.Account) { p.setTerms(a, lookup.StepDeferred, lookup.Plan{}) }, 4, "450 4.2.1"},
		"closed":   {func(p *provider, a *lookup.Account) { p.setTerms(a, lookup.StepClosed, lookup.Plan{}) }, 1, "550 5.1.1"},
	} {
		t.Run(name, func(t *testing.T) {
			p := newGroupProvider(t)
			testkit.NoError(t, p.s.Commit.SetQuota(p.Context(), p.anna.ID(), 0, 10))
			testkit.NoError(t, p.s.Commit.SetQuota(p.Context(), p.bo.ID(), 0, 10))
			testkit.NoError(t, p.s.Commit.AddAddress(t.Context(), p.s.AddAccount("cia@here.example", "secret"), "*@here.example"))
			p.sendToTeam(MX)
			c.disable(p, p.anna)
			for range 3 {
				p.sendToTeam(MX)
			}
			p.inbox(p.anna, c.ofFour)
			p.inbox(p.bo, 4)
			p.setTerms(p.bo, lookup.StepClosed, lookup.Plan{})
			p.expectAtRcpt("team@here.example", c.ifAll)
		})
	}
}

func TestMembersScriptConcernsOnlyThatMember(t *testing.T) {
	for _, role := range []Role{MX, LMTP} {
		p := newGroupProvider(t)
		p.filter(`require "reject"; reject "no";`)
		p.sendToTeam(role)
		p.inbox(p.anna, 0)
		p.wantJunk(1)
		p.inbox(p.bo, 1)
	}
}

func TestMemberForwardsButDoesNotReply(t *testing.T) {
	p := newGroupProvider(t)
	p.filter(`vacation "away";`)
	testkit.NoError(t, p.s.Commit.SetForward(t.Context(), "bo@here.example", []string{"bo@far.example"}))
	p.sendToTeam(MX)
	if entries, _ := p.queue(1); entries[0].To[0].Address != "bo@far.example" {
		t.Errorf("queued for %v", entries[0].To)
	}
}

// fullDisk has no space for one account.
type fullDisk struct {
	Deliverer
	account mailstore.AccountID
}

func (d fullDisk) CheckReserve(_ context.Context, _ cluster.GroupID, id mailstore.AccountID) error {
	if id == d.account {
		return cluster.ErrNoSpace
	}
	return nil
}

// The client retries the deferred group, so bo must not get the message by his own address meanwhile.
func TestDeferredGroupCausesNoDuplicate(t *testing.T) {
	p := newGroupProvider(t)
	p.change = func(c *Config) { c.Deliverer = fullDisk{c.Deliverer, p.anna.ID()} }
	const to = "<team@here.example>\nS: 452\nC: RCPT TO:<bo@here.example>"
	p.connect(MX).talk(dialogue("<x@far.example>", to, "From: x@far.example", "451"))
	p.inbox(p.bo, 0)
}

func TestQueuedMessageReachesMembersOnce(t *testing.T) {
	h := newHousehold(t)
	h.setGroup("postmaster@here.example", h.anna, h.bo)
	for _, to := range []string{"team@here.example", "postmaster@here.example", "bo@here.example"} {
		h.sendCopy("", to, "Subject: x\r\n\r\n")
	}
	h.wantInboxes("1110")
}

func TestFrozenMemberReachesOnlyThePostmasters(t *testing.T) {
	p := newGroupProvider(t)
	testkit.NoError(t, p.s.Commit.SetPostmaster(t.Context(), p.bo.ID()))
	testkit.NoError(t, p.s.Commit.SetSending(t.Context(), p.anna.ID(), nil, new(true)))
	c := p.connect(Submission)
	c.talk(dialogue("<anna@here.example>", "<team@here.example>", "From: anna@here.example", "250 2.0.0 queued"))
	c.talk(dialogue("<anna@here.example>", "<postmaster@here.example>", "From: anna@here.example", "250 2.0.0 stored"))
	if entries, _ := p.queue(1); len(entries[0].To) != 1 {
		t.Errorf("held for %v", entries[0].To)
	}
	p.inbox(p.anna, 1)
	p.inbox(p.bo, 1)
}

func TestExpansionIsBounded(t *testing.T) {
	p := newProvider(t)
	var members []*lookup.Account
	for i := range 10 {
		members = append(members, p.s.Account(fmt.Sprintf("u%d@here.example", i), "secret"))
	}
	p.setGroup("team@here.example", members...)
	const rcpt = "\nC: RCPT TO:<team@here.example>\nS: "
	p.connect(LMTP).talk("C: MAIL FROM:<>\nS: 250" + strings.Repeat(rcpt+"250", maxExpanded/9) + rcpt + "452 4.5.3")
}
