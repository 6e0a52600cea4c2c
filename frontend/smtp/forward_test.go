package smtp

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/dns/dnstest"
	"altmail.se/altmail/frontend/mailauth"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/frontend/smtp/junk"
	"altmail.se/altmail/mailstore"
)

var (
	authorKey = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	ownKeys   = sync.OnceValues(func() (*sign.Pair, error) { return sign.NewPair(testTime) })
)

type keySource struct{ *sign.Pair }

func (k keySource) DomainKeys(string) ([]byte, error) { return (&sign.KeySet{Active: k.Pair}).Encode() }

// signAs signs a message for a domain with simple body canonicalization. It hashes the bytes of
// the body as they are, and signs the From field alone.
func signAs(domain, raw string) string {
	header, body, _ := strings.Cut(raw, "\r\n\r\n")
	hash := sha256.Sum256([]byte(body))
	field := "DKIM-Signature: v=1; a=ed25519-sha256; s=s; h=from; d=" + domain + "; bh=" + b64(string(hash[:])) + "; b="
	digest := sha256.Sum256([]byte(string(message.LookupAll([]byte(header+"\r\n"), "From")[0]) + field))
	return field + b64(string(ed25519.Sign(authorKey, digest[:]))) + "\r\n" + raw
}

func TestForwardedCopies(t *testing.T) {
	pair, err := ownKeys()
	testkit.NoError(t, err)
	own := pair.Records("here.example")[1]
	zone := fmt.Sprintf("%s TXT %q\n", own.Name, own.Value)
	for _, policy := range []string{"reject", "quarantine", "none"} {
		zone += fmt.Sprintf("%s.example TXT \"v=spf1 +all\"\n_dmarc.%[1]s.example TXT \"v=DMARC1; p=%[1]s\"\ns._domainkey.%[1]s.example TXT \"k=ed25519; p=%s\"\n",
			policy, b64(string(authorKey.Public().(ed25519.PublicKey))))
	}
	resolver, err := dns.New(dnstest.Start(t, zone).Addr)
	testkit.NoError(t, err)
	signed := func(domain string, form dkim.Canonicalization, raw string) string {
		var b strings.Builder
		testkit.NoError(t, dkim.Sign(&b, strings.NewReader(raw), &dkim.SignOptions{Domain: domain, Selector: "s", Signer: authorKey, HeaderCanonicalization: form}))
		return b.String()
	}
	const (
		shop      = "From: Shop <order@reject.example>\r\n"
		text      = "\r\nText.\r\n"
		bySPF     = "<x@reject.example>"
		unrelated = "<x@none.example>"
		viaShop   = `"Shop (order at reject.example) via here.example" <anna@here.example>`
		same      = "unchanged"
	)
	references := "References:" + strings.Repeat(" <0123456789@x.example>", 100) + "\r\n"
	for name, x := range map[string]struct {
		sender, raw string
		from        string // of the copy; empty if none is sent
		valid, utf8 bool   // an unchanged copy passes DMARC; it needs SMTPUTF8
		// The client is a trusted forwarder, or trusted by default.
		listed, unconfirmed bool
	}{
		"SPF alone":            {sender: bySPF, raw: shop + "Sender: bo@here.example\r\nX-Original-From: x\r\n" + text, from: viaShop},
		"hidden From":          {sender: bySPF, raw: shop + "From\f: bo@here.example\r\n" + text},
		"no body":              {sender: bySPF, raw: shop, from: viaShop},
		"quarantine":           {sender: "<x@quarantine.example>", raw: "From: a@quarantine.example\r\n" + text, from: `"a at quarantine.example via here.example" <anna@here.example>`},
		"no policy":            {sender: unrelated, raw: "From: a@none.example\r\n" + text, from: same},
		"foreign signature":    {sender: bySPF, raw: signAs("none.example", shop+text), from: viaShop},
		"long field":           {sender: unrelated, raw: signed("reject.example", "relaxed", shop+references+text), from: same, valid: true},
		"long field, simple":   {sender: unrelated, raw: signed("reject.example", "simple", shop+references+text), from: viaShop},
		"long line":            {sender: unrelated, raw: signAs("reject.example", shop+"\r\n"+references), from: viaShop},
		"removed fields":       {sender: unrelated, raw: signed("none.example", "simple", "Return-Path: <>\r\nX-Spam: No\r\nFrom: a@none.example\r\n"+text), from: same, valid: true},
		"signed with bare LF":  {sender: unrelated, raw: signAs("reject.example", shop+"\r\na\nb\r\n"), from: viaShop},
		"signed with CRLF":     {sender: unrelated, raw: strings.ReplaceAll(signAs("reject.example", shop+text), "\r", ""), from: same, valid: true},
		"forgery":              {sender: unrelated, raw: shop + text, from: same},
		"trusted list":         {sender: unrelated, raw: shop + text, listed: true, from: viaShop},
		"local From by a list": {sender: unrelated, raw: "From: bo@here.example\r\n" + text, listed: true},
		"forgery by a proxy":   {sender: unrelated, raw: shop + text, unconfirmed: true},
		"genuine by a proxy":   {sender: unrelated, raw: signAs("reject.example", shop+text), unconfirmed: true, from: same, valid: true},
		"address in the name":  {sender: unrelated, raw: "From: \"anna@here.example via Club\" <club@x.example>\r\n" + text, from: same},
		"malformed local From": {sender: unrelated, raw: "From: anna@here.example <club@x.example>\r\n" + text},
		"deceptive name": {
			sender: bySPF, raw: "From: =?utf-8?q?=22_=3Cbo=40here=2Eexample=3E=0D=0A=E2=80=AE=E3=85=A4?= " + strings.Repeat("_", 900) + " <a@reject.example>\r\n" + text,
			from: `"bo at here.example ` + strings.Repeat("_", 21) + ` (a at reject.example) via here.example" <anna@here.example>`,
		},
		"raw subject":         {sender: unrelated, raw: "From: søren@x.example\r\nSubject: för\r\n" + text, from: same},
		"needless SMTPUTF8":   {sender: unrelated + " SMTPUTF8", raw: "From: Søren <s@räv.example>\r\nSubject: för\r\n" + text, from: same},
		"local part in UTF-8": {sender: unrelated + " SMTPUTF8", raw: "From: søren@x.example\r\n" + text, from: same, utf8: true},
	} {
		t.Run(name, func(t *testing.T) {
			p, checks := newProvider(t), mailauth.Config{DNS: resolver, Timeout: time.Minute}
			target := mailauth.New(checks)
			loopback := []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}
			if checks.Unconfirmed = x.unconfirmed; x.unconfirmed {
				checks.Trusted = loopback
			}
			policy := mailauth.New(checks)
			p.change = func(c *Config) {
				c.Policy, c.Outbound.Keys = policy, sign.NewKeys(keySource{pair})
				if x.listed {
					c.Junk = junk.New(junk.Config{Lookup: p.s.Lookup, Builtin: true, ForwarderNetworks: loopback})
				}
			}
			testkit.NoError(t, p.s.Commit.SetForward(t.Context(), "anna@here.example", []string{"forward@example.net"}))
			p.filter(`redirect :copy "redirect@example.net";`)
			c := p.connect(MX)
			c.talk("C: MAIL FROM:" + x.sender + "\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250")
			c.chunks(x.raw, 1<<20, "250")
			p.inbox(p.anna, 1)
			if warned := policy.ListWarnings() != nil; warned != (x.unconfirmed && x.from == "") {
				t.Errorf("warned: %v", warned)
			}
			if x.from == "" {
				p.queue(0)
				return
			}
			entries, texts := p.queue(2)
			for i, e := range entries {
				raw := []byte(texts[i])
				if r := e.Rewrite; r != nil {
					for _, at := range slices.Backward(r.Renamed) {
						raw = slices.Insert(raw, len(e.Prefix)+int(at), []byte(mailstore.RenamedPrefix)...)
					}
					raw = slices.Concat(r.Fields, raw)
				}
				raw = smtpclient.RepairLines(raw)
				from, author := x.from, message.Lookup([]byte(x.raw), "From")
				if from == same {
					from = string(author)
				} else if !bytes.Equal(message.Lookup(raw, "X-Original-From"), author) || message.Lookup(raw, "Sender") != nil ||
					!bytes.Contains(author, message.Lookup(raw, "Reply-To")) || message.Lookup(raw, "Reply-To") == nil {
					t.Errorf("the author is lost in %q", raw)
				}
				r := target.Check(t.Context(), mailauth.Envelope{Client: netip.MustParseAddr("192.0.2.1")}, raw)
				if string(message.Lookup(raw, "From")) != from || r.BadFrom || r.DMARC.DKIMAligned != (x.valid || x.from != same) || e.UTF8 != x.utf8 {
					t.Errorf("%s gets %q with %+v, SMTPUTF8 %v", e.To[0].Address, raw, r.DKIM, e.UTF8)
				}
			}
		})
	}
}

func TestForgeryFromLoopbackCausesWarning(t *testing.T) {
	resolver, err := dns.New(dnstest.Start(t, `_dmarc.bank.example TXT "v=DMARC1; p=reject"`).Addr)
	testkit.NoError(t, err)
	policy := mailauth.New(mailauth.Config{DNS: resolver, Timeout: time.Minute, Trusted: []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}, Unconfirmed: true})
	_, addr := start(t, &world{}, MX, func(c *Config) { c.Policy = policy })
	dial(t, addr).talk("S: 220\nC: EHLO x\nS: 250\n" + dialogue("<a@x.example>", "<bo@here.example>", "From: info@bank.example", "250"))
	testkit.WaitUntil(t, 20*time.Second, "a warning", func() bool { return policy.ListWarnings() != nil })
}
