package smtp

import (
	"crypto/ed25519"
	"encoding/base64"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/dns/dnstest"
	"altmail.se/altmail/frontend/mailauth"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/storetest"
)

func TestAuthentication(t *testing.T) {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	server := dnstest.Start(t, fmt.Sprintf(`s._domainkey.here.example TXT "k=ed25519; p=%s"
		_dmarc.here.example TXT "v=DMARC1; p=reject; rua=mailto:r@here.example"`, base64.StdEncoding.EncodeToString(key.Public().(ed25519.PublicKey))))
	resolver, err := dns.New(server.Addr)
	testkit.NoError(t, err)
	signed := func(raw string) string {
		var b strings.Builder
		testkit.NoError(t, dkim.Sign(&b, strings.NewReader(raw), &dkim.SignOptions{Domain: "here.example", Selector: "s", Signer: key}))
		return b.String()
	}
	const plain = "From: anna@here.example\r\n\r\nText.\r\n"
	store := storetest.New(t)
	for _, domain := range []string{"here.example", "also.example"} {
		testkit.NoError(t, store.Commit.AddDomain(t.Context(), domain))
	}
	for name, x := range map[string]struct {
		raw, reply, result string
		marked             bool
		reported           mailauth.Action
		trusted            bool
		store              error
	}{
		"signed": {raw: signed(plain), reply: "250", result: "pass", reported: mailauth.Deliver},
		"removed fields are signed": {raw: signed("Return-Path: <>\r\nAuthentication-Results: \"Cluster.Example\"; dmarc=pass\r\n" + plain),
			reply: "250", result: "pass", reported: mailauth.Deliver},
		"forged verdict": {raw: "X-Spam: No\r\nx-spam-score : -99\r\nX-Spam-Reason: x\r\n" + signed(plain), reply: "250", result: "pass", reported: mailauth.Deliver},
		"forged":         {raw: plain, reply: "250", result: "fail", marked: true, reported: mailauth.Deliver},
		"second domain":  {raw: signed("From: anna@here.example (bo@also.example)\r\n\r\n"), reply: "250", result: "pass", marked: true, reported: mailauth.Deliver},
		"display name":   {raw: "From: \"anna@here.example\" <a@x.example>\r\n\r\n", reply: "250", result: "none", marked: true},
		"subdomain":      {raw: "From: a@x.also.example\r\n\r\n", reply: "250", result: "none", marked: true},
		"own subdomain":  {raw: signed("From: a@x.here.example\r\n\r\n"), reply: "250", result: "pass", reported: mailauth.Deliver},
		"encoded word":   {raw: "From: =?utf-8?q?anna=40here?=\r\n =?utf-8?b?LmV4YW1wbGU=?= <a@x.example>\r\n\r\n", reply: "250", result: "none", marked: true},
		"in a sentence":  {raw: "From: \"'anna@here.example' via list\" <a@x.example>\r\n\r\n", reply: "250", result: "none", marked: true},
		"malformed":      {raw: signed("From: Anna <anna@here.example\r\n\r\n"), reply: "250", result: "fail", marked: true},
		"two authors":    {raw: "From: a@x.example\r\n" + signed(plain), reply: "550 5.7.1"},
		"no author":      {raw: "Text.\r\n", reply: "550 5.7.1"},
		"trusted client": {raw: "Text.\r\n", reply: "250", trusted: true},
		"loop":           {raw: strings.Repeat("Received: x\r\n", maxHops+1) + plain, reply: "554", reported: mailauth.Reject},
		"deferred":       {raw: plain, reply: "451", store: cluster.ErrUnavailable},
	} {
		t.Run(name, func(t *testing.T) {
			w := &world{store: func([]commit.Recipient) []error { return []error{x.store} }}
			checks := mailauth.Config{DNS: resolver, Timeout: time.Minute}
			if x.trusted {
				checks.Trusted = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
			}
			observed := make(chan mailauth.Action, 2)
			_, addr := start(t, w, MX, func(c *Config) {
				c.Policy, c.ServiceName = mailauth.New(checks), "cluster.example"
				c.Observe = func(_ *mailauth.Result, a mailauth.Action) { observed <- a }
				c.Lookup = store.Lookup
			})
			c := dial(t, addr)
			c.talk("S: 220\nC: EHLO x.example\nS: 250\nC: MAIL FROM:<a@x.example>\nS: 250\nC: RCPT TO:<bo@here.example>\nS: 250")
			c.data(x.raw, x.reply)
			observed <- ""
			if got := <-observed; got != x.reported {
				t.Errorf("reported as %q, want %q", got, x.reported)
			}
			for _, m := range w.got() {
				checked := strings.HasPrefix(m.raw, "Authentication-Results: cluster.example;\r\n\tdmarc="+x.result)
				if fields := strings.Count(m.raw, "\nAuthentication-Results: "); checked == x.trusted || fields > 0 || strings.Contains(strings.ToLower(m.raw), "x-spam") ||
					strings.Contains(m.raw, "; auth=none") != x.marked {
					t.Errorf("stored %q", m.raw)
				}
			}
		})
	}
}
