package smtp

import (
	"errors"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/dns/dnstest"
	"altmail.se/altmail/frontend/mailauth"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/frontend/queue/domaintable"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/frontend/smtp/junk"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// splitDomain is here.example on two servers. Only the old one has olle and pia.
type splitDomain struct {
	*provider
	old       *provider
	olle, pia *lookup.Account
	relays    *queue.Relays
	routes    *queue.RouteTable
}

func newSplitDomain(t *testing.T) *splitDomain {
	d := &splitDomain{provider: newProvider(t), old: newProvider(t)}
	d.routes = queue.NewRouteTable(domaintable.Store{Lookup: d.s.Lookup, Commit: d.s.Commit, Ring: d.s.Ring})
	d.olle = d.old.s.Account("olle@here.example", "secret")
	d.pia = d.old.s.Account("pia@here.example", "secret")
	d.old.change = func(c *Config) { c.MaxRecipients = 2 }
	d.routeTo(d.old.connect(MX))
	resolver, err := dns.New(dnstest.Start(t, `_dmarc.bank.example. TXT "v=DMARC1; p=quarantine"`).Addr)
	testkit.NoError(t, err)
	client, err := smtpclient.New(smtpclient.Config{Hostname: "new.example", Resolver: resolver})
	testkit.NoError(t, err)
	t.Cleanup(client.Close)
	d.relays = &queue.Relays{Runner: queue.New(queue.Config{Routes: d.routes, Client: client})}
	d.judge = junk.New(junk.Config{Lookup: d.s.Lookup, Builtin: true})
	d.change = func(c *Config) {
		c.Hostname = "new.example"
		c.Outbound.Relays = d.relays
		c.Policy = mailauth.New(mailauth.Config{DNS: resolver, Timeout: time.Minute})
	}
	d.locate(lookup.Partly)
	return d
}

// routeTo makes the server of a client the domain's relay.
func (d *splitDomain) routeTo(c *client) {
	route := queue.Route{Destination: "here.example", Relay: c.nc.RemoteAddr().String(), RelayTLS: "none"}
	testkit.NoError(d, d.routes.Set(d.Context(), route))
}

func (p *provider) locate(location lookup.Location) {
	testkit.NoError(p, p.s.Commit.ChangeDomainSettings(p.Context(), "here.example", func(s *lookup.DomainSettings) error {
		s.Location = location
		return nil
	}))
}

// joinRecipients returns the argument of dialogue for several names at here.example.
func joinRecipients(names ...string) string {
	return "<" + strings.Join(names, "@here.example>\nS: 250\nC: RCPT TO:<") + "@here.example>"
}

// expectAtRcpt requires the reply that a stranger gets for a recipient.
func (p *provider) expectAtRcpt(to, reply string) {
	p.Helper()
	p.connect(MX).talk("C: MAIL FROM:<x@far.example>\nS: 250\nC: RCPT TO:<" + to + ">\nS: " + reply)
}

// readFirst returns the first message in an account's INBOX.
func (p *provider) readFirst(a *lookup.Account) string {
	v := a.Read()
	defer v.Close()
	box, err := v.MailboxByName(lookup.Inbox)
	testkit.NoError(p, err)
	var raw []byte
	testkit.NoError(p, v.Messages(box.ID, mailstore.UIDSet{{First: 1, Last: 1}}, func(m *mailstore.Message) error {
		content, err := v.Content(m.Content)
		testkit.NoError(p, err)
		body, err := v.OpenBody(p.Context(), content)
		testkit.NoError(p, err)
		raw, err = body.AppendRange(nil, 0, body.Size())
		return errors.Join(err, body.Close())
	}))
	return string(raw)
}

func TestIncomingMailIsSplit(t *testing.T) {
	d := newSplitDomain(t)
	testkit.NoError(t, d.s.Commit.AddAddress(t.Context(), d.bo.ID(), "*@here.example"))
	d.connect(MX).talk(dialogue("<x@far.example>", joinRecipients("olle", "anna+x", "pia"), "From: x@far.example", "250"))
	d.expectAtRcpt("nobody@here.example", "550 5.1.1")
	d.inbox(d.anna, 1)
	d.inbox(d.olle, 1)
	d.inbox(d.pia, 1)
	d.inbox(d.bo, 0)
	d.inbox(d.old.anna, 0)
	d.queue(0)
}

// A concealed account must be treated like an erased one.
func TestMailOfClosedAccountIsRelayed(t *testing.T) {
	d := newSplitDomain(t)
	for _, isConcealed := range []bool{false, true} {
		testkit.NoError(t, d.s.Commit.ChangeAccount(t.Context(), d.bo.ID(), func(c *commit.AccountChange) error {
			c.Terms.Closure = lookup.Closure{By: "operator", Concealed: isConcealed}
			return nil
		}))
		d.connect(MX).talk(dialogue("<x@far.example>", "<bo@here.example>", "From: x@far.example", "250"))
	}
	d.inbox(d.old.bo, 2)
}

func TestRelayIsNotOpen(t *testing.T) {
	d := newSplitDomain(t)
	testkit.NoError(t, d.old.s.Commit.AddAddress(t.Context(), d.olle.ID(), "*@here.example"))
	for _, to := range []string{"x@far.example", "x%far.example@here.example", "far.example!x@here.example", `"x@far.example"@here.example`} {
		d.expectAtRcpt(to, "550 5.7.1")
	}
	d.locate(lookup.Here)
	d.expectAtRcpt("olle@here.example", "550 5.1.1")
}

func TestAddressThatMayExistElsewhereIsDeferred(t *testing.T) {
	d := newSplitDomain(t)
	d.setTerms(d.bo, lookup.StepClosed, lookup.Plan{})
	for _, location := range []lookup.Location{lookup.Elsewhere, lookup.Partly} {
		d.locate(location)
		d.expectAtRcpt("anna@here.example", "250")
		d.expectAtRcpt("olle@here.example", "450 4.4.4")
		d.expectAtRcpt("bo@here.example", "450 4.4.4")
		d.expectAtRcpt("x@far.example", "550 5.7.1")
		if location == lookup.Elsewhere {
			testkit.NoError(t, d.routes.Remove(t.Context(), "here.example"))
		}
	}

	// The queue ends here if the MX records name this cluster.
	var config Config
	d.change = func(c *Config) { config = *c }
	d.connect(LMTP)
	server, _ := start(t, nil, LMTP, func(c *Config) { *c = config })
	r := server.Inject(commit.NewOp(), "", "olle@here.example", []byte("Subject: x\r\n\r\n"))
	if r.Code != "4.4.4" {
		t.Errorf("queued mail: %+v", r)
	}
}

func TestPostmasterOfSplitDomain(t *testing.T) {
	d := newSplitDomain(t)
	send := func() {
		for _, name := range []string{"Postmaster", "abuse+x"} {
			d.connect(MX).talk(dialogue("<x@far.example>", joinRecipients(name), "From: x@far.example", "250"))
		}
	}
	testkit.NoError(t, d.old.s.Commit.SetPostmaster(t.Context(), d.olle.ID()))
	send()
	testkit.NoError(t, d.s.Commit.SetPostmaster(t.Context(), d.bo.ID()))
	send()
	d.inbox(d.olle, 2)
	d.inbox(d.bo, 2)
}

// The old server accepts each recipient alone, but not three at once.
func TestRelayTakesAllOrNone(t *testing.T) {
	d := newSplitDomain(t)
	d.connect(MX).talk(dialogue("<x@far.example>", joinRecipients("anna", "olle", "pia", "pia+x"), "From: x@far.example", "451"))
	d.inbox(d.anna, 0)
	d.inbox(d.olle, 0)
}

func TestRelayLoopsEnd(t *testing.T) {
	d := newSplitDomain(t)
	c := d.connect(MX)
	const pass = relayField + `: here.example\n`
	c.talk(dialogue("<x@far.example>", "<olle@here.example>", pass+"From: x@far.example", "250"))
	c.talk(dialogue("<x@far.example>", "<olle@here.example>", pass+pass+"From: x@far.example", "554 5.4.6"))
	if text := d.readFirst(d.olle); strings.Count(text, relayField) != 2 {
		t.Errorf("the pass is not counted in %q", text)
	}

	d.routeTo(c)
	d.expectAtRcpt("olle@here.example", "451")
	if faults, err := d.relays.ListFaults(); err != nil || len(faults) != 1 {
		t.Errorf("faults %q, %v", faults, err)
	}
}

func TestRelayVouchesForNobody(t *testing.T) {
	d := newSplitDomain(t)
	c := d.connect(MX)
	c.talk(dialogue("<x@bank.example>", "<olle@here.example>", "From: x@bank.example", "250"))
	if text := d.readFirst(d.olle); !strings.Contains(text, "X-Spam") {
		t.Errorf("junk is not marked: %q", text)
	}
	c.talk(dialogue("<anna@here.example>", "<olle@here.example>", "From: anna@here.example", "550 5.7.1"))
	c.talk(dialogue("<list@far.example>", "<olle@here.example>", "From: anna@here.example", "250"))
}

func TestMailFromTheOtherServerIsNotMarked(t *testing.T) {
	for _, location := range []lookup.Location{lookup.Here, lookup.Elsewhere, lookup.Partly} {
		p := newProvider(t)
		p.locate(location)
		p.connect(MX).talk(dialogue("<olle@here.example>", "<anna@here.example>", "From: olle@here.example", "250"))
		if text := p.readFirst(p.anna); strings.Contains(text, "auth=none") != (location == lookup.Here) {
			t.Errorf("%v: %q", location, text)
		}
	}
}

func TestMissingRelayIsReported(t *testing.T) {
	d := newSplitDomain(t)
	expectFaults := func(want int) {
		t.Helper()
		if faults, err := d.relays.ListFaults(); err != nil || len(faults) != want {
			t.Fatalf("faults %q, want %d; error %v", faults, want, err)
		}
	}
	routes := testkit.Must(d.routes.List())
	testkit.NoError(t, d.routes.Remove(t.Context(), "here.example"))
	d.expectAtRcpt("anna@here.example", "250")
	expectFaults(0) // the MX records may still name the other server
	d.expectAtRcpt("olle@here.example", "450 4.4.4")
	expectFaults(1)
	testkit.NoError(t, d.routes.Set(t.Context(), routes[0]))
	expectFaults(0)
}
