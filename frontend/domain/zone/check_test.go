package zone

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/dns/dnstest"
)

const provider, customer = "example.net", "example.org"

func newHost(n int) Host {
	name, a := fmt.Sprintf("node%d.example.net", n), netip.AddrFrom4([4]byte{192, 0, 2, byte(n)})
	return Host{Node: fmt.Sprint("node", n), Name: name, Addrs: []netip.Addr{a}, Senders: []Origin{{name, a}}}
}

func newCluster() *Cluster {
	return &Cluster{
		Provider: provider, MailHost: "mail.example.net", PolicyID: "abc", Keys: []string{strings.Repeat("ab", 32)}, Issuers: []string{"ca.example"},
		Hosts: []Host{newHost(1), newHost(2)}, Former: []Host{newHost(3)},
	}
}

func buildZone(c *Cluster, domain string) *Zone {
	if domain == customer {
		return c.Build(domain, []Record{NewKeyRecord("k._domainkey."+customer, "CNAME", "k._domainkey."+provider, "", Required)})
	}
	return c.Build(domain, []Record{NewKeyRecord("k._domainkey."+provider, "TXT", "v=DKIM1; k=rsa; p="+strings.Repeat("AbCd", 98), "", Required)})
}

func formatZones(c *Cluster) (text string) {
	for _, r := range slices.Concat(buildZone(c, provider).Records, buildZone(c, customer).Records) {
		text += r.String() + "\n"
	}
	return text + "1.2.0.192.in-addr.arpa. 3600 IN PTR node1.example.net.\n2.2.0.192.in-addr.arpa. 3600 IN PTR node2.example.net.\n"
}

func newClient(t testing.TB, s *dnstest.Server) Client {
	resolver, err := dns.New(s.Addr)
	testkit.NoError(t, err)
	return Client{resolver, func(a netip.Addr) bool { return !a.IsLoopback() }}
}

func checkBoth(t *testing.T, client Client, c *Cluster) []Finding {
	return append(client.Check(t.Context(), c, buildZone(c, provider)).Findings, client.Check(t.Context(), c, buildZone(c, customer)).Findings...)
}

func TestExtraHosts(t *testing.T) {
	c := newCluster()
	server := dnstest.Start(t, formatZones(c))
	client := newClient(t, server)
	c.ExtraHosts = []string{
		"imap.example.net", "smtp.example.org", "pop.example.com", "example.com",
		c.MailHost, "node1.example.net", "autoconfig.example.net",
	}
	var added []string
	for _, f := range checkBoth(t, client, c) {
		added = append(added, f.Add...)
	}
	slices.Sort(added)
	want := []string{
		"example.com. 60 IN A 192.0.2.1",
		"example.com. 60 IN A 192.0.2.2",
		"imap.example.net. 3600 IN CNAME mail.example.net.",
		"pop.example.com. 3600 IN CNAME mail.example.net.",
		"smtp.example.org. 3600 IN CNAME mail.example.net.",
	}
	if !slices.Equal(slices.Compact(added), want) {
		t.Fatalf("the check asks for %q", added)
	}
	server.Add(strings.Join(want, "\n"))
	if left := checkBoth(t, client, c); len(left) > 0 {
		t.Errorf("with those records: %+v", left)
	}
}

// Each fault must be named, and the printed lines must repair it.
func TestFaults(t *testing.T) {
	s, c := dnstest.Start(t, ""), newCluster()
	client, good := newClient(t, s), formatZones(c)
	const other = "\nother.example. TXT \"v=spf1 a mx a:a.example a:b.example a:c.example -all\"\n" +
		"a.example. A 198.51.100.1\nb.example. A 198.51.100.1\nc.example. A 198.51.100.1\n"
	for _, x := range []struct{ old, new, want string }{
		{`mail.* A 192.0.2.2`, "", "192.0.2.2 is missing"},
		{`\z`, "mail.example.net. 60 IN A 192.0.2.9", "not the address of a node"},
		{`\z`, "mail.example.net. 60 IN AAAA 2001:db8::9", "not the address of a node"},
		{`\z`, "mail.example.net. 60 IN A 192.0.2.3", "former address of node3"},
		{`\z`, "node3.example.net. 60 IN A 192.0.2.3", "no node has this name"},
		{`\z`, `node3.example.net. 60 IN TXT "v=spf1 include:_spf.example.net -all"`, "no node has this name"},
		{`(node1.* A) 192.0.2.1`, "$1 192.0.2.7", "192.0.2.1 is missing"},
		{`mail.* A 192.0.2.1\n.*`, "mail.example.net. 60 IN CNAME node1.example.net.", "must not be a CNAME"},
		{`example.org.* MX .*`, "", "MX: the record is missing"},
		{`\z`, "example.org. 60 IN MX 20 old.example.com.", "old.example.com. is wrong"},
		{`(example.org.* MX 10) .*`, "$1 .", "target . is wrong"},
		{`(example.org.* MX 10) .*`, "$1 autoconfig.example.org.", "is a CNAME"},
		{`(example.org.* MX .*)`, "${1}example.org.", "without the final dot"},
		{`(_imaps._tcp.example.org.* 993) .*`, "$1 autoconfig.example.org.", "is a CNAME"},
		{`0 1 993`, "0 1 143", "port is 143"},
		{`_submission._tcp.example.net.*`, "", "SRV: the record is missing"},
		{`example.org.*spf1.*`, "", "TXT: the record is missing"},
		{`\z`, `example.org. 60 IN TXT "v=spf1 ip4:198.51.100.1 -all"`, "2 SPF records"},
		{` ip4:192.0.2.2 ~all`, " ~all", "does not allow our address 192.0.2.2"},
		{` ip4:192.0.2.2 ~all`, " ip4:192.0.2.2 ip4:192.0.2.3 ~all", "no longer the address"},
		{`include:_spf.example.net`, "ip4:198.51.100.1", "does not allow"},
		{`include:_spf.example.net ~all`, "-all include:_spf.example.net", "does not allow"},
		{`net ~all`, "net +all", "everybody"},
		{`net ~all"`, `net include:other.example include:other.example. ~all"`, "more than 10"},
		{`net ~all`, "net include:gone.example ~all", "has 0 SPF records"},
		{`net ~all`, "net ipv4:192.0.2.8 ~all", "invalid term"},
		{`spf1 include`, `spf1" "include`, "must begin with v=spf1"},
		{`p=AbCd`, "p=XbCd", "not our DKIM key"},
		{`(p=AbCd[^"]*") ".*`, "$1", "truncated"},
		{`k=rsa`, "k=dsa", "needs k=rsa"},
		{`\z`, `k._domainkey.example.net. 60 IN TXT "v=DKIM1; p=AAAA"`, "2 DKIM records"},
		{`CNAME k._domainkey.example.net.`, "CNAME k._domainkey.example.com.", "does not lead to"},
		{`CNAME k._domainkey.example.net.`, "CNAME k._domainkey.example.net.example.org.", "without the final dot"},
		{`_dmarc.example.org.`, "_dmarc.example.org.example.org.", "without the final dot"},
		{`\z`, `_dmarc.example.org. 60 IN TXT "v=DMARC1; p=reject"`, "2 DMARC records"},
		{`p=none`, "p=nothing", "policy must be"},
		{`v=DMARC1; p=none`, "p=none; v=DMARC1", "must begin"},
		{`p=none; rua=mailto:`, "p=none; rua=", "mailto:ADDRESS"},
		{`p=none;`, "p=none; reject;", "malformed"},
		{`TLSRPTv1; rua`, "TLSRPTv1; ruf", "rua=mailto"},
		{`id=abc`, "id=old", "current MTA-STS policy"},
		{`(mta-sts.example.org.* CNAME) mail.*`, "$1 www.example.com.", "does not lead to"},
		{`3 1 1 ab`, "3 1 1 ", "31 bytes"},
		{`3 1 1 ab`, "3 1 1 cd", "not the digest of a key"},
		{`(mail.* issue) .*`, `$1 "other.example"`, "forbid our certificate authority"},
		{`mail.* issue .*`, `example.net. 60 IN CAA 0 issue ";"`, "CAA records of example.net forbid"},
		{`1.2.0.192.*`, "", "reverse name of 192.0.2.1"},
		{`PTR node2.example.net.`, "PTR static.hoster.example.", "reverse name of 192.0.2.2"},
		{`net ~all`, "net ip4:0.0.0.0/0 ~all", "everybody"},
		{`net ~all`, "net ip6:::/0 ~all", "everybody"},
		{`spf1 include`, "spf1 a:a.gone.example mx:b.gone.example a:c.gone.example include", "more than 2 names"},
		{`spf1 include`, "spf1 ip4:0.0.0.0/0 include", "lets everybody send"},
		{`net ~all`, "net " + strings.Repeat("ptr exists:%{i}.example ", 5) + "~all", "more than 10"},
		{`spf1 include`, "spf1 ptr exists:a.gone.example a:%{i}.gone.example include:%{d}.gone.example include", ""},
		{`spf1 include`, "spf1 a: include", "SPF is invalid"},
		{`ip4:192.0.2.1 ip4:192.0.2.2`, "include:_spf.example.net", "more than 10"},
		{`k=rsa`, "t=s:y", "t=y"},
		{`3 1 1 ab`, "3 0 1 ab", "must be 3 1 1"},
		{`(mail.* issue) .*`, `$1 "ca.example; validationmethods=dns-01"`, "forbid our certificate authority"},
		{`mail.example.net. 60 IN A`, "mail.example.net. 86400 IN A", "TTL"},
		{`(mta-sts.example.org.) \d+ IN CNAME mail.*`, "$1 60 IN A 192.0.2.1\n$1 60 IN A 192.0.2.2\n$1 60 IN AAAA 2001:db8::9", "does not lead to"},
		{`(autoconfig.example.org.) .*`, "$1 60 IN AAAA 2001:db8::9", "does not lead to"},
		// These mean the same.
		{`\z`, "_25._tcp.mail.example.net. TLSA 2 1 1 " + strings.Repeat("cd", 32), ""},
		{`(mail.* issue) .*`, `$1 "ca.example; validationmethods=dns-01,http-01"`, ""},
		{`(mta-sts.example.org.) \d+ IN CNAME mail.*`, "$1 60 IN A 192.0.2.1\n$1 60 IN A 192.0.2.2", ""},
		{`spf1 include`, "spf1 a:a.gone.example a:node1.example.net include", ""},
		{`p=none; rua=[^"]*`, "P = reject ;adkim=s; pct=100; rua=mailto:a@example.com,mailto:b@example.com;", ""},
		{`v=spf1 include:_spf.example.net ~all"`, `V=SPF1  include:other.example Include:_SPF.example.net -all"`, ""},
		{`include:_spf.example.net ~all`, "mx ~all", ""},
		{`ip4:192.0.2.1 ip4:192.0.2.2`, "ip4:192.0.2.0/24", ""},
		{`v=DKIM1; k=rsa; p=Ab`, `h=sha256;p=" "A b`, ""},
		{`MX 10 mail`, "MX 5 MAIL", ""},
		{`(autoconfig.example.org.* CNAME) .*`, "$1 autoconfig.example.net.", ""},
		{`\z`, "example.net. TXT \"site-verification=1\"\nexample.net. CAA 0 issue \"other.example\"", ""},
	} {
		text := regexp.MustCompile("(?m)"+x.old).ReplaceAllString(good, x.new) + other
		if text == good+other {
			t.Fatalf("%q matches nothing", x.old)
		}
		s.Set(text)
		findings := checkBoth(t, client, c)
		if x.want == "" && len(findings) > 0 || x.want != "" && !slices.ContainsFunc(findings, func(f Finding) bool { return strings.Contains(f.Type+": "+f.Problem, x.want) }) {
			t.Errorf("%q: want %q, got %+v", x.new, x.want, findings)
		}
		for _, f := range findings {
			for _, line := range f.Remove {
				text = strings.Replace("\n"+text, "\n"+line+"\n", "\n", 1)
			}
			for _, line := range f.Add {
				if !strings.Contains("\n"+text, "\n"+line+"\n") {
					text += line + "\n"
				}
			}
		}
		s.Set(text)
		if rest := checkBoth(t, client, c); len(rest) > 0 {
			t.Errorf("%q: the repair %+v leaves %+v", x.new, findings, rest)
		}
	}
}

func TestRepairKeepsDMARCPolicy(t *testing.T) {
	c := newCluster()
	for published, want := range map[string]string{
		"v=DMARC1; p=reject; sp=quarantine; rua=me@example.org": `"v=DMARC1; p=reject; sp=quarantine; rua=mailto:`,
		"v=DMARC1 p=Quarantine":                                 `"v=DMARC1; p=quarantine; rua=mailto:`,
		"v=DMARC1; p=rejected":                                  `"v=DMARC1; p=none; rua=mailto:`,
	} {
		text := strings.Replace(formatZones(c), "v=DMARC1; p=none; rua=mailto:postmaster@"+customer, published, 1)
		if f := checkBoth(t, newClient(t, dnstest.Start(t, text)), c); len(f) != 1 || !strings.Contains(f[0].Add[0], want) {
			t.Errorf("%s: %+v", published, f)
		}
	}
}

// A failed lookup must not change the verdict on a zone, or cluster status would flap.
func TestFailedLookups(t *testing.T) {
	c := newCluster()
	good := formatZones(c)
	s := dnstest.Start(t, strings.Replace(good, "CNAME k._domainkey.example.net.", "CNAME k.example.org.", 1)+"k.example.org. CNAME k._domainkey.example.net.")
	client := newClient(t, s)
	s.Fail("_domainkey."+provider, true)
	if f := client.Check(t.Context(), c, buildZone(c, customer)).Findings; len(f) != 1 || !f[0].Transient {
		t.Errorf("the target of a correct alias fails: %+v", f)
	}
	c.Hosts = []Host{{Node: "node1", Name: "node1.example.net"}}
	for term, want := range map[string]int{"include:_spf.example.net": 0, "redirect=_spf.example.net": 0, "ip4:198.51.100.1": 1} {
		s.Set(strings.ReplaceAll(good, "include:_spf.example.net ~all", term))
		if f := client.Check(t.Context(), c, buildZone(c, customer)).Findings; len(f) != want {
			t.Errorf("%s, while the addresses of the nodes are unknown: %+v", term, f)
		}
	}
}

// Many hosters add a wildcard, which then answers for the omitted records.
func TestWildcardAlias(t *testing.T) {
	c := newCluster()
	text := regexp.MustCompile(`(?m)^(_dmarc|_smtp._tls)(.example.org).*`).ReplaceAllString(formatZones(c), "$1$2. CNAME example.org.")
	text += "no-such-name.example.org. CNAME example.org.\nno-such-name._tls.example.org. CNAME example.org."
	f := checkBoth(t, newClient(t, dnstest.Start(t, text)), c)
	if len(f) != 2 || f[0].Optional || !f[1].Optional || f[0].Remove != nil || f[1].Remove != nil {
		t.Errorf("%+v", f)
	}
}

func TestDeadNode(t *testing.T) {
	c := newCluster()
	good, line := formatZones(c), "mail.example.net. 60 IN A 192.0.2.2"
	s := dnstest.Start(t, good)
	client := newClient(t, s)
	c.Hosts[1].Down = true
	if f := checkBoth(t, client, c); len(f) != 1 || !f[0].Optional || !slices.Equal(f[0].Remove, []string{line}) {
		t.Errorf("while it is down: %+v", f)
	}
	s.Set(strings.Replace(good, line, "", 1))
	if f := checkBoth(t, client, c); len(f) != 0 {
		t.Errorf("after the change: %+v", f)
	}
	c.Hosts[1].Down = false
	if f := checkBoth(t, client, c); len(f) != 1 || f[0].Optional || !slices.Equal(f[0].Add, []string{line}) {
		t.Errorf("after its return: %+v", f)
	}
}

func TestOmittedOptionalRecords(t *testing.T) {
	c := newCluster()
	text := regexp.MustCompile(`(?m)^(_mta-sts|mta-sts|autoconfig|.*_tcp|_smtp._tls).example.org.*`).ReplaceAllString(formatZones(c), "")
	findings := checkBoth(t, newClient(t, dnstest.Start(t, text)), c)
	if len(findings) != 7 || slices.ContainsFunc(findings, func(f Finding) bool { return !f.Optional }) {
		t.Errorf("%+v", findings)
	}
}

func TestNameServers(t *testing.T) {
	c := newCluster()
	const head = "example.org. SOA ns1.example.org. a.example.org. 7 1 2 3 4\nexample.org. NS ns1.example.org.\nexample.org. NS ns2.example.com.\n" +
		"ns1.example.org. A 127.0.0.2\nns2.example.com. A 127.0.0.3\n"
	resolver := dnstest.Start(t, head) // its cache has none of the records
	port, good := netip.MustParseAddrPort(resolver.Addr).Port(), head+formatZones(c)
	first, second := dnstest.StartAt(t, fmt.Sprint("127.0.0.2:", port), good), dnstest.StartAt(t, fmt.Sprint("127.0.0.3:", port), good)
	client, z := newClient(t, resolver), buildZone(c, customer)
	for _, x := range []struct{ zone, want string }{
		{good, ""},
		{strings.Replace(good, "example.org. 3600 IN MX 10 mail.example.net.", "", 1), "disagree; at ns2.example.com: the record is missing"},
		{"", "ns2.example.com is lame"},
	} {
		second.Set(x.zone)
		f := client.Check(t.Context(), c, z).Findings
		if x.want == "" && len(f) > 0 || x.want != "" && (len(f) != 1 || !f[0].Transient || !strings.Contains(f[0].Problem, x.want)) {
			t.Errorf("want %q, got %+v", x.want, f)
		}
	}
	client.AddHead(t.Context(), z)
	want := "[example.org. 3600 IN SOA ns1.example.org. a.example.org. 8 1 2 3 4 example.org. 3600 IN NS ns1.example.org. " +
		"example.org. 3600 IN NS ns2.example.com. ns1.example.org. 3600 IN A 127.0.0.2]"
	if got := fmt.Sprint(z.Head); got != want {
		t.Errorf("head: %s", got)
	}
	sub := c.Build("sub."+customer, nil)
	if client.AddHead(t.Context(), sub); len(sub.Notes) != 1 || !strings.Contains(sub.Notes[0], "part of the zone example.org") {
		t.Errorf("notes of a subdomain: %q", sub.Notes)
	}
	before := first.Queries()
	client.Forbidden = func(netip.Addr) bool { return true }
	if r := client.Check(t.Context(), c, z); first.Queries() != before || len(r.Notes) != 1 {
		t.Errorf("a private address was asked; notes %q", r.Notes)
	}
	resolver.Fail(".", true)
	if f := client.Check(t.Context(), c, z).Findings; len(f) == 0 || slices.ContainsFunc(f, func(f Finding) bool { return !f.Transient }) {
		t.Errorf("a failure of DNS: %+v", f)
	}
}

func FuzzTexts(f *testing.F) {
	for _, seed := range []string{"v=spf1 a/24//64 -ip6:::1 mx:a.example redirect=b.example ~all", "v=DMARC1; p=none; rua=mailto:a@b", "v=DKIM1; p=AA"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		c := newCluster()
		v := &view{session: Client{Resolver: &dns.Resolver{}}.newSession(t.Context()), cluster: c, zone: buildZone(c, provider)}
		for _, r := range v.zone.Records {
			if !strings.HasPrefix(r.Value, "v=spf1") {
				judgeTags(r.Value, text)
			} else if _, repaired, _ := v.judgeSPF(r, []string{text}); !strings.HasPrefix(repaired, "v=spf1 ") {
				t.Errorf("repaired: %q", repaired)
			}
		}
	})
}

// The TLSA record of the automatic certificates must go when a node serves a file with another key.
func TestKeysOfFiles(t *testing.T) {
	s, c := dnstest.Start(t, ""), newCluster()
	client, good := newClient(t, s), formatZones(c)
	own, other := c.Keys[0], strings.Repeat("cd", 32)
	c.Keys, c.Served = nil, []string{own, other}
	for extra, want := range map[string]int{"": 1, "3 1 1 " + other: 0, "2 1 1 " + other: 0} {
		if s.Set(good); extra != "" {
			s.Add("_25._tcp.mail.example.net. TLSA " + extra)
		}
		if got := checkBoth(t, client, c); len(got) != want || want > 0 && (got[0].Optional || !strings.Contains(got[0].Remove[0], own)) {
			t.Errorf("with %q: %+v", extra, got)
		}
	}
}
