package mailauth

import (
	"context"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"math/big"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"altmail.se/altmail/frontend/dns/dnstest"
)

const (
	reverseName = "1.2.0.192.in-addr.arpa"
	// shortTimeout ends the wait for a server that never answers.
	shortTimeout = time.Second
)

// longTXT is txt for a text of more than 255 bytes.
func longTXT(name, text string) string {
	record := name + " TXT"
	for ; len(text) > 255; text = text[255:] {
		record += fmt.Sprintf(" %q", text[:255])
	}
	return record + fmt.Sprintf(" %q\n", text)
}

func TestSenderCannotMakeSPFTemporary(t *testing.T) {
	const allowed, other = "v=spf1 ip4:192.0.2.1 -all", "v=spf1 ip4:203.0.113.1 -all"
	silence := func(name, kind string) func(*dnstest.Server) {
		return func(s *dnstest.Server) { s.FailType(name, kind, dnstest.Silence) }
	}
	fail := func(name string) func(*dnstest.Server) { return func(s *dnstest.Server) { s.Fail(name, true) } }
	for name, x := range map[string]struct {
		term, included string
		fault          func(*dnstest.Server)
		want           Status
	}{
		"silent reverse zone": {"ptr", other, silence(reverseName, "PTR"), Fail},
		"silent host name":    {"ptr", other, silence("host.forger.example", "A"), Fail},
		"silent greeting":     {"a:%{h}", other, silence("host.forger.example", "A"), Fail},
		"failing local part":  {"exists:%{l}.users.bank.example", other, fail("ann.users.bank.example"), Fail},
		"genuine and silent":  {"ptr", allowed, silence(reverseName, "PTR"), Pass},
		"the domain's outage": {"exists:%{l}.users.bank.example", other, fail("users.bank.example"), TempError},
		"outage after ptr":    {"ptr", other, fail("out.bank.example"), TempError},
		"stand-in passes":     {"exists:%{l}.users.bank.example", allowed, fail("ann.users.bank.example"), TempError},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, server := checker(t, txt("_dmarc.bank.example", "v=DMARC1; p=reject")+reverseName+" PTR host.forger.example\n"+
				txt("bank.example", "v=spf1 "+x.term+" include:out.bank.example -all")+txt("out.bank.example", x.included))
			c.cfg.Timeout = shortTimeout
			x.fault(server)
			r := c.Check(t.Context(), Envelope{Client: client, Helo: "host.forger.example", From: "ann@bank.example"}, []byte(mailFrom("bank.example")))
			if r.SPF.Status != x.want || r.DMARC.Status != x.want {
				t.Errorf("spf=%s dmarc=%s, want %s", r.SPF.Status, r.DMARC.Status, x.want)
			}
		})
	}
}

// DNS libraries write some characters of a name with an escape.
func TestOddLocalPartIsNoDNSFailure(t *testing.T) {
	c, _ := checker(t, txt("bank.example", "v=spf1 exists:%{l}.bank.example -all")+`o\'neil.bank.example A 127.0.0.2`)
	for local, want := range map[string]Status{"o'neil": Pass, "o'hara": Fail, `"a b"`: Fail, "åsa": Fail} {
		r := c.Check(t.Context(), Envelope{Client: client, From: local + "@bank.example"}, []byte(mailFrom("bank.example")))
		if r.SPF.Status != want {
			t.Errorf("%s: got %s, want %s", local, r.SPF.Status, want)
		}
	}
}

func TestLongSPFTermIsRefused(t *testing.T) {
	c, _ := checker(t, longTXT("a.example", "v=spf1 exists:"+strings.Repeat("%{s}", 1000)+" +all"))
	if r := c.Check(t.Context(), Envelope{Client: client, From: "a@a.example"}, []byte(mailFrom("a.example"))); r.SPF.Status != PermError {
		t.Errorf("got %s", r.SPF.Status)
	}
}

// Other organisations may have names below the author's domain.
func TestSenderCannotMakeAlignmentTemporary(t *testing.T) {
	zone := txt("_dmarc.org.example", "v=DMARC1; p=reject") + txt("_dmarc.apart.org.example", "v=DMARC1; p=none; psd=n") +
		txt("_dmarc.users.org.example", "v=DMARC1; p=none; psd=y") + txt("_dmarc.suffix.example", "v=DMARC1; p=reject; psd=y") +
		txt("apart.org.example", "v=spf1 +all") + txt("mail.org.example", "v=spf1 +all")
	for _, x := range []struct {
		from, by string
		want     Status
	}{
		{"org.example", "apart.org.example", Fail},
		{"org.example", "down.users.org.example", Fail},
		{"org.example", "down.apart.org.example", Fail},
		{"suffix.example", "down.suffix.example", Fail},
		{"org.example", "mail.org.example", Pass},
	} {
		t.Run(x.by, func(t *testing.T) {
			t.Parallel()
			c, server := checker(t, zone)
			c.cfg.Timeout = shortTimeout
			server.FailType(reverseName, "PTR", dnstest.Silence)
			if strings.HasPrefix(x.by, "down.") {
				server.FailType(x.by, "TXT", dnstest.Silence)
				server.FailType("_dmarc."+x.by, "TXT", dnstest.Silence)
			}
			if r := c.Check(t.Context(), Envelope{Client: client, From: "a@" + x.by}, []byte(mailFrom(x.from))); r.DMARC.Status != x.want {
				t.Errorf("got %s, want %s", r.DMARC.Status, x.want)
			}
		})
	}
}

func TestKeysHaveBudget(t *testing.T) {
	for _, x := range []struct {
		bits, exponent, keys int
		want                 Status // Fail: all keys were tried
	}{
		{2048, 65537, maxKeys, Fail}, {4096, 65537, maxKeys, Fail}, {4096, 1<<31 - 1, 1, Fail}, {8192, 65537, 1, Fail},
		{4096, 1<<31 - 1, 2, Ignored}, {8192, 65537, 2, Ignored}, {8192, 1<<31 - 1, 1, Ignored}, {16384, 65537, 1, Ignored},
	} {
		zone := ""
		for i := range x.keys {
			modulus := new(big.Int).SetBit(big.NewInt(int64(2*i+1)), x.bits-1, 1)
			der := x509.MarshalPKCS1PublicKey(&rsa.PublicKey{N: modulus, E: x.exponent})
			zone += longTXT("s._domainkey.a.example", "p="+base64.StdEncoding.EncodeToString(der))
		}
		c, _ := checker(t, zone)
		field := fmt.Sprintf("DKIM-Signature: v=1; a=rsa-sha256; d=a.example; s=s; h=From; bh=%s; b=%s\r\n",
			base64.StdEncoding.EncodeToString(hashBody([]byte("Text."), false)), base64.StdEncoding.EncodeToString(make([]byte, x.bits/8)))
		if s := c.Check(t.Context(), Envelope{Client: client}, []byte(field+mailFrom("a.example"))).DKIM[0]; s.Status != x.want {
			t.Errorf("%+v: got %s (%s)", x, s.Status, s.Reason)
		}
	}
}

// Each signature must not cost another pass over all fields.
func TestManyFieldsAreReadOnce(t *testing.T) {
	const fields = 20_000
	c, _ := checker(t, txt("s._domainkey.a.example", keyText))
	plain := mailFrom("a.example")
	field := strings.TrimSuffix(signed(t, plain, dkim.SignOptions{Domain: "a.example"}), plain)
	raw := []byte(strings.Repeat(field, maxSignatures) + strings.Repeat("X-A: b\r\n", fields) + plain)
	allocations := testing.AllocsPerRun(1, func() {
		if r := c.Check(t.Context(), Envelope{Client: client}, raw); r.BestDKIM() != Pass {
			t.Errorf("got %+v", r.DKIM)
		}
	})
	if allocations > 3*fields {
		t.Errorf("%.0f allocations for %d fields", allocations, fields)
	}
}

func TestKeyInTestModeCountsAsUnsigned(t *testing.T) {
	c, _ := checker(t, txt("s._domainkey.a.example", keyText+"; t=s:Y")+txt("_dmarc.a.example", "v=DMARC1; p=reject"))
	raw := signed(t, mailFrom("a.example"), dkim.SignOptions{Domain: "a.example"})
	for _, raw := range []string{raw, raw + "More.\r\n"} {
		if r := c.Check(t.Context(), Envelope{Client: client}, []byte(raw)); r.DKIM[0].Status != Ignored || r.DMARC.Status != Fail {
			t.Errorf("dkim=%s dmarc=%s", r.DKIM[0].Status, r.DMARC.Status)
		}
	}
}

// In turn, the queries for a deep subdomain would multiply the delay of the author's name server.
func TestDeepWalkAsksAtOnce(t *testing.T) {
	const domain = "a.b.c.d.e.f.bank.example"
	c, server := checker(t, "")
	server.FailType("_dmarc."+domain, "TXT", dnstest.Silence)
	ctx, cancel := context.WithTimeout(t.Context(), shortTimeout)
	defer cancel()
	if _, _, err := walkDNSTree(ctx, c.cfg.DNS, domain); err == nil || server.Queries() < 8 {
		t.Errorf("got %v after %d queries", err, server.Queries())
	}
}
