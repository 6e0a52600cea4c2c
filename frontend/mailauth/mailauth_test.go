package mailauth

import (
	"bytes"
	"crypto/ed25519"
	"encoding/base64"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/dns/dnstest"
)

var (
	client  = netip.MustParseAddr("192.0.2.1")
	testKey = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	keyText = "v=DKIM1; k=ed25519; p=" + base64.StdEncoding.EncodeToString(testKey.Public().(ed25519.PublicKey))
)

func txt(name, text string) string { return fmt.Sprintf("%s TXT %q\n", name, text) }

func checker(t testing.TB, zone string) (*Checker, *dnstest.Server) {
	t.Helper()
	server := dnstest.Start(t, zone)
	resolver, err := dns.New(server.Addr)
	testkit.NoError(t, err)
	return New(Config{DNS: resolver, Timeout: time.Minute}), server
}

func mailFrom(domain string) string {
	return "From: Ann <ann@" + domain + ">\r\nSubject: hello\r\n\r\nText.\r\n"
}

func signed(t testing.TB, raw string, o dkim.SignOptions) string {
	t.Helper()
	o.Signer, o.Selector = testKey, "s"
	var b bytes.Buffer
	testkit.NoError(t, dkim.Sign(&b, strings.NewReader(raw), &o))
	return b.String()
}

// The checks parse strangers' input outside the session's goroutine. A result in place of the
// panic could reject genuine mail for good.
func TestPanicReachesTheCaller(t *testing.T) {
	c := New(Config{Timeout: time.Minute}) // without a resolver, each lookup panics
	genuine := signed(t, mailFrom("x.example"), dkim.SignOptions{Domain: "x.example"})
	for _, raw := range []string{genuine, "From: a@x.example b@y.example <\r\n\r\n"} {
		caught := boundary.Catch(func() { c.Check(t.Context(), Envelope{Client: client, From: "a@x.example"}, []byte(raw)) })
		if caught == nil {
			t.Errorf("%.30q got a result", raw)
		}
	}
}

func TestSPF(t *testing.T) {
	c, server := checker(t, txt("ip.example", "v=spf1 ip4:192.0.2.0/24 ip6:2001:db8::1 -all")+
		txt("soft.example", "v=spf1 ~all")+txt("bad.example", "v=spf1 nonsense")+
		txt("mx.example", "v=spf1 mx -all")+"mx.example MX 1 host.example\nhost.example A 192.0.2.1\nhost.example AAAA 2001:db8::1\n"+
		txt("include.example", "v=spf1 include:down.example -all")+txt("a.example", "v=spf1 a:down.example -all")+
		txt("exists.example", "v=spf1 exists:%{l}.example -all")+txt("loop.example", "v=spf1 include:loop.example")+
		txt("ptr.example", "v=spf1 ptr:host.example -all")+"1.2.0.192.in-addr.arpa PTR host.example\n"+
		`long.example TXT "v=spf1 +all"`+strings.Repeat(` "`+strings.Repeat(" ", 250)+`"`, 40))
	server.Fail("down.example", true)
	for _, x := range []struct {
		ip, helo, from string
		want           SPF
	}{
		{"192.0.2.1", "x", "a@IP.example", SPF{Pass, "ip.example", false}},
		{"::ffff:192.0.2.1", "x", "a@mx.example", SPF{Pass, "mx.example", false}},
		{"2001:db8::1", "x", "a@mx.example", SPF{Pass, "mx.example", false}},
		{"2001:db8::2", "x", "a@mx.example", SPF{Fail, "mx.example", false}},
		{"2001:db8::2", "x", "host@exists.example", SPF{Pass, "exists.example", false}},
		{"198.51.100.1", "x", "a@ip.example", SPF{Fail, "ip.example", false}},
		{"192.0.2.1", "x", "a@ptr.example", SPF{Pass, "ptr.example", false}},
		{"192.0.2.1", "x", `"a@ip.example"@soft.example`, SPF{SoftFail, "soft.example", false}},
		{"192.0.2.1", "ip.example", "", SPF{Pass, "ip.example", true}},
		{"192.0.2.1", "[192.0.2.1]", "", SPF{None, "", true}},
		{"192.0.2.1", "ip.example", "a@missing.example", SPF{None, "missing.example", false}},
		{"192.0.2.1", "x", "a@bad.example", SPF{PermError, "bad.example", false}},
		{"192.0.2.1", "x", "a@loop.example", SPF{PermError, "loop.example", false}},
		{"192.0.2.1", "x", "a@long.example", SPF{PermError, "long.example", false}},
		{"192.0.2.1", "x", "a@down.example", SPF{TempError, "down.example", false}},
		{"192.0.2.1", "x", "a@include.example", SPF{TempError, "include.example", false}},
		{"192.0.2.1", "x", "a@a.example", SPF{TempError, "a.example", false}},
	} {
		if got := c.Check(t.Context(), Envelope{Client: netip.MustParseAddr(x.ip), Helo: x.helo, From: x.from}, []byte(mailFrom("x.example"))).SPF; got != x.want {
			t.Errorf("%s from %s: got %v, want %v", x.from, x.ip, got, x.want)
		}
	}
}

func TestReverseDNS(t *testing.T) {
	c, server := checker(t, `1.2.0.192.in-addr.arpa PTR down.example
		1.2.0.192.in-addr.arpa PTR Host.example
		2.2.0.192.in-addr.arpa PTR host.example
		3.2.0.192.in-addr.arpa PTR down.example
		host.example A 192.0.2.1`)
	server.Fail("down.example", true)
	server.Fail("5.2.0.192.in-addr.arpa", true)
	for i, want := range []ReverseDNS{{Pass, "host.example"}, {Fail, ""}, {TempError, ""}, {PermError, ""}, {TempError, ""}} {
		if got := c.checkReverseDNS(t.Context(), netip.AddrFrom4([4]byte{192, 0, 2, byte(i + 1)})); got != want {
			t.Errorf("address %d: got %v, want %v", i+1, got, want)
		}
	}
}

func TestDKIM(t *testing.T) {
	c, server := checker(t, txt("s._domainkey.a.example", keyText)+txt("s._domainkey.a.example", "v=spf1 -all")+
		txt("s._domainkey.strict.example", keyText+"; t=x:s")+txt("s._domainkey.revoked.example", "v=DKIM1; p="))
	server.Fail("down.example", true)
	plain := mailFrom("a.example")
	by := func(domain, identity string) string {
		return signed(t, plain, dkim.SignOptions{Domain: domain, Identifier: identity})
	}
	good := by("a.example", "")
	field := strings.TrimSuffix(good, plain)
	tagged := func(tag string) string { return strings.Replace(good, "Signature:", "Signature: "+tag+";", 1) }
	for name, x := range map[string]struct {
		raw  string
		want []Status
	}{
		"unsigned":          {plain, nil},
		"good":              {good, []Status{Pass}},
		"field added above": {"Subject: other\r\n" + good, []Status{Pass}},
		"field added below": {strings.Replace(good, "\r\n\r\n", "\r\nSubject: other\r\n\r\n", 1), []Status{Fail}},
		"body changed":      {good + "More.\r\n", []Status{Fail}},
		"no body":           {strings.TrimSuffix(signed(t, "From: a@a.example\r\n\r\n", dkim.SignOptions{Domain: "a.example"}), "\r\n"), []Status{Pass}},
		"signed signature":  {signed(t, good, dkim.SignOptions{Domain: "a.example"}), []Status{Pass, Pass}},
		"subdomain":         {by("a.example", "@sub.a.example"), []Status{Pass}},
		"strict key":        {by("strict.example", "ann@strict.example"), []Status{Pass}},
		"strict subdomain":  {by("strict.example", "@sub.strict.example"), []Status{PermError}},
		"foreign identity":  {by("a.example", "@b.example"), []Status{PermError}},
		"revoked":           {by("revoked.example", ""), []Status{PermError}},
		"no key":            {by("b.example", ""), []Status{PermError}},
		"DNS failure":       {by("down.example", ""), []Status{TempError}},
		"expired":           {signed(t, plain, dkim.SignOptions{Domain: "a.example", Expiration: time.Unix(1e9, 0)}), []Status{PermError}},
		"length tag":        {tagged("l=7"), []Status{Ignored}},
		"second domain":     {tagged("d=strict.example"), []Status{PermError}},
		"many names":        {tagged("h=from" + strings.Repeat(":x", maxSigned)), []Status{Ignored}},
		"many empty lines":  {good + strings.Repeat("\r\n", 1<<16), []Status{Pass}},
		"garbage first":     {"DKIM-Signature: ?\r\n" + good, []Status{PermError, Pass}},
		"many signatures":   {strings.Repeat(field, 100) + plain, slices.Repeat([]Status{Pass}, maxSignatures)},
	} {
		var got []Status
		r := c.Check(t.Context(), Envelope{Client: client}, []byte(x.raw))
		for _, s := range r.DKIM {
			got = append(got, s.Status)
		}
		if !slices.Equal(got, x.want) {
			t.Errorf("%s: got %v, want %v", name, r.DKIM, x.want)
		}
	}
}

func TestDMARC(t *testing.T) {
	zone := "www.org.example A 192.0.2.9\n" + txt("_dmarc.two.org.example", "v=DMARC1; p=none; a=b")
	for domain, record := range map[string]string{
		"org.example": "p=reject; sp=none; np=quarantine", "own.org.example": "p=quarantine; sp=reject", "two.org.example": "p=reject",
		"apart.org.example": "p=reject; psd=n", "strict.example": "p=reject; adkim=s; aspf=s",
		"trial.example": "p=reject; t=y", "pct.example": "p=quarantine; pct=0", "half.example": "p=reject; pct=50",
		"typo.example": "p=rejected", "report.example": "p=reject; sp=x; rua=mailto:a@report.example", "bare.example": "",
		"suffix.example": "p=none; sp=reject; psd=y", "b.suffix.example": "p=quarantine", "own.broken": "p=reject",
	} {
		zone += txt("_dmarc."+domain, "v=DMARC1; "+record)
	}
	for _, domain := range []string{"org.example", "a.org.example", "apart.org.example", "strict.example", "a.strict.example",
		"a.suffix.example", "x.a.suffix.example", "none.example", "evil.example", "own.broken", "a.own.broken", "xorg.example"} {
		zone += txt(domain, "v=spf1 +all") + txt("s._domainkey."+domain, keyText)
	}
	c, server := checker(t, zone)
	for _, name := range []string{"down.org.example", "down.example", "_dmarc.evil.example", "_dmarc.broken"} {
		server.Fail(name, true)
	}
	for _, x := range []struct {
		from, by string // by is the domain that SPF or DKIM checks
		status   Status
		action   Action
		policy   string
		auth     bool
	}{
		{"org.example", "org.example", Pass, "", "org.example", true},
		{"org.example", "a.org.example", Pass, "", "org.example", true},
		{"own.org.example", "a.org.example", Pass, "", "own.org.example", true},
		{"org.example", "xorg.example", Fail, Reject, "org.example", false},
		{"www.org.example", "none.example", Fail, Deliver, "org.example", false},
		{"missing.org.example", "none.example", Fail, Quarantine, "org.example", false},
		{"own.org.example", "none.example", Fail, Quarantine, "own.org.example", false},
		{"x.own.org.example", "none.example", Fail, Quarantine, "org.example", false}, // a record on the way does not count
		{"two.org.example", "org.example", Pass, "", "org.example", true},
		{"org.example", "apart.org.example", Fail, Reject, "org.example", false},
		{"x.apart.org.example", "org.example", Fail, Reject, "apart.org.example", false},
		{"strict.example", "strict.example", Pass, "", "strict.example", true},
		{"strict.example", "a.strict.example", Fail, Reject, "strict.example", false},
		{"trial.example", "none.example", Fail, Quarantine, "trial.example", false},
		{"pct.example", "none.example", Fail, Deliver, "pct.example", false},
		{"half.example", "none.example", Fail, Reject, "half.example", false},
		{"typo.example", "none.example", PermError, "", "", false},
		{"report.example", "none.example", Fail, Deliver, "report.example", false},
		{"bare.example", "none.example", Fail, Deliver, "bare.example", false},
		{"a.suffix.example", "x.a.suffix.example", Pass, "", "suffix.example", true},
		{"c.suffix.example", "a.suffix.example", Fail, Reject, "suffix.example", false},
		{"x.b.suffix.example", "a.suffix.example", Fail, Quarantine, "b.suffix.example", false},
		{"none.example", "none.example", None, "", "", true},
		{"none.example", "org.example", None, "", "", false},
		// DNS trouble is neither pass nor fail, unless only the forger's domain has it.
		{"down.example", "none.example", TempError, "", "", false},
		{"org.example", "down.org.example", TempError, "", "org.example", false},
		{"org.example", "down.example", Fail, Reject, "org.example", false},
		{"org.example", "evil.example", Fail, Reject, "org.example", false},
		{"own.broken", "own.broken", Pass, "", "own.broken", true},
		{"own.broken", "a.own.broken", TempError, "", "own.broken", false},
		{"own.broken", "none.example", Fail, Reject, "own.broken", false},
	} {
		raw := mailFrom(x.from)
		for method, r := range map[string]Result{
			"SPF":  c.Check(t.Context(), Envelope{Client: client, Helo: "", From: "a@" + x.by}, []byte(raw)),
			"DKIM": c.Check(t.Context(), Envelope{Client: client}, []byte(signed(t, raw, dkim.SignOptions{Domain: x.by}))),
		} {
			d, policy := r.DMARC, ""
			if d.Record != nil {
				policy = d.Record.Domain
			}
			if d.Status != x.status || d.Disposition != x.action || policy != x.policy || r.Authenticated != x.auth ||
				d.SPFAligned != (x.auth && method == "SPF") || d.DKIMAligned != (x.auth && method == "DKIM") {
				t.Errorf("%s: got %+v of %q, want %+v", method, d, policy, x)
			}
		}
	}
}

func TestWalkIsBounded(t *testing.T) {
	c, server := checker(t, txt("_dmarc.example.com", "v=DMARC1; p=reject"))
	org, _, err := walkDNSTree(t.Context(), c.cfg.DNS, strings.Repeat("a.", 100)+"example.com")
	if org != "example.com" || err != nil || server.Queries() != 8 {
		t.Errorf("got %q, %v after %d queries", org, err, server.Queries())
	}
}

func TestAuthor(t *testing.T) {
	for header, want := range map[string]string{
		"From: a@Example.COM": "example.com", "fROM : a@räksmörgås.se": "xn--rksmrgs-5wao1o.se", "From\r\n : a@x.example": "x.example",
		`From: "a@bank.example" <a@x.example>`: "x.example", "From: Doe, Jo <a@x.example>": "",
		"From: a@x.example, b@x.example": "x.example", "From: MAILER-DAEMON": "", "From: a@[192.0.2.1]": "", "From: <>": "",
		"Subject: x": "bad", "From: a@x.example, b@y.example": "bad", "From: a@x.example\r\nFrom\r\n\t: a@x.example": "bad",
	} {
		got, _, bad := authorDomain([]byte(header + "\r\n\r\nFrom: a@body.example\r\n"))
		if bad {
			got = "bad"
		}
		if got != want {
			t.Errorf("%q: got %q, want %q", header, got, want)
		}
	}
}

func TestTrustedClientsCauseNoQuery(t *testing.T) {
	c, server := checker(t, "")
	c.cfg.Trusted = []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}
	for _, addr := range []netip.Addr{{}, client, netip.MustParseAddr("::ffff:192.0.2.7")} {
		if r := c.Check(t.Context(), Envelope{Client: addr, Helo: "x.example", From: "a@x.example"}, []byte(mailFrom("x.example"))); r.Ran() || server.Queries() > 0 {
			t.Errorf("%v was checked: %+v", addr, r)
		}
	}
}

func TestSilentServer(t *testing.T) {
	silent, err := net.ListenPacket("udp", "127.0.0.1:0")
	testkit.NoError(t, err)
	defer silent.Close()
	resolver, err := dns.New(silent.LocalAddr().String())
	testkit.NoError(t, err)
	c := New(Config{DNS: resolver, Timeout: 10 * time.Millisecond})
	r := c.Check(t.Context(), Envelope{Client: client, Helo: "x", From: "a@a.example"}, []byte(signed(t, mailFrom("a.example"), dkim.SignOptions{Domain: "a.example"})))
	counts := c.Counts()
	for _, method := range []string{"spf", "dkim", "dmarc", "iprev"} {
		if counts[Count{method, TempError}] != 1 {
			t.Errorf("%s is no temporary error: %+v", method, r)
		}
	}
}

func TestField(t *testing.T) {
	r := Result{
		From: "a.example", Client: netip.MustParseAddr("2001:db8::1"), SPF: SPF{SoftFail, "list.example", false},
		DKIM: []Signature{
			{Pass, "list.example", "s1", "list.example", "ab/+CD12", "", nil, nil, false},
			{Fail, "a.example", "s2", "sub.a.example", "abcdefgh", "body changed", nil, nil, false},
		},
		DMARC: DMARC{Status: Fail, Disposition: Reject}, ReverseDNS: ReverseDNS{Pass, "mx.list.example"},
	}
	const want = `Authentication-Results: example.org;
	dmarc=fail header.from=a.example policy.dmarc=reject;
	dkim=pass header.d=list.example header.i=@list.example
	 header.s=s1 header.b="ab/+CD12";
	dkim=fail reason="body changed" header.d=a.example header.i=@sub.a.example
	 header.s=s2 header.b="abcdefgh";
	spf=softfail smtp.mailfrom=list.example;
	iprev=pass (mx.list.example) policy.iprev="2001:db8::1"`
	if got := r.Field("example.org"); got != strings.ReplaceAll(want, "\n", "\r\n") {
		t.Errorf("got\n%s", got)
	}
}

func TestDestinations(t *testing.T) {
	c, server := checker(t, "")
	server.Fail("down.example", true)
	consent := txt("a.example._report._dmarc.yes.example", "v=DMARC1") +
		txt("a.example._report._dmarc.other.example", "v=DMARC1; rua=mailto:new@other.example") +
		txt("a.example._report._dmarc.loop.example", "v=DMARC1; rua=mailto:victim@no.example") +
		txt("a.example._report._dmarc.no.example", "v=spf1 -all")
	for rua, want := range map[string]string{
		"mailto:r@a.example!10m, MAILTO:r%2Bx@Sub.A.example?subject=x":                                   "r@a.example r+x@sub.a.example",
		"mailto:r@no.example,mailto:r@yes.example":                                                       "r@yes.example",
		"mailto:r@other.example,mailto:r@loop.example":                                                   "new@other.example",
		"https://a.example/r,mailto:r%0D%0ABcc:x@a.example":                                              "",
		"mailto:r@down.example,mailto:r@a.example":                                                       "r@a.example error",
		"mailto:1@a.example,mailto:1@a.example,mailto:2@a.example,mailto:3@a.example,mailto:4@a.example": "1@a.example 2@a.example 3@a.example",
	} {
		server.Set(consent + txt("_dmarc.a.example", "v=DMARC1; p=none; rua="+rua))
		_, to, err := Destinations(t.Context(), c.cfg.DNS, "a.example")
		if err != nil {
			to = append(to, "error")
		}
		if got := strings.Join(to, " "); got != want {
			t.Errorf("%s: got %q, want %q", rua, got, want)
		}
	}
}

func TestWantsReport(t *testing.T) {
	c, _ := checker(t, txt("_dmarc.example", "v=DMARC1; p=none; psd=y; rua=mailto:r@nic.example")+
		txt("_dmarc.a.example", "v=DMARC1; p=none; rua=mailto:r@a.example")+txt("_dmarc.c.example", "v=DMARC1; p=none"))
	for from, want := range map[string]bool{"x.a.example": true, "b.example": false, "c.example": false} {
		if r := c.Check(t.Context(), Envelope{Client: client}, []byte(mailFrom(from))); r.WantsReport() != want {
			t.Errorf("%s: got %t", from, !want)
		}
	}
	if r := c.Check(t.Context(), Envelope{Client: client}, []byte("Subject: Report domain: x\r\n"+mailFrom("a.example"))); r.WantsReport() {
		t.Error("a report causes a report")
	}
}

func BenchmarkCheck(b *testing.B) {
	zone := txt("a.example", "v=spf1 ip4:192.0.2.1 -all") + txt("s._domainkey.a.example", keyText) + txt("_dmarc.a.example", "v=DMARC1; p=reject")
	c, _ := checker(b, "$TTL 3600\n. SOA ns. root. 1 1 1 1 3600\n"+zone)
	raw := []byte(signed(b, mailFrom("a.example")+strings.Repeat("Some words of text in a line.\r\n", 300), dkim.SignOptions{Domain: "a.example"}))
	for b.Loop() {
		if r := c.Check(b.Context(), Envelope{Client: client, Helo: "a.example", From: "a@a.example"}, raw); !r.DMARC.DKIMAligned {
			b.Fatal(r)
		}
	}
}
