package dsn

import (
	"bufio"
	"bytes"
	"io"
	"mime"
	"mime/multipart"
	"net/mail"
	"net/textproto"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode"
	"unicode/utf8"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message/brand"
	"altmail.se/altmail/frontend/queue/refusal"
)

const original = "From: anna@example.org\r\nSubject: =?utf-8?q?Sm=C3=B6rg=C3=A5s?=\r\n on Friday\r\nMessage-ID: <1@example.org>\r\n\r\nSecret body.\r\n"

var unknownUser = Recipient{
	Address: "bo@example.net", Action: Failed, Code: "5.1.1", Remote: "mx.example.net", FromRemote: true,
	Reply: "550 5.1.1 <bo@example.net>: Recipient address rejected: User unknown in virtual mailbox table",
}

func report(message string, full bool, to ...Recipient) Report {
	arrived := time.Date(2026, 3, 2, 9, 30, 0, 0, time.UTC)
	return Report{
		Host: "n1.example.org", Domain: "example.org", To: "anna@example.org", QueueID: "0123456789ab",
		Arrived: arrived, Now: arrived.Add(4 * time.Hour), Until: arrived.Add(120 * time.Hour),
		Recipients: to, Original: []byte(message), Full: full,
	}
}

func TestGolden(t *testing.T) {
	relayed := report(original, true, Recipient{Address: "bo@example.net", Original: "rfc822;bo+list@example.net", Action: Relayed, Remote: "mx.example.net", Reply: "250 Ok", FromRemote: true})
	relayed.EnvID = "order 17"
	forwarded := report(original, false, unknownUser)
	forwarded.Forwarded = true
	forwarded.Provider = brand.Provider{Name: "Blåbär Mail", SupportURL: "https://example.org/help"}
	for name, r := range map[string]Report{
		"failed":    report(original, false, unknownUser, Recipient{Address: "cy@example.net", Action: Failed, Code: "4.4.7", Reply: "connection refused"}),
		"delayed":   report(original, false, Recipient{Address: "bo@example.net", Action: Delayed, Code: "4.2.2", Remote: "mx.example.net", Reply: "452 4.2.2 Over quota", FromRemote: true}),
		"relayed":   relayed,
		"forwarded": forwarded,
		"global":    report("To: björn@example.net\r\n", false, Recipient{Address: "björn@example.net", Action: Failed, Code: "5.6.7", Reply: "no host offers SMTPUTF8"}),
	} {
		got, path := Compose(r), "testdata/"+name+".eml"
		check(t, r)
		testkit.CheckGolden(t, path, got)
	}
}

func TestCauseGoesBeforeCode(t *testing.T) {
	for want, to := range map[string]Recipient{
		"The address does not exist":  {Code: "5.4.1", FromRemote: true, Cause: refusal.UnknownRecipient},
		"mailbox is full":             {Code: "5.1.1", FromRemote: true, Cause: refusal.FullMailbox},
		"did not accept the message":  {Code: "5.4.1", FromRemote: true},
		"could not be reached":        {Code: "4.4.1"},
		"The domain after the @ sign": {Code: "5.1.2", Cause: refusal.UnknownRecipient},
	} {
		to.Action = Failed
		if got := Compose(report(original, false, to)); !bytes.Contains(got, []byte(want)) {
			t.Errorf("no %q in\n%s", want, got)
		}
	}
	for c := refusal.Other + 1; c <= refusal.Policy; c++ {
		if refusals[c] == "" {
			t.Errorf("no text for %v", c)
		}
	}
}

func TestReturnedContent(t *testing.T) {
	foreign := unknownUser
	foreign.Reply = "550 Empfänger unbekannt"
	for _, c := range []struct {
		name, message string
		full          bool
		want          string
	}{
		{"not requested", original, false, "text/rfc822-headers"},
		{"requested", original, true, "message/rfc822"},
		{"8-bit body", original + "å\r\n", true, "message/rfc822"},
		{"too large", original + strings.Repeat("x\r\n", MaxOriginal/3), true, "text/rfc822-headers"},
		{"bare LF", original + "x\ny\r\n", true, "text/rfc822-headers"},
		{"UTF-8 header", "X: å\r\n" + original, true, "message/global"},
		{"UTF-8 header alone", "X: å\r\n" + original, false, "message/global-headers"},
		{"Latin-1 header", "X: \xe5\r\n" + original, true, "text/rfc822-headers"},
		{"huge header", strings.Repeat("X: y\r\n", MaxOriginal) + original, true, "text/rfc822-headers"},
		{"unreadable", "", true, ""},
	} {
		r := report(c.message, c.full, foreign)
		types, out := check(t, r), Compose(r)
		if types[1] != "message/delivery-status" || strings.Join(types[2:], "") != c.want {
			t.Errorf("%s: parts are %q, want the plain status and %q", c.name, types, c.want)
		}
		whole := c.want == "message/rfc822" || c.want == "message/global"
		if bytes.Contains(out, []byte("Secret body")) != whole || len(out) > MaxOriginal+4096 {
			t.Errorf("%s: wrong content returned in %d bytes", c.name, len(out))
		}
	}
}

// check reads the notification back, verifies that no input has changed its
// structure, and returns the media types of its parts.
func check(t *testing.T, r Report) (types []string) {
	t.Helper()
	out := Compose(r)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("%v in\n%s", err, out)
		}
	}
	onlyFields := func(h map[string][]string, names string) {
		t.Helper()
		for name, values := range h {
			if len(values) != 1 || !slices.Contains(strings.Fields(names), name) {
				t.Fatalf("injected field %q in\n%s", name, out)
			}
		}
	}
	if !wellFormed(out) {
		t.Fatalf("bad line in %q", out)
	}
	m, err := mail.ReadMessage(bytes.NewReader(out))
	must(err)
	onlyFields(m.Header, "Date From To Subject Message-Id In-Reply-To References Auto-Submitted Mime-Version Content-Type Content-Transfer-Encoding")
	_, params, err := mime.ParseMediaType(m.Header.Get("Content-Type"))
	must(err)
	var bodies [][]byte
	for parts := multipart.NewReader(m.Body, params["boundary"]); ; {
		p, err := parts.NextPart()
		if err == io.EOF {
			break
		}
		must(err)
		body, err := io.ReadAll(p)
		must(err)
		types, bodies = append(types, p.Header.Get("Content-Type")), append(bodies, body)
	}
	if len(types) < 2 || len(types) > 3 || types[1] != "message/"+params["report-type"] {
		t.Fatalf("parts are %q in\n%s", types, out)
	}
	text := strings.ReplaceAll(string(bodies[0])+string(bodies[1]), "\r\n", "")
	if !utf8.ValidString(text) || strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) }) {
		t.Fatalf("unprintable text %q", text)
	}
	status := textproto.NewReader(bufio.NewReader(bytes.NewReader(append(bodies[1], "\r\n"...))))
	h, err := status.ReadMIMEHeader()
	must(err)
	onlyFields(h, "Original-Envelope-Id Reporting-Mta X-Altmail-Queue-Id Arrival-Date")
	for _, to := range r.Recipients {
		h, err := status.ReadMIMEHeader()
		must(err)
		onlyFields(h, "Original-Recipient Final-Recipient Action Status Remote-Mta Diagnostic-Code Will-Retry-Until")
		if h.Get("Action") != string(to.Action) || !statusCode.MatchString(h.Get("Status")) {
			t.Fatalf("wrong status %q", h)
		}
	}
	if h, err := status.ReadMIMEHeader(); err != io.EOF || len(h) > 0 {
		t.Fatalf("injected recipient %q", h)
	}
	return types
}

func FuzzCompose(f *testing.F) {
	for _, s := range []string{
		"", "550 no\r\n\r\nFinal-Recipient: rfc822; ceo@example.net\r\nAction: delivered",
		"x\nBcc: eve@example.net", "5.1.1\n", "\x1b[2J\u202e\u2028\x00\xff", strings.Repeat("å", 2000), "utf-8;",
	} {
		f.Add(s, s, s, "Subject: "+s+"\r\nMessage-ID: <"+s+">\r\n\r\n"+s, true)
	}
	f.Add("a@b", "550", "", "Subject: =?utf-8?q?a=0D=0AX:_y?=\r\n", false)
	f.Add("a@b", "550", "", string(Compose(report(original, true, unknownUser))), true)
	f.Fuzz(func(t *testing.T, address, reply, other, message string, flag bool) {
		r := report(message, flag,
			Recipient{Address: address, Original: other, Action: Failed, Code: other, Remote: other, Reply: reply, FromRemote: flag},
			Recipient{Address: other, Action: Delayed, Reply: reply})
		r.To, r.EnvID, r.Host, r.Domain, r.QueueID, r.Forwarded = address, other, other, other, other, flag
		check(t, r)
	})
}
