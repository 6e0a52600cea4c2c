package smtp

import (
	"errors"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/frontend/sieve/delivery"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

func (p *provider) setTerms(a *lookup.Account, step lookup.Step, plan lookup.Plan) {
	testkit.NoError(p, p.s.Commit.ChangePlans(p.Context(), func(all lookup.Plans) error { all["p"] = plan; return nil }))
	testkit.NoError(p, p.s.Commit.ChangeAccount(p.Context(), a.ID(), func(c *commit.AccountChange) error {
		c.Terms.Plan, c.Terms.Unpaid.Step = "p", step
		return nil
	}))
}

// Mail that may not leave is kept, also if the script would discard it.
func TestForbiddenForwardKeepsTheMessage(t *testing.T) {
	for name, c := range map[string]struct {
		step    lookup.Step
		plan    lookup.Plan
		forward bool
		script  string
	}{
		"forward":   {plan: lookup.Plan{Redirects: true}, forward: true, script: `discard;`},
		"redirect":  {plan: lookup.Plan{Forwarding: true}, script: `redirect "bo@other.example"; discard;`},
		"notify":    {script: `require "enotify"; notify "mailto:bo@other.example";`},
		"read-only": {lookup.StepReadOnly, lookup.Plan{Forwarding: true, Redirects: true}, true, `require "vacation"; vacation "away"; redirect "b@other.example";`},
	} {
		t.Run(name, func(t *testing.T) {
			p, ctx := newProvider(t), t.Context()
			p.sieve = delivery.New(delivery.Config{Lookup: p.s.Lookup})
			if c.forward {
				testkit.NoError(t, p.s.Commit.SetForward(ctx, "bo@here.example", []string{"bo@other.example"}))
			}
			testkit.NoError(t, errors.Join(p.s.Commit.PutScript(ctx, p.bo, "s", []byte(c.script)), p.s.Commit.ActivateScript(ctx, p.bo, "s")))
			p.setTerms(p.bo, c.step, c.plan)
			p.connect(MX).talk(dialogue("<a@x.example>", "<bo@here.example>", `From: a@x.example\nTo: bo@here.example`, "250"))
			p.inbox(p.bo, 1)
			p.queue(0)
		})
	}
}

func TestDeferredOnEveryPath(t *testing.T) {
	p := newProvider(t)
	testkit.NoError(t, p.s.Commit.AddAddress(t.Context(), p.bo.ID(), "*@here.example"))
	p.setTerms(p.bo, lookup.StepDeferred, lookup.Plan{})
	var cfg Config
	p.change = func(c *Config) { cfg = *c }
	for _, role := range []Role{MX, Submission, LMTP} {
		c := p.connect(role)
		c.talk("C: MAIL FROM:<anna@here.example>\nS: 250")
		for _, local := range []string{"bo", "bo+tag", "caught"} {
			c.talk("C: RCPT TO:<" + local + "@here.example>\nS: 450 4.2.1")
		}
	}
	server, _ := start(p, nil, LMTP, func(c *Config) { *c = cfg })
	if r := server.Inject(commit.NewOp(), "", "bo@here.example", []byte("Subject: x\r\n\r\n")); r.Code != "4.2.1" || r.Status == smtpclient.Failed {
		t.Errorf("a redirect gets %+v", r)
	}
}

func TestPlanAndStepLimitSending(t *testing.T) {
	p := newProvider(t)
	p.setTerms(p.anna, lookup.StepReminder, lookup.Plan{Recipients: 1})
	c := p.connect(Submission)
	for range 2 {
		c.talk(dialogue("<anna@here.example>", "<x@far.example>", "From: anna@here.example", "250"))
	}
	if entries, _ := p.queue(2); entries[0].Hold+entries[1].Hold != mailstore.HoldLimit {
		t.Errorf("holds %q and %q", entries[0].Hold, entries[1].Hold)
	}
	c.talk("C: MAIL FROM:<anna@here.example>\nS: 250\nC: RCPT TO:<bo@here.example>\nS: 250")
	p.setTerms(p.anna, lookup.StepReadOnly, lookup.Plan{})
	c.talk("C: DATA\nS: 354\nC: " + `From: anna@here.example\n\ntext\n.` + "\nS: 550 5.7.13")
	c.talk("C: MAIL FROM:<>\nS: 550 5.7.13")
	p.inbox(p.bo, 0)
}

// Mail for a closed account is refused with that reason, and deferred while erasure is paused,
// because no automatic step may destroy mail then (H25).
func TestClosedAccount(t *testing.T) {
	p := newProvider(t)
	testkit.NoError(t, p.s.Commit.AddAddress(t.Context(), p.bo.ID(), "*@here.example"))
	p.setTerms(p.bo, lookup.StepClosed, lookup.Plan{})
	for pause, reply := range map[string]string{"": "550 5.2.1 this mailbox is closed", lookup.PausedByOperator: "450 4.2.1"} {
		testkit.NoError(t, commit.SetRecord(t.Context(), p.s.Commit, lookup.RecordErasurePaused, pause))
		c := p.connect(MX)
		c.talk("C: MAIL FROM:<a@x.example>\nS: 250")
		for _, local := range []string{"bo", "bo+tag", "caught"} {
			c.talk("C: RCPT TO:<" + local + "@here.example>\nS: " + reply)
		}
	}
}

// Mail for a preserved account whose erasure was due gets the reply of an erased one, so that its
// user does not notice the preservation (H32).
func TestConcealedAccountIsUnknown(t *testing.T) {
	p := newProvider(t)
	testkit.NoError(t, p.s.Commit.AddAddress(t.Context(), p.bo.ID(), "*@here.example"))
	p.setGroup("team@here.example", p.bo)
	testkit.NoError(t, p.s.Commit.ChangeAccount(t.Context(), p.bo.ID(), func(c *commit.AccountChange) error {
		c.Terms.Closure = lookup.Closure{By: "user", Concealed: true}
		return nil
	}))
	for _, pause := range []string{"", lookup.PausedByOperator} {
		testkit.NoError(t, commit.SetRecord(t.Context(), p.s.Commit, lookup.RecordErasurePaused, pause))
		c := p.connect(MX)
		c.talk("C: MAIL FROM:<a@x.example>\nS: 250")
		for _, local := range []string{"bo", "bo+tag", "caught", "team"} {
			c.talk("C: RCPT TO:<" + local + "@here.example>\nS: 550 5.1.1")
		}
	}
}

// The mail of a customer who has paid does not bounce while the payment waits for the operator.
func TestPendingAccount(t *testing.T) {
	p := newProvider(t)
	for closure, reply := range map[lookup.Closure]string{{}: "550 5.2.1", {PaidSince: true}: "450 4.2.1", {Lost: true}: "450 4.2.1"} {
		closure.By = lookup.ClosedBySignUp
		testkit.NoError(t, p.s.Commit.ChangeTerms(t.Context(), p.bo.ID(), func(terms *lookup.Terms) error {
			terms.Closure = closure
			return nil
		}))
		p.connect(MX).talk("C: MAIL FROM:<a@x.example>\nS: 250\nC: RCPT TO:<bo+tag@here.example>\nS: " + reply)
	}
}
