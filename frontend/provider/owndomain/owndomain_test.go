package owndomain

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/dns/dnstest"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/domain/zone"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

const day = 24 * time.Hour

func TestClaimHasNoEffect(t *testing.T) {
	s := newShop(t)
	s.addClaim(s.Bo)
	s.publishZone(ourMX, s.Anna)
	s.expectCheck(s.Bo, Pending)
	s.Is(s.addAddress(s.Bo, "info"), mailstore.ErrNotPermitted)
	s.expectUnknown()

	// Somebody else may control the target of an alias.
	s.dns.Set(providerZone + fmt.Sprintf("%s. CNAME host.example.\nhost.example. TXT %q", firm, s.deriveProof(s.Bo)))
	s.expectCheck(s.Bo, Pending)

	s.moveIn(s.Anna)
	s.expectCheck(s.Bo, Pending)
	s.runMonitor(ProofWait + day)
	s.expectNoClaim(s.Bo)
	s.addClaim(s.Bo)
	s.Is(s.service.RemoveClaim(s.Context(), s.Bo, firm), nil)
	s.expectReceiver("info", s.Anna)
	s.expectNotices(s.Anna, 0)
}

func TestProofNeedsAllServersAndDNSSEC(t *testing.T) {
	s := newShop(t)
	s.addClaim(s.Anna)
	const delegation = `
firm.example. NS a.host.example.
firm.example. NS b.host.example.
a.host.example. A 127.0.0.2
b.host.example. A 127.0.0.3
`
	const soa = "firm.example. SOA a.host.example. root.host.example. 1 1 1 1 1"
	_, port, _ := strings.Cut(s.dns.Addr, ":")
	first := dnstest.StartAt(t, "127.0.0.2:"+port, soa)
	second := dnstest.StartAt(t, "127.0.0.3:"+port, soa)
	s.dns.Add(delegation)
	proof := fmt.Sprintf("%s. TXT %q", firm, s.deriveProof(s.Anna))

	first.Add(proof + "\n" + firm + ". MX " + ourMX)
	s.expectCheck(s.Anna, Pending)
	second.Add(proof)
	s.dns.Secure(firm, true)
	s.expectCheck(s.Anna, Pending)
	s.dns.Add(proof)
	s.expectCheck(s.Anna, Elsewhere)
	second.Fail(firm, true)
	s.expectCheck(s.Anna, Here)
}

func TestOwnerReceivesAndSends(t *testing.T) {
	s := newShop(t)
	s.addClaim(s.Anna)
	s.publishZone(otherMX, s.Anna)
	s.runMonitor(minInterval)
	d, err := s.service.DescribeDomain(s.Anna, firm)
	s.Is(err, nil)
	if d.State != Elsewhere || len(d.Needed) != 6 || d.Faults != 6 || len(d.Optional) != 6 {
		t.Fatalf("after the proof: %+v", d)
	}
	s.moveIn(s.Anna)
	if d := s.expectCheck(s.Anna, Here); d.Faults != 0 {
		t.Fatalf("with all records: %+v", d.Needed)
	}
	s.Is(s.addAddress(s.Anna, "Bo"), nil)
	for _, local := range []string{"info", "bo+tag", "postmaster", "abuse"} {
		s.expectReceiver(local, s.Anna)
		s.expectSender(s.Bo, local, false)
	}
	s.expectReceiver("other", 0)
	s.expectSender(s.Anna, "other", false)
	s.Is(s.addAddress(s.Anna, "*"), nil)
	s.expectReceiver("other", s.Anna)
	s.expectSender(s.Anna, "other", true)
	s.Is(s.Addresses.ChangeAlias(s.Context(), s.Anna, "info@"+firm, "", true), nil)
	s.expectReceiver("info", 0)

	fields, err := sign.NewKeys(s.Lookup).Sign(firm, []byte("From: bo@firm.example\r\n\r\nHello\r\n"))
	if err != nil || !strings.Contains(string(fields), "d="+firm) {
		t.Fatalf("signature %q, error %v", fields, err)
	}
	for user, want := range map[string]mailstore.AccountID{"bo": s.Bo, "bo@" + firm: s.Anna, "info": 0} {
		if got, err := s.Lookup.FindLoginOwner(user); err != nil || got != want {
			t.Errorf("%s logs in to %v, want %v; error %v", user, got, want, err)
		}
	}
	s.Is(s.service.RemoveClaim(s.Context(), s.Anna, firm), nil)
	s.expectUnknown()
}

func TestNamesThatNobodyCanClaim(t *testing.T) {
	s := newShop(t)
	s.Policy.AliasDomains = []string{"planned.example"}
	s.Is(s.Commit.AddDomain(s.Context(), "mail.hosted.example"), nil)
	s.Domains.Members = func(context.Context) ([]domain.Member, error) {
		return []domain.Member{{ID: "1", Node: zone.Node{Host: "n1.nodes.example", IPv4: zone.Origin{Name: "n1.hello.example"}}}}, nil
	}
	_, err := (&domain.Monitor{Service: s.Domains}).RecordMembers(s.Context())
	s.Is(err, nil)
	for name := range strings.FieldsSeq(`example.org EXAMPLE.org. anna.example.org examp1e.org exämple.org org co.uk
		former.example nodes.example hello.example planned.example hosted.example other.hosted.example
		sub.firm.example localhost 192.0.2.1`) {
		if _, err := s.service.AddClaim(s.Context(), s.Anna, name); !errors.Is(err, mailstore.ErrNotPermitted) {
			t.Errorf("%s: error %v", name, err)
		}
	}

	// The rule holds when the proof is found, too.
	s.addClaim(s.Anna)
	s.Is(s.Commit.AddDomain(s.Context(), firm), nil)
	s.publishZone(ourMX, s.Anna)
	s.expectCheck(s.Anna, Pending)
}

func TestOnlyTheOwnerGetsAddresses(t *testing.T) {
	s := newShop(t)
	s.moveIn(s.Anna)
	s.Policy.AliasDomains = []string{firm}
	ctx := s.Context()
	const address = "eva@" + firm
	s.Is(s.addAddress(s.Bo, "eva"), mailstore.ErrNotPermitted)
	s.Is(s.Addresses.AddPrivateAlias(ctx, s.Bo, address, ""), mailstore.ErrNotPermitted)
	s.Is(s.Addresses.RemoveDomainAddress(ctx, s.Bo, "info@"+firm), mailstore.ErrNoAddress)
	for _, operator := range []bool{false, true} {
		_, err := s.Addresses.AddAddress(ctx, "bo@example.org", address, operator)
		s.Is(err, mailstore.ErrNotPermitted)
		_, _, err = s.Accounts.AddAccount(ctx, provision.NewAccount{Address: address, Invite: true, Operator: operator})
		s.Is(err, mailstore.ErrNotPermitted)
		_, err = s.Addresses.RenameAccount(ctx, provision.Rename{Old: "anna@example.org", New: "info@" + firm, Operator: operator})
		s.Is(err, mailstore.ErrNotPermitted)
	}
	_, err := s.Addresses.AddAddress(ctx, "anna@example.org", address, true)
	s.Is(err, nil)

	s.Is(s.Addresses.AddDomainAddress(ctx, s.Anna, "*@example.org"), mailstore.ErrNotPermitted)
	s.Is(s.Addresses.AddDomainAddress(ctx, s.Anna, "eva@sub."+firm), mailstore.ErrNotPermitted)
	s.Is(s.addAddress(s.Anna, "MAILER-DAEMON"), mailstore.ErrNotPermitted)
	for _, local := range []string{"fwd=x", "a+b", "bo@example.org", "a*"} {
		s.Is(s.addAddress(s.Anna, local), mailstore.ErrBadName)
	}
}

// Certificates, sign-up, the provider's notices and the DNS warnings of the status go by the operator's domains.
func TestOwnedDomainIsNotTheOperators(t *testing.T) {
	s := newShop(t)
	s.moveIn(s.Anna)
	names, err := s.Lookup.ListDomainNames()
	if err != nil || slices.Contains(names, firm) {
		t.Errorf("the operator's domains are %v; error %v", names, err)
	}
	if is, err := s.Lookup.IsNoticeSender("postmaster@" + firm); is || err != nil {
		t.Errorf("its postmaster cannot be blocked; error %v", err)
	}
	if has, err := s.Lookup.HasOrganization(firm); !has || err != nil {
		t.Errorf("others can forward forged mail from it; error %v", err)
	}
	_, err = s.Domains.AddDomain(s.Context(), firm)
	s.Is(err, mailstore.ErrNotPermitted)
	_, err = s.Domains.AddDomain(s.Context(), "sub."+firm)
	s.Is(err, mailstore.ErrNotPermitted)
	_, err = s.Domains.RemoveDomain(s.Context(), firm)
	s.Is(err, mailstore.ErrNotPermitted)

	s.publishZone(ourMX, s.Anna)
	s.Domains.Members = func(context.Context) ([]domain.Member, error) { return nil, nil }
	result, err := s.Domains.CheckRecords(s.Context(), firm)
	s.Is(err, nil)
	if warnings := s.Domains.ListDNSWarnings(); len(result.Findings) == 0 || len(warnings) > 0 {
		t.Errorf("%d findings give the warnings %v", len(result.Findings), warnings)
	}
}

func TestLocationFollowsMX(t *testing.T) {
	s := newShop(t)
	s.moveIn(s.Anna)
	for _, c := range []struct {
		first, second string
		want          State
	}{
		{otherMX, "20 mail.example.org.", Elsewhere},
		{ourMX, "20 mx.other.example.", Here},
		{ourMX, otherMX, Elsewhere},
		{"5 MX.Former.example.", otherMX, Here},
		{"0 .", otherMX, Elsewhere},
	} {
		s.publishZone(c.first, s.Anna)
		s.dns.Add(firm + ". MX " + c.second)
		s.expectCheck(s.Anna, c.want)
	}
}

func TestFailingDNSChangesNothing(t *testing.T) {
	s := newShop(t)
	s.moveIn(s.Anna)
	s.dns.Fail(firm, true)
	s.runMonitor(minInterval)
	s.runMonitor(ProofWait + day)
	s.expectCheck(s.Anna, Here)
	s.expectNotices(s.Anna, 1)

	// A resolver that denies every name is the operator's fault.
	s.dns.Fail(firm, false)
	s.dns.Set("")
	_, err := s.service.CheckClaim(s.Context(), s.Anna, firm)
	s.Is(err, cluster.ErrUnavailable)
	s.AdvanceTime(day)
	_, err = s.monitor.Step(s.Context())
	s.Is(err, domain.ErrResolver)
	if result, err := s.monitor.Step(s.Context()); err != nil || !result.Idle {
		t.Errorf("a step without checks hides the failure: %+v, %v", result, err)
	}
	if d, err := s.service.DescribeDomain(s.Anna, firm); err != nil || d.State != Here {
		t.Errorf("the domain is %s; error %v", d.State, err)
	}
	s.expectSender(s.Anna, "info", true)
}

func TestFaultsGoToTheCustomerOnce(t *testing.T) {
	s := newShop(t)
	s.moveIn(s.Anna)
	s.publishZone(ourMX, s.Anna)
	for range fullEvery {
		s.runMonitor(minInterval)
	}
	s.expectNotices(s.Anna, 0)
	s.runMonitor(faultDelay)
	s.expectNotices(s.Anna, 1)
	s.monitor.Reset()
	s.runMonitor(day)
	s.runMonitor(day)
	s.expectNotices(s.Anna, 1)

	s.publishZone(otherMX, s.Anna)
	s.runMonitor(minInterval)
	s.runMonitor(faultDelay)
	s.expectNotices(s.Anna, 2)
	s.expectNotices(s.Root, 0)
}

func TestLostProof(t *testing.T) {
	s := newShop(t)
	s.moveIn(s.Anna)
	s.Is(s.addAddress(s.Anna, "*"), nil)
	s.publishZone(ourMX)
	s.runMonitor(minInterval)
	s.expectNotices(s.Anna, 1)
	s.expectSender(s.Anna, "info", false)
	s.expectSender(s.Anna, "caught", false)
	s.Is(s.addAddress(s.Anna, "eva"), mailstore.ErrNotPermitted)
	s.runMonitor(ProofWait - day)
	s.expectReceiver("info", s.Anna)

	// The record's return ends the wait, and its next loss begins a whole new one.
	s.publishZone(ourMX, s.Anna)
	s.expectCheck(s.Anna, Here)
	s.expectSender(s.Anna, "info", true)
	s.publishZone(ourMX)
	s.runMonitor(minInterval)
	s.runMonitor(ProofWait - day)
	s.expectNotices(s.Anna, 2)
	s.dns.Fail(firm, true)
	s.runMonitor(2 * day)
	s.expectReceiver("info", s.Anna)

	s.dns.Fail(firm, false)
	s.runMonitor(minInterval)
	s.expectUnknown()
	s.runMonitor(minInterval)
	s.expectNotices(s.Anna, 3)
	s.expectNoClaim(s.Anna)
}

func TestNewOwner(t *testing.T) {
	s := newShop(t)
	s.moveIn(s.Anna)
	s.Is(s.addAddress(s.Anna, "*"), nil)
	s.addClaim(s.Bo)
	s.publishZone(ourMX, s.Anna, s.Bo)
	s.expectCheck(s.Bo, Pending)
	s.expectReceiver("info", s.Anna)

	// This is also the state after a restore from before the change of the owner.
	s.publishZone(ourMX, s.Bo)
	s.expectCheck(s.Anna, Lapsed)
	for _, local := range []string{"info", "caught", "postmaster"} {
		if to, err := s.routeMail(local); err == nil || isBounce(err) {
			t.Errorf("mail for %s is not deferred: account %v, error %v", local, to, err)
		}
	}

	s.expectCheck(s.Bo, Here)
	s.expectReceiver("info", 0)
	s.Is(s.addAddress(s.Bo, "info"), nil)
	s.expectReceiver("info", s.Bo)
	s.expectSender(s.Anna, "info", false)
	s.expectSender(s.Anna, "caught", false)
	s.runMonitor(minInterval)
	s.expectNotices(s.Anna, 1)
	s.expectNoClaim(s.Anna)
}

func TestInterruptedChangeIsCompleted(t *testing.T) {
	for failing := 1; ; failing++ {
		s := newShop(t)
		s.moveIn(s.Anna)
		s.Is(s.addAddress(s.Anna, "*"), nil)
		s.addClaim(s.Bo)
		s.publishZone(ourMX, s.Bo)
		s.FailOnce(failing)
		if _, err := s.service.CheckClaim(s.Context(), s.Bo, firm); err == nil {
			if failing < 6 {
				t.Fatalf("only %d steps were interrupted", failing-1)
			}
			return
		}
		s.runMonitor(minInterval)
		s.runMonitor(minInterval)
		d, err := s.service.DescribeDomain(s.Bo, firm)
		if err != nil || d.State != Here || len(d.Needed) != 6 || len(s.ReadInfo(s.Anna).Addresses) != 1 {
			t.Fatalf("after a failure of step %d: %+v, error %v; Anna has %v", failing, d, err, s.ReadInfo(s.Anna).Addresses)
		}
	}
}

func TestClosedAndErasedAccount(t *testing.T) {
	s := newShop(t)
	s.moveIn(s.Anna)
	s.Is(s.addAddress(s.Anna, "eva"), nil)
	s.CloseAccount("anna@example.org", false)
	s.runMonitor(minInterval)
	s.expectReceiver("info", 0)
	s.expectReceiver("postmaster", 0)
	s.Is(s.Closures.ReopenAccount(s.Context(), "anna@example.org", true), nil)
	s.expectReceiver("info", s.Anna)

	// A new leader has never seen the claim.
	s.CloseAccount("anna@example.org", true)
	s.monitor.Reset()
	s.runMonitor(0)
	s.expectUnknown()

	// The erasure has reserved the addresses, but not against the domain's next owner.
	s.moveIn(s.Bo)
	s.Is(s.addAddress(s.Bo, "*"), nil)
	s.expectReceiver("info", s.Bo)
	s.expectReceiver("eva", s.Bo)
}

func TestConcealedAccountLooksErased(t *testing.T) {
	s := newShop(t)
	s.moveIn(s.Anna)
	s.CloseAccount("anna@example.org", false)
	s.Is(s.Commit.ChangeTerms(s.Context(), s.Anna, func(t *lookup.Terms) error {
		t.Closure.Concealed = true
		return nil
	}), nil)
	s.runMonitor(0)
	s.expectUnknown()
}

func TestPlanAndNonPayment(t *testing.T) {
	s := newShop(t)
	s.setLimit(1)
	s.moveIn(s.Anna)
	for _, id := range []mailstore.AccountID{s.Anna, s.Root} {
		_, err := s.service.AddClaim(s.Context(), id, "second.example")
		s.Is(err, mailstore.ErrNotPermitted)
	}
	s.addClaim(s.Bo)

	// A smaller plan bounces no mail, but gives nothing new.
	s.setLimit(0)
	s.runMonitor(day)
	s.expectReceiver("info", s.Anna)
	s.Is(s.addAddress(s.Anna, "eva"), provision.ErrNoOwnDomains)
	s.publishZone(ourMX, s.Bo)
	s.expectCheck(s.Bo, Pending)

	s.setLimit(1)
	s.SetTerms("anna@example.org", provision.TermsChange{PaidUntil: "2020-01-01", Step: lookup.StepReadOnly.String()})
	_, err := s.Lookup.MaySendAs(s.Context(), s.Anna, "info@"+firm)
	s.Is(err, mailstore.ErrReadOnly)
	s.Is(s.addAddress(s.Anna, "eva"), mailstore.ErrReadOnly)
	s.publishZone(otherMX, s.Anna)
	s.expectCheck(s.Anna, Elsewhere)
}

func TestAdoption(t *testing.T) {
	s := newShop(t)
	s.Is(s.service.AdoptDomain(s.Context(), firm), mailstore.ErrNoAddress)
	s.moveIn(s.Anna)
	s.FailOnce(3)
	s.Is(s.service.AdoptDomain(s.Context(), firm), cluster.ErrUnavailable)
	s.publishZone(ourMX)
	s.runMonitor(minInterval)
	s.expectNoClaim(s.Anna)
	s.expectSender(s.Anna, "info", true)
	_, err := s.Addresses.AddAddress(s.Context(), "bo@example.org", "bo@"+firm, true)
	s.Is(err, nil)
}

func TestUnchangedDomainCommitsNothing(t *testing.T) {
	s := newShop(t)
	s.moveIn(s.Anna)
	s.FailOnce(1)
	queries := s.dns.Queries()
	for range fullEvery + 1 {
		s.Store.Advance(minInterval)
		_, err := s.monitor.Step(s.Context())
		s.Is(err, nil)
	}
	if n := s.dns.Queries() - queries; n < fullEvery || n > 15*fullEvery {
		t.Errorf("%d checks made %d queries", fullEvery, n)
	}
}

func TestGoldenRecords(t *testing.T) {
	at := time.Date(2027, 1, 2, 3, 4, 5, 0, time.UTC)
	got, err := json.Marshal([]any{
		lookup.DomainSettings{Location: lookup.Elsewhere, Owner: 7, Name: firm, Proof: lookup.ProofReplaced},
		lookup.DomainClaims{firm: {
			Waiting: at, Obstacle: "o", Checked: true, Faults: map[string]string{"MX " + firm: "p"},
			WasOwned: true, WasHere: true, Told: faultMX, ToldAt: at,
		}},
	})
	const want = `[{"location":"elsewhere","owner":7,"name":"firm.example","proof":"replaced"},` +
		`{"firm.example":{"waiting":"2027-01-02T03:04:05Z","obstacle":"o","checked":true,"faults":{"MX firm.example":"p"},` +
		`"was_owned":true,"was_here":true,"told":"mx","told_at":"2027-01-02T03:04:05Z"}}]`
	if err != nil || string(got) != want {
		t.Fatalf("got %s, error %v", got, err)
	}
}

func TestShortLoginMeansTheProviderFirst(t *testing.T) {
	s := newShop(t)
	addAccount := func(addr string) mailstore.AccountID {
		t.Helper()
		name := address.FindDomain(addr)
		s.Is(s.Commit.AddDomain(s.Context(), name), nil)
		portal := provision.ForToken(s.Context(), []string{name})
		_, _, err := s.Accounts.AddAccount(portal, provision.NewAccount{Address: addr, Invite: true})
		s.Is(err, nil)
		info, err := s.Lookup.AccountByAddress(addr)
		s.Is(err, nil)
		return info.ID
	}
	expectLogin := func(want mailstore.AccountID) {
		t.Helper()
		if got, err := s.Lookup.FindLoginOwner("eva"); err != nil || got != want {
			t.Fatalf("eva logs in to %v, want %v; error %v", got, want, err)
		}
	}
	first := addAccount("eva@one.example")
	expectLogin(first)
	own := addAccount("eva@example.org")
	expectLogin(own)
	s.CloseAccount("eva@example.org", false)
	expectLogin(first)
	addAccount("eva@two.example")
	expectLogin(own)
	s.CloseAccount("eva@example.org", true)
	expectLogin(0)
}
