package junk

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/dns/dnstest"
	"altmail.se/altmail/frontend/mailauth"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

const friend = "friend+x@example.net"

// world has two accounts. Anna has written to friend.
type world struct {
	*testing.T
	*storetest.Stack
	anna, bo *lookup.Account
}

func newWorld(t *testing.T) *world {
	w := &world{T: t, Stack: storetest.NewWith(t, storetest.Options{GiveUp: time.Millisecond})}
	w.anna, w.bo = w.Account("anna@example.org", "secret"), w.Account("bo@example.org", "secret")
	out := &commit.Outgoing{Account: w.anna.ID(), Node: cluster.NodeID{1}}
	out.From, out.To = "anna@example.org", []mailstore.Addressee{{Address: friend}}
	_, _, err := w.Commit.Send(t.Context(), commit.NewOp(), w.parse("Subject: out\r\n\r\ntext\r\n"), out, nil)
	testkit.NoError(t, err)
	return w
}

func (w *world) parse(raw string) *commit.Message {
	m, err := ingest.Message([]byte(raw))
	testkit.NoError(w, err)
	return &m
}

func (w *world) deliver(a *lookup.Account, mailbox, raw string) {
	to := commit.Recipient{Account: a.ID(), Mailbox: mailbox, Prefix: []byte(Field(ByRspamd)), Placement: commit.Placement{InternalDate: w.Now()}}
	testkit.NoError(w, w.Commit.Deliver(w.Context(), commit.NewOp(), w.parse(raw), []commit.Recipient{to})[0])
}

// judge returns a Judge with the default settings, changed by change.
func (w *world) judge(change func(*Config)) *Judge {
	cfg := Config{
		Lookup: w.Lookup, Log: slog.New(slog.DiscardHandler), Host: "mx.example.org", Timeout: time.Minute,
		OnListed: Junk, Builtin: true, Bounces: true, Trusted: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")},
	}
	if change != nil {
		change(&cfg)
	}
	return New(cfg)
}

func letter(from string, auth mailauth.Result, to ...*lookup.Account) *Message {
	m := &Message{
		ID: "0123456789ab", Client: netip.MustParseAddrPort("192.0.2.1:2525"), Helo: "out.example.net", From: from, Auth: &auth,
		Raw: []byte("From: Somebody <" + from + ">\r\nSubject: one\r\n two\r\n\r\ntext\r\n"),
	}
	for _, a := range to {
		m.To = append(m.To, Recipient{Address: a.Address(), Matched: a.Address(), Account: a.ID()})
	}
	return m
}

// expect checks the outcome and, if they are given, the recipients' reasons.
func (w *world) expect(what string, j *Judge, m *Message, want Outcome, reasons ...Reason) Verdict {
	w.Helper()
	v, err := j.Judge(w.Context(), m)
	if err != nil || v.Outcome != want || reasons != nil && !slices.Equal(v.Junk, reasons) {
		w.Errorf("%s: got %v %q, %v; want %v %q", what, v.Outcome, v.Junk, err, want, reasons)
	}
	return v
}

var (
	nameless = mailauth.ReverseDNS{Status: mailauth.PermError}
	spfFails = mailauth.SPF{Status: mailauth.Fail}
	proven   = mailauth.Result{Authenticated: true}
	rejected = mailauth.Result{DMARC: mailauth.DMARC{Status: mailauth.Fail, Disposition: mailauth.Reject}}
)

func TestBuiltin(t *testing.T) {
	w := newWorld(t)
	j := w.judge(nil)
	for name, auth := range map[string]mailauth.Result{
		"unchecked":           {},
		"unauthenticated":     {SPF: mailauth.SPF{Status: mailauth.None}, ReverseDNS: nameless},
		"forwarded":           {SPF: spfFails, ReverseDNS: mailauth.ReverseDNS{Status: mailauth.Pass}},
		"DNS trouble":         {SPF: spfFails, ReverseDNS: mailauth.ReverseDNS{Status: mailauth.TempError}},
		"signed":              {SPF: spfFails, ReverseDNS: nameless, DKIM: []mailauth.Signature{{Status: mailauth.Pass}}},
		"unchecked signature": {SPF: spfFails, ReverseDNS: nameless, DKIM: []mailauth.Signature{{Status: mailauth.TempError}}},
		"p=none":              {DMARC: mailauth.DMARC{Status: mailauth.Fail, Disposition: mailauth.Deliver}},
	} {
		w.expect(name, j, letter("x@example.net", auth, w.anna), Outcome{})
	}
	w.expect("forged friend", j, letter(friend, rejected, w.anna), Outcome{Junk, ByDMARC}, ByDMARC)
	w.expect("careless friend", j, letter(strings.ToUpper(friend), mailauth.Result{SPF: spfFails, ReverseDNS: nameless}, w.anna, w.bo), Outcome{Junk, BySPF}, "", BySPF)
	w.expect("switched off", w.judge(func(c *Config) { c.Builtin = false }), letter(friend, rejected, w.anna), Outcome{})
	if got := j.Stats().Outcomes; len(got) != 2 || got[Outcome{Junk, BySPF}] != 1 {
		t.Errorf("counted %v", got)
	}
}

func TestUncheckedSignatureCountsOnlyForAuthor(t *testing.T) {
	w := newWorld(t)
	auth := mailauth.Result{From: "example.net", SPF: spfFails, ReverseDNS: nameless}
	auth.DKIM = []mailauth.Signature{{Status: mailauth.TempError, Domain: "mail.example.net"}}
	w.expect("the author's", w.judge(nil), letter("x@example.net", auth, w.anna), Outcome{})
	auth.DKIM[0].Domain = "silent.example"
	w.expect("a stranger's", w.judge(nil), letter("x@example.net", auth, w.anna), Outcome{Junk, BySPF}, BySPF)
}

func TestTrustedForwarders(t *testing.T) {
	w := newWorld(t)
	j := w.judge(func(c *Config) {
		c.ForwarderNetworks, c.ForwarderDomains = []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24")}, []string{"list.example"}
	})
	for status, want := range map[mailauth.Status]Outcome{mailauth.Pass: {}, mailauth.Fail: {Junk, ByDMARC}, mailauth.TempError: {Junk, ByDMARC}} {
		bySPF, byDKIM := rejected, rejected
		bySPF.SPF, byDKIM.DKIM = mailauth.SPF{Status: status, Domain: "list.example"}, []mailauth.Signature{{Status: status, Domain: "list.example"}}
		w.expect("SPF "+string(status), j, letter("x@list.example", bySPF, w.anna), want)
		w.expect("DKIM "+string(status), j, letter("x@list.example", byDKIM, w.anna), want)
	}
	m := letter("x@list.example", rejected, w.anna)
	m.Auth.SPF = mailauth.SPF{Status: mailauth.Pass, Domain: "other.list.example"}
	w.expect("another domain", j, m, Outcome{Junk, ByDMARC})
	m.Client, m.Auth.SPF, m.Auth.ReverseDNS = netip.MustParseAddrPort("198.51.100.7:25"), spfFails, nameless
	w.expect("network", j, m, Outcome{})
}

func TestMailboxFollowsRename(t *testing.T) {
	w := newWorld(t)
	testkit.NoError(t, w.Commit.Rename(t.Context(), w.anna, "Junk", "Skräp"))
	if name, err := w.judge(nil).Mailbox(t.Context(), w.anna.ID()); name != "Skräp" || err != nil {
		t.Errorf("got %q, %v", name, err)
	}
}

// POP3 shows no other mailbox than INBOX.
func TestJunkInInbox(t *testing.T) {
	w := newWorld(t)
	testkit.NoError(t, commit.ChangeAccountRecord(t.Context(), w.Commit, w.anna.ID(), lookup.RecordFolders,
		func(f *lookup.FolderSettings) error {
			f.JunkInInbox = true
			return nil
		}))
	if name, err := w.judge(nil).Mailbox(t.Context(), w.anna.ID()); name != lookup.Inbox || err != nil {
		t.Errorf("got %q, %v", name, err)
	}
}

func TestBlocklists(t *testing.T) {
	w := newWorld(t)
	const zone = "key.bl.example.net"
	server := dnstest.Start(t, strings.ReplaceAll(`1.2.0.192.Z A 127.0.0.2
2.2.0.192.Z A 127.255.255.254
3.2.0.192.Z A 198.51.100.1
4.2.0.192.Z A 127.0.0.1
1.0.0.10.Z A 127.0.0.2
b.a`+strings.Repeat(".0", 22)+`.8.b.d.0.1.0.0.2.Z A 127.0.0.3`, "Z", zone))
	server.Fail("5.2.0.192."+zone, true)
	resolver, err := dns.New(server.Addr)
	testkit.NoError(t, err)
	// A failing blocklist never defers mail, whatever OnFailure says.
	lists := func(c *Config) { c.DNS, c.Blocklists, c.OnFailure = resolver, []string{zone}, Defer }
	j, listed := w.judge(lists), Outcome{Junk, ByBlocklist}
	for _, c := range []struct {
		client  string
		want    Outcome
		failing bool
	}{
		{"192.0.2.1", listed, false}, {"::ffff:192.0.2.1", listed, false}, {"2001:db8::ab", listed, false},
		{"192.0.2.2", Outcome{}, true}, {"192.0.2.3", Outcome{}, true}, {"192.0.2.4", Outcome{}, true}, {"192.0.2.5", Outcome{}, true},
		{"192.0.2.6", Outcome{}, false}, {"10.0.0.1", Outcome{}, false},
	} {
		m := letter("x@example.net", proven, w.anna)
		m.Client = netip.AddrPortFrom(netip.MustParseAddr(c.client), 25)
		w.expect(c.client, j, m, c.want)
		if h := j.Stats().Blocklists[0]; h.Failing != c.failing || h.Name != "blocklist bl.example.net" {
			t.Errorf("%s: %+v", c.client, h)
		}
	}
	w.expect("unproven friend", j, letter(friend, mailauth.Result{}, w.anna), listed)
	w.expect("listed and p=reject", j, letter(friend, rejected, w.anna), Outcome{Refuse, ByBlocklist})

	j = w.judge(func(c *Config) { lists(c); c.OnListed = Refuse })
	w.expect("friend of one", j, letter(friend, proven, w.anna, w.bo), listed, "", ByBlocklist)
	if v := w.expect("stranger", j, letter(friend, proven, w.bo), Outcome{Refuse, ByBlocklist}); v.Text != "your address is listed at bl.example.net" {
		t.Errorf("the reply is %q", v.Text)
	}
	server.Add("1.0.0.127." + zone + " A 127.0.0.2")
	w.expect("a list of everybody", j, letter(friend, proven, w.bo), Outcome{})
}

func notification(status, original string) []byte {
	return fmt.Appendf(nil, "From: MAILER-DAEMON@example.net\r\nContent-Type: multipart/report; report-type=delivery-status; boundary=b\r\n\r\n"+
		"--b\r\n\r\nIt failed.\r\n--b\r\nContent-Type: message/delivery-status\r\n\r\nReporting-MTA: dns; example.net\r\n\r\nAction: failed\r\n%s\r\n\r\n"+
		"--b\r\nContent-Type: message/rfc822\r\n\r\n%s\r\n\r\ntext\r\n--b--\r\n", status, original)
}

func TestBounces(t *testing.T) {
	w := newWorld(t)
	w.deliver(w.anna, "Sent", "Message-ID: <sent@example.org>\r\n\r\ntext\r\n")
	j, unmatched := w.judge(nil), Outcome{Junk, ByBounce}
	bounce := func(raw []byte, to *lookup.Account) *Message {
		m := letter("", mailauth.Result{}, to)
		m.Raw = raw
		return m
	}
	const other = "Final-Recipient: rfc822; other@example.net"
	for name, raw := range map[string][]byte{
		"final recipient": notification("Final-Recipient: rfc822;\r\n <Friend+x@Example.NET>", "Subject: x"),
		"xtext":           notification(other+"\r\nOriginal-Recipient: rfc822;friend+2Bx@example.net", "Subject: x"),
		"remote alias":    notification(other, "To: A Friend <"+friend+">"),
		"Sent mailbox":    notification(other, "Message-Id: <sent@example.org>"),
		"Mimecast":        notification("Final-Recipient : rfc/822;"+friend, ""),
		"no type":         notification("final-recipient:\t"+friend+";", ""),
		"with a name":     notification("Final-Recipient: RFC822; A Friend <"+friend+"> (unknown)", ""),
		"Sendmail":        notification(other+"\r\nX-Actual-Recipient: rfc822; "+friend, ""),
		"UTF-8 escape":    notification(`Final-Recipient: utf-8; friend\x{2B}x@example.net`, ""),
		"Exim":            append([]byte("X-Failed-Recipients: a@example.net,\r\n "+friend+"\r\n"), notification(other, "")...),
		"Exchange":        append([]byte("In-Reply-To: <sent@example.org>\r\n"), notification(other, "")...),
		"Gmail":           notification(other+"\r\nX-Original-Message-ID: <sent@example.org>", ""),
		"only in text":    bytes.Replace(notification("Final-Recipient: x400; /o=Far", ""), []byte("It failed"), []byte("No such user: "+friend), 1),
		"no text":         bytes.Replace(notification("Final-Recipient: rfc822; "+friend, ""), []byte("--b\r\n\r\nIt failed.\r\n"), nil, 1),
		"wrong boundary":  bytes.Replace(notification("Final-Recipient: rfc822; "+friend, ""), []byte("boundary=b"), []byte("boundary=c"), 1),
		"global":          []byte(strings.ReplaceAll(string(notification("Final-Recipient: utf-8; "+friend, "")), "delivery-status", "global-delivery-status")),
	} {
		w.expect(name, j, bounce(raw, w.anna), Outcome{})
		w.expect(name+" to another account", j, bounce(raw, w.bo), unmatched, ByBounce)
	}
	forged := notification(other, "Message-ID: <forged@example.org>")
	w.expect("backscatter", j, bounce(forged, w.anna), unmatched)
	quoting := notification(other, "Subject: x\r\n\r\nFinal-Recipient: rfc822; "+friend)
	w.expect("backscatter that quotes a friend", j, bounce(bytes.Replace(quoting, []byte("It failed"), []byte(friend), 1), w.anna), unmatched)
	w.expect("switched off", w.judge(func(c *Config) { c.Bounces = false }), bounce(forged, w.anna), Outcome{})
	w.expect("automatic reply", j, letter("", mailauth.Result{}, w.anna), Outcome{})
	m := bounce(forged, w.anna)
	m.To[0].Returned = true
	w.expect("bounce of a forward", j, m, Outcome{})

	testkit.NoError(t, w.Commit.SetSenders(t.Context(), w.bo.Address(), []mailstore.AccountID{w.anna.ID()}))
	w.expect("shared address", j, bounce(notification("Final-Recipient: rfc822; "+friend, ""), w.bo), Outcome{})

	w.Unavailable(true)
	defer w.Unavailable(false)
	if v, err := j.Judge(context.Background(), bounce(forged, w.anna)); err == nil {
		t.Errorf("a stale node judged %v", v)
	}
}

func FuzzReport(f *testing.F) {
	f.Add(notification("Final-Recipient: rfc822; a+2Bb@example.net", "To: a@b\r\nMessage-ID: <a@b>"))
	f.Fuzz(func(t *testing.T, raw []byte) {
		authorAddress(raw)
		if r := parseReport(raw); r != nil && len(r.recipients) > maxClues {
			t.Fatalf("%d recipients", len(r.recipients))
		}
	})
}

func BenchmarkDefaults(b *testing.B) {
	j, m := New(Config{Builtin: true, Bounces: true}), letter(friend, proven)
	b.ReportAllocs()
	for b.Loop() {
		if _, err := j.Judge(b.Context(), m); err != nil {
			b.Fatal(err)
		}
	}
}
