package domain

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/dns/dnstest"
	"altmail.se/altmail/frontend/domain/zone"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/storetest"
)

func newMember(id, name, address string) Member {
	host := name + ".example.net"
	return Member{id, zone.Node{Name: name, Host: host, Addresses: []netip.Addr{netip.MustParseAddr(address)}, IPv4: zone.Origin{Name: host}, IPv6: zone.Origin{Name: host}}}
}

type world struct {
	*Service
	t        *testing.T
	names    *dnstest.Server
	provider Provider
	members  []Member
}

func newWorld(t *testing.T) *world {
	store := storetest.New(t)
	w := &world{t: t, names: dnstest.Start(t, ""), members: []Member{newMember("1", "n1", "127.0.0.1"), newMember("2", "n2", "127.0.0.2")}}
	w.Service = &Service{
		Lookup: store.Lookup, Commit: store.Commit, NewDKIM: sign.NewPair,
		Resolver: func() (*dns.Resolver, error) { return dns.New(w.names.Addr) },
		Provider: func() Provider { return w.provider },
		Members:  func(context.Context) ([]Member, error) { return w.members, nil },
		DNS:      func() DNSSettings { return DNSSettings{} },
	}
	return w
}

// publish makes DNS serve the zones of the domains, and returns the text of the last.
func (w *world) publish(domains ...string) (text string) {
	w.t.Helper()
	w.names.Set("")
	for _, domain := range domains {
		z, _, err := w.ListRecords(w.t.Context(), domain)
		testkit.NoError(w.t, err)
		text = ""
		for _, r := range z.Records {
			text += r.String() + "\n"
		}
		w.names.Add(text)
	}
	return text
}

// expectSigner requires that DNS has the active key of owner under the selector of a
// domain's signature.
func (w *world) expectSigner(domain, owner string) {
	w.t.Helper()
	fields, err := sign.NewKeys(w.Lookup).Sign(domain, []byte("From: a@"+domain+"\r\n\r\nx\r\n"))
	testkit.NoError(w.t, err)
	k, err := w.readLocalKeys(owner)
	testkit.NoError(w.t, err)
	signer := k.Active
	if owner != domain {
		signer = signer.InSlot(owner)
	}
	if !strings.Contains(string(fields), "s="+signer.RSA.Selector) || !strings.Contains(string(fields), "d="+domain) {
		w.t.Fatalf("%s is not signed with the keys of %s: %s", domain, owner, fields)
	}
	testkit.NoError(w.t, w.checkPublished(w.t.Context(), signer.Records(domain)))
}

func TestSharedKeys(t *testing.T) {
	const provider, old, added = "example.net", "old.example", "new.example"
	w, ctx := newWorld(t), t.Context()
	testkit.Must(w.AddDomain(ctx, provider))
	testkit.Must(w.AddDomain(ctx, old))
	w.provider = Provider{Domain: provider, MailHost: "mail." + provider, MTASTS: "enforce"}
	testkit.Must(w.AddDomain(ctx, added))
	before := w.publish(provider, old, added)
	w.expectSigner(added, provider)
	w.expectSigner(old, old)

	testkit.Must(w.RotateDKIM(ctx, old, false))
	if _, err := w.RotateDKIM(ctx, old, false); !errors.Is(err, mailstore.ErrConflict) {
		t.Fatalf("moved without its CNAMEs: %v", err)
	}
	w.publish(provider, old, added)
	testkit.Must(w.RotateDKIM(ctx, old, false))
	w.members = append(w.members, newMember("3", "n3", "127.0.0.3"))
	w.provider.MTASTS = "testing"
	for range sign.Slots {
		testkit.Must(w.RotateDKIM(ctx, provider, false))
		if after := w.publish(provider, old, added); after != before {
			t.Fatalf("the customer's zone changed:\n%s", after)
		}
		w.expectSigner(added, provider)
		testkit.Must(w.RotateDKIM(ctx, provider, false))
		w.expectSigner(old, provider)
		w.expectSigner(provider, provider)
	}
	w.provider = Provider{}
	w.publish(provider, added)
	w.expectSigner(added, provider)
	if _, err := w.RemoveDomain(ctx, provider); !errors.Is(err, mailstore.ErrNotPermitted) {
		t.Errorf("removed the owner of keys in use: %v", err)
	}
}

// Without a provider's domain, only domains that use the cluster cause a warning.
func TestReplacedHostOutsideSPF(t *testing.T) {
	w, ctx := newWorld(t), t.Context()
	testkit.Must(w.AddDomain(ctx, "example.net"))
	testkit.Must(w.AddDomain(ctx, "unused.example"))
	m := &Monitor{Service: w.Service}
	r := &Rota{Monitor: m, Customers: true}
	expect := func(want string) {
		t.Helper()
		m.Notify()
		testkit.NoError(t, dropResult(m.RecordMembers(ctx)))
		for range 2 {
			testkit.NoError(t, errors.Join(dropResult(r.CheckNext(ctx)), dropResult(r.CheckNext(ctx))))
			for _, plan := range r.domains {
				plan.due = time.Time{}
			}
		}
		if got := strings.Join(condition.ListTexts(w.ListDNSWarnings()), "\n"); (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Fatalf("want %q, got %q", want, got)
		}
	}
	complete := w.publish("example.net")
	expect("")
	w.members[1].Node = zone.Node{Name: "n2", Down: true}
	if got := w.publish("example.net"); got != complete {
		t.Errorf("the zone lacks a node that is down:\n%s", got)
	}
	w.names.Fail(".", true)
	expect("")
	w.names.Fail(".", false)
	w.members[1] = newMember("3", "n2", "127.0.0.9")
	expect(": 1 (such as example.net)")
	w.publish("example.net")
	expect("")
}

func TestIdleMonitor(t *testing.T) {
	w, ctx, calls := newWorld(t), t.Context(), 0
	w.provider = Provider{Domain: "example.net", MailHost: "mail.example.net", MTASTS: "enforce"}
	testkit.Must(w.AddDomain(ctx, "example.net"))
	w.publish("example.net")
	w.Certificates = func(context.Context) (Certificates, error) { calls++; return Certificates{}, nil }
	r := &Rota{Monitor: &Monitor{Service: w.Service}}
	testkit.NoError(t, dropResult(r.CheckNext(ctx)))
	calls = 0
	if testkit.NoError(t, r.refresh(ctx)); calls > 0 {
		t.Error("read the certificates although nothing has changed")
	}
	w.provider.MTASTS = "testing"
	if testkit.NoError(t, r.refresh(ctx)); !r.domains["example.net"].due.IsZero() {
		t.Error("a new policy is not checked at once")
	}
}

// Customers below and above the provider's domain, and one with an international name.
func TestRelatedDomains(t *testing.T) {
	w, ctx := newWorld(t), t.Context()
	w.provider = Provider{Domain: "post.example.net", MailHost: "mail.post.example.net", MTASTS: "enforce"}
	domains := []string{"post.example.net", "shop.post.example.net", "example.net", "räksmörgås.example"}
	for _, domain := range domains {
		testkit.Must(w.AddDomain(ctx, domain))
	}
	w.publish(domains...)
	for _, domain := range domains {
		if r, err := w.CheckRecords(ctx, domain); err != nil || len(r.Findings) > 0 {
			t.Errorf("%s: %+v, %v", domain, r.Findings, err)
		}
	}
	w.expectSigner("xn--rksmrgs-5wao1o.example", domains[0])
}

// A failure of DNS causes a warning only until the provider's zone has been correct once.
func TestFailureOfDNS(t *testing.T) {
	w := newWorld(t)
	w.provider = Provider{Domain: "example.net", MailHost: "mail.example.net", MTASTS: "enforce"}
	testkit.Must(w.AddDomain(t.Context(), "example.net"))
	w.publish("example.net")
	for i, failing := range []bool{true, false, true} {
		w.names.Fail(".", failing)
		testkit.Must(w.CheckRecords(t.Context(), "example.net"))
		if lines := w.ListDNSWarnings(); (len(lines) > 0) != (i == 0) {
			t.Errorf("step %d: %q", i, lines)
		}
	}
}

// A new leader with many domains keeps the usual pace, but checks a new domain at once.
func TestManyDomains(t *testing.T) {
	w, ctx := newWorld(t), t.Context()
	w.provider = Provider{Domain: "example.net", MailHost: "mail.example.net", MTASTS: "enforce"}
	testkit.Must(w.AddDomain(ctx, "example.net"))
	const customers = 30
	for i := range customers {
		testkit.Must(w.AddDomain(ctx, fmt.Sprintf("customer%d.example", i)))
	}
	r := &Rota{Monitor: &Monitor{Service: w.Service}, Customers: true}
	start := time.Now()
	interval := computeInterval(customers)
	testkit.NoError(t, r.refresh(ctx))
	for name, plan := range r.domains {
		if plan.due.Before(start) || time.Until(plan.due) > interval {
			t.Errorf("%s is due in %s", name, time.Until(plan.due))
		}
	}

	testkit.Must(w.AddDomain(ctx, "new.example"))
	r.Notify()
	testkit.NoError(t, r.refresh(ctx))
	plan := r.domains["new.example"]
	if !plan.due.IsZero() {
		t.Error("a new domain waits for its first check")
	}
	plan.advance(wrong, start, interval)
	if pause := plan.due.Sub(start); pause != 15*time.Second {
		t.Errorf("a wrong domain is checked again after %s", pause)
	}
}

func TestSchedule(t *testing.T) {
	const firstRetry = 3 * time.Second
	var p schedule
	start := time.Now()
	for _, step := range []struct {
		v         verdict
		at, pause time.Duration
		store     bool
	}{
		{wrong, 0, firstRetry, false}, {wrong, firstRetry, firstRetry, true}, {unsure, 200 * time.Second, 20 * time.Second, false},
		{unsure, time.Hour, time.Minute, true}, {correct, time.Hour, time.Minute, true}, {unsure, 2 * time.Hour, firstRetry, false},
	} {
		if now := start.Add(step.at); p.advance(step.v, now, time.Minute) != step.store || p.due.Sub(now) != step.pause {
			t.Errorf("%+v: next in %s", step, p.due.Sub(now))
		}
	}
}

func TestGoldenRecords(t *testing.T) {
	var k knownNodes
	k.update([]Member{newMember("1", "a", "192.0.2.1")})
	k.update([]Member{{"2", zone.Node{Name: "b", Host: "b", IPv4: zone.Origin{Address: netip.MustParseAddr("192.0.2.2")}}}})
	got, err := json.Marshal([]any{k, checkResults{[]string{"example.org"}, "example.net", []string{"MX example.net"}}, sign.KeySet{Owner: "a", NextOwner: "b", Shared: true, Next: sign.Pair{Slot: 1}.InSlot("example.net")}})
	const want = `[{"members":{"2":{"name":"b","host":"b","ipv4":{"name":"","address":"192.0.2.2"},"ipv6":{"name":""}}},` +
		`"former":[{"name":"a","host":"a.example.net","addresses":["192.0.2.1"],"ipv4":{"name":"a.example.net"},"ipv6":{"name":"a.example.net"}}]},{"wrong":["example.org"],"verified":"example.net","records":["MX example.net"]},` +
		`{"next":{"rsa":{"selector":"k2-3daa-rsa","public":null},"ed25519":{"selector":"k2-3daa-ed","public":null},"slot":1},"owner":"a","next_owner":"b","shared":true}]`
	if err != nil || string(got) != want {
		t.Errorf("%s, %v", got, err)
	}
}

func TestLastingFaultHidesNoOther(t *testing.T) {
	w := newWorld(t)
	w.provider = Provider{Domain: "example.net", MailHost: "mail.example.net", MTASTS: "enforce"}
	testkit.Must(w.AddDomain(t.Context(), "example.net"))
	good := w.publish("example.net")
	for _, step := range []struct{ removed, want string }{
		{" IN ", "[DNS example]"}, {"_dmarc", "[TXT _dmarc]"}, {"^$", "[]"}, {"_dmarc", "[TXT _dmarc]"}, {"_dmarc|STSv1| MX ", "[MX example TXT _dmarc TXT _mta-sts]"},
	} {
		w.names.Set(regexp.MustCompile("(?m)^.*("+step.removed+").*$").ReplaceAllString(good, ""))
		testkit.Must(w.CheckRecords(t.Context(), "example.net"))
		if got := regexp.MustCompile(`the (\w+) records of ([^.]+).*?check example.net`).ReplaceAllString(fmt.Sprint(condition.ListTexts(w.ListDNSWarnings())), "$1 $2"); got != step.want {
			t.Errorf("without %q: got %v, want %s", step.removed, got, step.want)
		}
	}
}

// After a theft, the status asks for new DKIM keys and then for the removal of the old ones.
func TestStolenKeys(t *testing.T) {
	const domain = "example.net"
	w, ctx, stolen := newWorld(t), t.Context(), uint32(0)
	w.provider = Provider{Domain: domain, MailHost: "mail." + domain, MTASTS: "enforce"}
	w.StolenEpoch = func() (uint32, error) { return stolen, nil }
	w.NewDKIM = func(now time.Time) (*sign.Pair, error) {
		p, err := sign.NewPair(now)
		testkit.NoError(t, err)
		p.Epoch = stolen + 1
		return p, nil
	}
	expect := func(want string) {
		t.Helper()
		r, err := w.CheckRecords(ctx, domain)
		if testkit.NoError(t, err); !strings.Contains(fmt.Sprint(r.Findings), want) || (want == "[]") != (len(w.ListDNSWarnings()) == 0) {
			t.Fatalf("want %q, got %+v and %q", want, r.Findings, w.ListDNSWarnings())
		}
	}
	testkit.Must(w.AddDomain(ctx, domain))
	testkit.Must(w.RotateDKIM(ctx, domain, false))
	w.publish(domain)
	stolen = 1
	expect("--restart")
	testkit.Must(w.RotateDKIM(ctx, domain, false)) // the waiting keys are stolen too
	w.publish(domain)
	testkit.Must(w.RotateDKIM(ctx, domain, false))
	expect("a stolen node had this DKIM key")
	w.publish(domain)
	expect("[]")
}

func dropResult(_ job.Result, err error) error { return err }
