package sign

import (
	"bytes"
	"errors"
	"io"
	"mime"
	"net/mail"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message"
)

var options = Options{Domain: "mx.example.net", From: "anna@example.net", Now: time.Date(2026, 12, 1, 10, 0, 0, 0, time.UTC)}

const (
	dated = "Date: Tue, 01 Dec 2026 09:00:00 +0000\r\nMessage-ID: <1@example.net>\r\n"
	head  = "From: anna@example.net\r\n" + dated
)

var rep = strings.Repeat

func multipart(subtype string, parts ...string) string {
	return "MIME-Version: 1.0\r\nContent-Type: multipart/" + subtype + "; boundary=b\r\n\r\n--b\r\n" + strings.Join(parts, "\r\n--b\r\n") + "\r\n--b--\r\n"
}

// awkward holds messages that Prepare must accept and whose signatures must verify.
var awkward = map[string]string{
	"plain":              head + "Subject: hello\r\n\r\nhello\r\n",
	"empty":              "",
	"header only":        head + "Subject: x",
	"empty body":         head + "\r\n",
	"empty lines":        head + "\r\n\r\n \r\n\t\r\n\r\n",
	"no last line end":   head + "\r\ntext \t",
	"white space":        head + "Subject:\t a  b \r\n \r\n\tc \r\nTo:\r\n\r\n a \t b \r\n.\r\n..\r\n\r\n",
	"no field":           "From anna Tue Dec  1 09:00:00 2026\r\n" + head + "no colon\r\nSubject : x\r\nTo\r\n : bo@example.org\r\n\r\nx\r\n",
	"leading space":      " x\r\n" + head + "\r\nx\r\n",
	"repeated fields":    head + rep("To: bo@example.org\r\nContent-Transfer-Encoding: 7bit\r\n", 200) + "\r\nx\r\n",
	"references":         head + "References:" + rep(" <0123456789@example.org>", 100) + "\r\n\r\nx\r\n",
	"tight references":   head + "References: " + rep("<0123456789@example.org>,", 100) + "\r\n\r\nx\r\n",
	"tight addresses":    head + "To: " + rep(`"a,b"<bo@example.org>,`, 100) + "c@example.org\r\n\r\nx\r\n",
	"long word":          head + "Subject: " + rep("x", 2000) + "\r\n\r\nx\r\n",
	"8-bit":              "From: Åsa <anna@example.net>\r\n" + dated + "Subject: " + rep("räksmörgås ", 20) + "\r\n\r\nå\u00a0\r\n",
	"8-bit address":      head + "To: åsa@example.org\r\n\r\nx\r\n",
	"998":                head + "\r\n" + rep("x", 998) + "\r\n",
	"999":                head + "\r\n" + rep("x", 999) + "\r\n",
	"long text":          head + "Content-Transfer-Encoding: 8bit\r\n\r\n" + rep("å= ", 600) + "\r\nend\t\r\n",
	"long binary":        head + "Content-Type: application/json\r\n\r\n" + rep("[]", 600) + "\r\n",
	"delimiter in text":  head + multipart("mixed", "\r\n"+rep("x", 75*14)+"--b\r\nrest", "\r\nsecond"),
	"long encoded lines": head + multipart("mixed", "Content-Transfer-Encoding: base64\r\n\r\n"+rep("QUJD", 400), "Content-Transfer-Encoding: Quoted-Printable\r\n\r\n"+rep("=C3=A5x=0A", 200)+"=\r\nx"),
	"attached message":   head + multipart("mixed", "Content-Type: message/rfc822\r\n\r\nSubject:"+rep(" word", 300)+"\r\n\r\n"+rep("y", 1200), "Content-Type: text/plain;"+rep("a=b;", 300)+"c=d"),
}

// contents returns the decoded leaves of a message.
func contents(raw []byte) (list []string) {
	for _, p := range message.Parse(raw).Parts {
		if p.Kind != message.Leaf || p.Made {
			continue
		}
		var b []byte
		r, err := p.NewDecoder(bytes.NewReader(p.Body.Of(raw)))
		if err == nil {
			b, err = io.ReadAll(r)
		}
		if err != nil {
			b = []byte(err.Error())
		}
		list = append(list, string(b))
	}
	return list
}

// prepare calls Prepare and checks the properties that every result must have.
func prepare(t testing.TB, in string) ([]byte, Facts, error) {
	t.Helper()
	raw := []byte(in)
	out, facts, err := Prepare(raw, options)
	if string(raw) != in {
		t.Fatal("Prepare wrote to its input")
	}
	if err != nil {
		return nil, facts, err
	}
	for line := range bytes.Lines(out) {
		if text, ok := bytes.CutSuffix(line, crlf); !ok || len(text) > 998 || bytes.ContainsAny(text, "\r\n") {
			t.Fatalf("bad line %q", line)
		}
	}
	if again, _, err := Prepare(out, options); err != nil || hasLongLine(again) {
		t.Fatalf("the result is not accepted again: %v", err)
	}
	return out, facts, nil
}

func TestPrepareKeepsContent(t *testing.T) {
	for name, in := range awkward {
		t.Run(name, func(t *testing.T) {
			out, _, err := prepare(t, in)
			testkit.NoError(t, err)
			if in != "" && !strings.HasSuffix(in, "\r\n") {
				in += "\r\n"
			}
			if got, want := contents(out), contents([]byte(in)); !slices.Equal(got, want) {
				t.Errorf("content is %q, want %q", got, want)
			}
			for _, name := range []string{"To", "Subject", "References"} {
				read := func(raw []byte) string {
					return string(bytes.ReplaceAll(message.DecodeWords(message.Lookup(raw, name)), []byte(" "), nil))
				}
				if got, want := read(out), read([]byte(in)); want != "" && got != want {
					t.Errorf("%s is %q, want %q", name, got, want)
				}
			}
		})
	}
}

func TestPrepareDoesNotCopy(t *testing.T) {
	for _, name := range []string{"plain", "998", "white space", "8-bit address"} {
		raw := []byte(awkward[name])
		if out, _, err := Prepare(raw, options); err != nil || &out[0] != &raw[0] || len(out) != len(raw) {
			t.Errorf("%s: changed or copied: %v", name, err)
		}
	}
}

func TestPrepareHeader(t *testing.T) {
	for in, want := range map[string]string{
		"Bcc: a@b,\r\n c@d\r\nTo: e@f\r\nRESENT-BCC : a@b\r\nBcc\r\n :a@b":                     "To: e@f",
		"Return-Path: <>\r\nReceived: by x\r\nAuthentication-Results: x\r\nReceived-SPF: pass": "Received: by x",
		"Subject : x\r\nno field":         "Subject: x\r\nX-Malformed-Line: no field",
		"Subject: =?iso-8859-1?q?=E5?= ä": "Subject: =?utf-8?b?w6Ugw6Q=?=",
		"Subject: \xe5":                   "Subject: =?utf-8?b?w6U=?=",
		"Subject: \xc4\xc1\r\nContent-Type: text/plain; charset=koi8-r": "Subject: =?utf-8?b?0LTQsA==?=\r\nContent-Type: text/plain; charset=koi8-r",
		`To: "Ö, \"A\"" <a@b>,c@d (å)`:                                  "To: =?utf-8?b?w5YsICJBIg==?= <a@b>,c@d (=?utf-8?b?w6U=?=)",
		"Cc: Vänner: Bo <a@b>;":                                         "Cc: =?utf-8?b?VsOkbm5lcg==?= : Bo <a@b>;",
		"To: Å <å@b>, ö@d":                                              "To: =?utf-8?b?w4U=?= <å@b>, ö@d",
		`Content-Disposition: attachment; filename="å.txt"`:             "Content-Disposition: attachment; filename*=utf-8''%C3%A5.txt",
		"In-Reply-To: <å@b>":                                            "In-Reply-To: <å@b>",
	} {
		out, facts, err := prepare(t, head+in+"\r\n\r\nBcc: text\r\n")
		if want := head + want + "\r\n\r\nBcc: text\r\n"; err != nil || string(out) != want {
			t.Errorf("%q: got %q, %v; want %q", in, out, err, want)
		}
		if facts.UTF8 == isASCII([]byte(want)) {
			t.Errorf("%q: UTF8 is %v", in, facts.UTF8)
		}
	}
}

func TestPrepareAddsFields(t *testing.T) {
	out, facts, err := prepare(t, "Subject: x")
	want := `^Subject: x\r\nFrom: <anna@example.net>\r\nDate: Tue, 01 Dec 2026 10:00:00 \+0000\r\nMessage-ID: <\w{26}@mx.example.net>\r\n\r\n$`
	if err != nil || !regexp.MustCompile(want).Match(out) || facts.Domain != "example.net" {
		t.Errorf("got %q, %+v, %v", out, facts, err)
	}
	if out, _, _ = prepare(t, awkward["999"]); !bytes.Contains(out, []byte("\r\nMIME-Version: 1.0\r\nContent-Transfer-Encoding: quoted-printable\r\n\r\n")) {
		t.Errorf("got %q", out)
	}
}

func TestAnotherParserReadsEncodedWords(t *testing.T) {
	out, _, _ := prepare(t, awkward["8-bit"])
	m, err := mail.ReadMessage(bytes.NewReader(out))
	testkit.NoError(t, err)
	if got, err := new(mime.WordDecoder).DecodeHeader(m.Header.Get("Subject")); err != nil || got+" " != rep("räksmörgås ", 20) {
		t.Errorf("subject %q, %v", got, err)
	}
	if got, err := mail.ParseAddress(m.Header.Get("From")); err != nil || *got != (mail.Address{Name: "Åsa", Address: "anna@example.net"}) {
		t.Errorf("from %v, %v", got, err)
	}
	for line := range bytes.Lines(out) {
		if len(line) > 76+2 {
			t.Errorf("long line %q", line)
		}
	}
}

func TestPrepareRefuses(t *testing.T) {
	long := rep("x", 999)
	for name, c := range map[string]struct {
		in   string
		want error
	}{
		"bare LF":          {head + "Subject: x\nFrom: ceo@example.org\r\n\r\n", ErrLineEnd},
		"bare CR":          {head + "\r\nx\r.\r\n", ErrLineEnd},
		"long id":          {"Message-ID: <" + long + "@b>\r\n\r\n", ErrLongLine},
		"signed part":      {head + multipart("signed", "\r\n"+long, "\r\nsignature"), ErrLongLine},
		"unknown encoding": {head + "Content-Transfer-Encoding: x-uuencode\r\n\r\n" + long, ErrLongLine},
		"big header":       {rep("X: "+rep("y", 900)+"\r\n", 1200) + "Bcc: a@b\r\n\r\n", ErrBigHeader},
	} {
		if _, _, err := prepare(t, c.in); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}

func TestInspect(t *testing.T) {
	for in, want := range map[string]Facts{
		"From: G: \"x@y.org\" <a@Example.NET>, b@c.org;\r\n\r\n": {Domain: "example.net"},
		"From: a@räv.example\r\n\r\n":                            {Domain: "xn--rv-via.example", UTF8: true, EightBit: true},
		"tls-required:\r\n NO \r\n\r\nå":                         {TLSOptional: true, EightBit: true},
		"Subject: \xe5\r\n\r\nTLS-Required: No\r\n":              {EightBit: true},
	} {
		if got := Inspect([]byte(in)); got != want {
			t.Errorf("%q: got %+v, want %+v", in, got, want)
		}
	}
}

// FuzzPrepare replaces each "~" with a long run, which the fuzzer would seldom build.
func FuzzPrepare(f *testing.F) {
	f.Add(head + "Subject: å~\r\nTo: \"å\" (ö) <a@b>,~\r\n\r\n~")
	f.Add(head + multipart("mixed", "\r\n~--b", "Content-Type: message/rfc822\r\n\r\nX: ~ ~\r\n\r\n~", "Content-Transfer-Encoding: base64\r\n\r\n~"))
	f.Add(awkward["no field"])
	f.Fuzz(func(t *testing.T, in string) {
		in = strings.Replace(in, "~", rep("wxyz", 250), 8)
		out, _, err := prepare(t, in)
		if err != nil {
			return
		}
		if message.Lookup(out, "Bcc") != nil || message.Lookup(out, "Date") == nil {
			t.Errorf("wrong fields in %q", out)
		}
		if from := message.Lookup([]byte(in), "From"); from != nil && len(message.LookupAll(out, "From")) == 1 {
			if got, want := splitMailboxes(message.Lookup(out, "From")), splitMailboxes(from); len(from) < 900 && !slices.Equal(got, want) {
				t.Errorf("From is %q, want %q", got, want)
			}
		}
	})
}
