package publish

import (
	"encoding/json"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	wire "github.com/miekg/dns"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/domain/failover"
	"altmail.se/altmail/frontend/domain/zone"
	"altmail.se/altmail/frontend/mailauth/sign"
)

func TestAddresses(t *testing.T) {
	w := newWorld(t)
	w.expectSet("_altmail-test."+mailHost, wire.TypeTXT)
	w.addRecords("mail A 192.0.2.9")
	w.setState("2", failover.Blocked)
	testkit.NoError(t, w.stepAddresses())
	w.expectHosts("1", "3", "9")
	w.expectConditions("dns_node_out", "mail_port_unreachable")

	w.transferZone()
	result, err := w.cfg.Domains.CheckRecords(t.Context(), provider)
	testkit.NoError(t, err)
	findings := slices.DeleteFunc(result.Findings, func(f zone.Finding) bool { return f.Name != mailHost })
	if len(findings) != 1 || !strings.Contains(findings[0].Problem, "192.0.2.9") {
		t.Errorf("the check should name only the foreign address: %v", findings)
	}

	w.setState("2", failover.Healthy)
	w.members[2].Addresses = []netip.Addr{netip.MustParseAddr("192.0.2.4")}
	w.members[0].Addresses = nil
	testkit.NoError(t, w.stepAddresses())
	w.expectHosts("1", "2", "4", "9")
	w.expectConditions("dns_addresses_unknown")

	w.members = w.members[1:]
	testkit.NoError(t, w.stepAddresses())
	w.expectHosts("2", "4", "9")
	w.expectConditions()
}

func TestLastIPv4AddressStays(t *testing.T) {
	w := newWorld(t)
	w.members[0].Addresses = append(w.members[0].Addresses, netip.MustParseAddr("2001:db8::1"))
	w.members[1].Addresses = []netip.Addr{netip.MustParseAddr("2001:db8::2")}
	w.members[2].Addresses = []netip.Addr{netip.MustParseAddr("2001:db8::3")}
	testkit.NoError(t, w.stepAddresses())
	w.setState("1", failover.Silent)
	testkit.NoError(t, w.stepAddresses())
	w.expectHosts("1")

	w.members = w.members[1:] // its address may now be a stranger's
	testkit.NoError(t, w.stepAddresses())
	w.expectHosts()
}

func TestNothingNewWritesNothing(t *testing.T) {
	w := newWorld(t)
	w.certificates.Keys = [][32]byte{{0xab}}
	w.stepKeys()
	w.transferZone()
	w.stepKeys()
	updates := w.countUpdates()
	before, _ := w.store.Solo(cluster.Directory).Counts()
	w.now = w.now.Add(time.Minute)
	testkit.NoError(t, w.stepAddresses())
	w.stepKeys()
	after, _ := w.store.Solo(cluster.Directory).Counts()
	if w.countUpdates() != updates || after != before {
		t.Errorf("%d updates and %d commits", w.countUpdates()-updates, after-before)
	}
}

func TestOnlyTheLeaderWrites(t *testing.T) {
	w := newWorld(t)
	w.setState("2", failover.Silent)
	w.isDeposed = true
	w.expectError(w.stepAddresses(), "could not confirm")
	w.isDeposed = false
	for _, line := range []string{"mail A 192.0.2.9", "mail AAAA 2001:db8::9"} {
		w.primary.setQuirks(quirks{overtaking: w.parseRecord(line)})
		w.expectError(w.stepAddresses(), "have changed")
		w.expectHosts("1", "2", "3", "9")
	}
}

func TestLeaderMissesPrimary(t *testing.T) {
	w := newWorld(t)
	w.isCutOff = true
	w.setState("1", failover.Blocked)
	w.groups.Nodes = []cluster.NodeID{{2}}
	w.expectError(w.stepAddresses(), "no route")

	w.groups.Nodes = []cluster.NodeID{{2}, {3}}
	w.missedDials = 0
	testkit.NoError(t, w.stepAddresses())
	w.expectHosts("2", "3")
	if w.missedDials >= 5 {
		t.Error("each message waited for the leader's own connection")
	}
	_, err := w.Enable(t.Context(), Request{Primary: "192.0.2.53"})
	w.expectError(err, "no route") // the other nodes would test the former primary

	w.isCutOff = false
	w.groups.Nodes = nil
	testkit.NoError(t, w.stepAddresses())
	w.cfg.Incarnation = "restored"
	_, err = w.serveRelay(t.Context(), cluster.NodeID{2}, nil)
	w.expectError(err, "paused")
}

func TestMisbehavingPrimary(t *testing.T) {
	w := newWorld(t)
	w.setState("2", failover.Silent)
	for text, q := range map[string]quirks{
		"shows other records": {ignoresUpdates: true},
		"not signed":          {isUnsigned: true},
		"lacks a right":       {rcode: wire.RcodeNotAuth, tsigError: wire.RcodeBadKey},
		"five minutes":        {rcode: wire.RcodeNotAuth, tsigError: wire.RcodeBadTime},
		"a clock is wrong":    {rcode: wire.RcodeRefused},
		"no dynamic updates":  {rcode: wire.RcodeNotImplemented},
		"SERVFAIL":            {rcode: wire.RcodeServerFailure},
	} {
		w.primary.setQuirks(q)
		w.expectError(w.stepAddresses(), text)
		_, err := w.Enable(t.Context(), Request{})
		w.expectError(err, text)
		w.expectConditions("dns_update_failing")
	}
	w.primary.setQuirks(quirks{})
	_, err := w.Enable(t.Context(), Request{KeyFile: strings.Replace(keyFile, "MDEy", "AAAA", 1)})
	w.expectError(err, "reply is invalid")
	testkit.NoError(t, w.stepAddresses())
	w.expectConditions("dns_node_out")
	w.addRecords("mail CNAME www")
	w.expectError(w.stepAddresses(), "is a CNAME")
}

func TestPause(t *testing.T) {
	w := newWorld(t)
	for _, change := range []func(){
		func() { w.cfg.Incarnation = "restored" },
		func() { w.provider.MailHost = "post." + provider },
	} {
		change()
		w.setState("2", failover.Silent)
		updates := w.countUpdates()
		testkit.NoError(t, w.stepAddresses())
		w.stepKeys()
		if w.countUpdates() != updates {
			t.Fatal("a paused cluster has written")
		}
		w.expectConditions("dns_updates_paused")
		testkit.Must(w.Enable(t.Context(), Request{}))
		testkit.NoError(t, w.stepAddresses())
		w.expectSet(w.provider.MailHost, wire.TypeA, "192.0.2.1", "192.0.2.3")
	}
}

func TestStolenKeyStaysRefused(t *testing.T) {
	w := newWorld(t)
	w.theft = 1
	w.expectConditions("dns_key_stolen")
	testkit.Must(w.Disable(t.Context()))
	if st, err := w.readState(); err != nil || st.Key.Secret != nil {
		t.Errorf("the key is still stored: %v", err)
	}
	_, err := w.Enable(t.Context(), Request{Primary: "127.0.0.1", KeyFile: keyFile})
	w.expectError(err, "a stolen node had this key")
}

func TestNewKeysWait(t *testing.T) {
	w := newWorld(t)
	next := sign.Pair{Slot: 1}.InSlot(provider).Records(provider)[0].Name
	w.addRecords(next+`. 1200 TXT "v=DKIM1; p=" "old"`, `_mta-sts TXT "v=STS" "v1; id=old"`, "_mta-sts TXT foreign")
	w.transferZone()
	rotate := func() error {
		_, err := w.cfg.Domains.RotateDKIM(t.Context(), provider, false)
		return err
	}
	key := [32]byte{1}
	expectPending := func(want bool) {
		t.Helper()
		if got, err := w.IsTLSAPending(t.Context(), key[:]); err != nil || got != want {
			t.Fatalf("the TLSA record is pending: %t, %v", got, err)
		}
	}
	expectPending(false)
	w.certificates.Keys = [][32]byte{key}
	testkit.NoError(t, rotate())
	w.stepKeys()
	w.expectSet(next, wire.TypeTXT, `"v=DKIM1; k=rsa`)
	_, id := w.provider.FormatPolicy()
	w.expectSet("_mta-sts."+provider, wire.TypeTXT, `"foreign"`, `"v=STSv1; id=`+id)
	w.expectConditions("dns_secondary_behind")
	w.now = w.now.Add(time.Hour)
	w.expectError(rotate(), "not all name servers")
	expectPending(true)

	w.transferZone()
	w.stepKeys()
	w.expectConditions()
	w.now = w.now.Add(899 * time.Second) // within the negative TTL
	expectPending(true)
	w.now = w.now.Add(300 * time.Second) // within the TTL of the replaced record
	expectPending(false)
	w.expectError(rotate(), "older answers")
	w.now = w.now.Add(time.Second)
	testkit.NoError(t, rotate())
	w.stepKeys()
	w.expectSet(strings.Replace(next, "k2-", "k1-", 1), wire.TypeTXT, `"v=DKIM1; k=rsa`)
}

func TestTLSA(t *testing.T) {
	w := newWorld(t)
	expect := func(c domain.Certificates, want ...string) {
		t.Helper()
		w.certificates = c
		w.stepKeys()
		w.expectSet("_25._tcp."+mailHost, wire.TypeTLSA, want...)
	}
	expect(domain.Certificates{Keys: [][32]byte{{1}, {2}}}, "3 1 1 01", "3 1 1 02")
	expect(domain.Certificates{Keys: [][32]byte{{2}}}, "3 1 1 02")
	expect(domain.Certificates{}, "3 1 1 02")
	withFile := domain.Certificates{Served: [][32]byte{{2}, {3}}}
	expect(withFile)
	w.addRecords("_25._tcp.mail TLSA 3 1 1 03" + strings.Repeat("00", 31))
	expect(domain.Certificates{Keys: [][32]byte{{2}}}, "3 1 1 02", "3 1 1 03")
	expect(withFile, "3 1 1 02", "3 1 1 03")
}

func TestRecordBytes(t *testing.T) {
	const golden = `{"version":1,"primary":"192.0.2.53:53","key":{"name":"a.","algorithm":"hmac-sha256.","secret":"AQ=="},` +
		`"incarnation":"c","domain":"d","mail_host":"m","zones":{"addresses":"m"},"no_tlsa":true,"key_digest":"Ag==","theft":2,` +
		`"own_tlsa":["03"],"addresses":{"failure":"f","published":{"n":true},"unreached":["n"],"reachable":{"192.0.2.1":true}},` +
		`"keys":{"failure":"f","lag":"l","usable":{"c8687a08aa5d6ed2044328fa":"2026-01-02T03:04:05Z"}}}`
	var st state
	testkit.NoError(t, json.Unmarshal([]byte(golden), &st))
	got, err := json.Marshal(st)
	if err != nil || string(got) != golden || st.Keys.Usable[hashKey("a", "b")].IsZero() {
		t.Errorf("%s, %s, %v", got, hashKey("a", "b"), err)
	}
}
