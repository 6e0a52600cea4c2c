package sieve_test

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/sieve"
)

var requireAll = `require ["` + strings.Join(sieve.Extensions(), `","`) + `"];`

const multipart = `From: Sender <sender@remote.example>
To: alias@example.org, "Other, An" <other+x@example.net>
Subject: [list] =?utf-8?q?r=C3=A4kning?= 17
Message-ID: <1@remote.example>
References: <0@remote.example>
X-A: one
X-A: two
Date: Tue, 02 Jan 2024 01:00:00 +0500
Content-Type: multipart/mixed; boundary=b

prologue
--b
Content-Type: multipart/alternative; boundary=c

--c
Content-Type: text/plain; charset=iso-8859-1
Content-Transfer-Encoding: quoted-printable

bl=E5b=E4r
--c
Content-Type: text/html

<style>hidden</style><p>shown</p>
--c--
--b
Content-Type: application/PDF
Content-Disposition: attachment; filename*=utf-8''r%C3%A4kning.pdf

%PDF
--b--
epilogue
`

const yes = "in INBOX [y]"

func when(test string) string { return "if " + test + ` { addflag "y"; }` }

// cases cover what the conformance table does not.
var cases = []struct{ script, want string }{
	{when(`header :index 1 :last "x-a" "two"`), yes},
	{when(`header :index 3 :contains "x-a" ""`), "in INBOX"},
	{when(`header "return-path" "<sender@remote.example>"`), yes},
	{when(`address :detail "to" "x"`), yes},
	{when(`allof(exists "Delivered-To", header "delivered-to" "user@example.org", address :localpart "delivered-to" "user")`), yes},
	{when(`allof(header :comparator "i;unicode-casemap" :is "subject" "[LIST] RÄKNING 17", header :comparator "i;unicode-casemap" :contains "subject" "RÄK")`), yes},
	{when(`allof(string :comparator "i;unicode-casemap" :value "lt" "ä" "Ö", string :comparator "i;unicode-casemap" :regex "Ä" "^ä$")`), yes},
	{when(`allof(string :comparator "i;unicode-casemap" :matches "ＲÄk*" "r?K\\*", not string :comparator "i;unicode-casemap" :matches ["ä", "a*"] ["*???", "＊", "a\\?"])`), yes},
	{`if string :comparator "i;unicode-casemap" :matches "Åsa: Räkning på öl" "*: R?K* PÅ *" { fileinto :create "${1}.${2}.${3}.${4}"; }`, "in &AMU-sa.&AOQ-.ning.&APY-l"},
	{when(`allof(date :zone "-0100" "date" "iso8601" "2024-01-01T19:00:00-01:00", currentdate "julian" "61375")`), yes},
	{when(`header :mime :anychild :param "filename" "content-disposition" "räkning.pdf"`), yes},
	{when(`header :mime :anychild :contenttype "content-type" "application/pdf"`), yes},
	{when(`header :mime :subtype "content-type" "pdf"`), "in INBOX"},
	{when(`allof(body :contains "blåbär", body :contains "shown", not body :contains ["hidden", "PDF", "prologue"])`), yes},
	{when(`allof(body :content "multipart" :contains "prologue", body :content "multipart/mixed" :contains "epilogue", body :raw :contains "=E5")`), yes},
	{when(`allof(string :regex "a\\b" "^a[\\]b$", string :regex "d" "\\d", string :regex "]1" "^[][:digit:]]+$")`), yes},
	{when(`allof(string :matches "a*b" "a\\*?", not string :matches "axb" "a\\*?", string :matches "" "*")`), yes},
	{when(`allof(valid_notify_method "mailto:a@b.example", not valid_notify_method "xmpp:a@b", notify_method_capability "mailto:a@b.example" "Online" "maybe")`), yes},
	{when(`allof(specialuse_exists "Junk" "\\Junk", not specialuse_exists "a" "\\Junk", mailboxidexists "id-a", not mailboxidexists "id-b")`), yes},
	{when(`anyof(duplicate, duplicate, duplicate :uniqueid "x")`), "in INBOX"},
	{when(`string "${unicode:e5}${hex:41 42}${hex:123}" "åAB${hex:123}"`), yes},
	{`set :encodeurl "v" "a b&å";` + when(`string "${v}" "a%20b%26%C3%A5"`), yes},
	{`if header :regex "subject" "^\\[(.*)\\] .* ([0-9]+)$" { fileinto :create "${1}/${2}"; }`, "in list/17"},
	{`if string :matches "abcabd" "*ab?*d" { addflag "${0}.${1}.${2}.${3}"; }`, "in INBOX [abcabd..c.ab]"},
	{`foreverypart { if header :mime :subtype :matches "content-type" "*" { set "v" "${v}.${1}"; } } addflag "${v}";`, "in INBOX [.mixed.alternative.plain.html.PDF]"},
	{`foreverypart :name "o" { foreverypart { set "v" "${v}i"; if exists :mime "content-transfer-encoding" { break :name "o"; } } set "v" "no"; } addflag "${v}";`, "in INBOX [ii]"},
	{`foreverypart { if header :mime :type "content-type" "text" { extracttext :first 3 :upperfirst "v"; break; } }` + when(`string :comparator "i;octet" "${v}" "Blå"`), yes},
	{`addflag "v" "a b"; removeflag "v" "A"; keep :flags ["${v}", "\\seen"];`, `in INBOX [\Seen b]`},
	{`fileinto :specialuse "\\Junk" "a"; fileinto :mailboxid "id-a" "gone"; fileinto :specialuse "\\Trash" :create "t";`, "in Junk; in a; in t"},
	{`deleteheader :index 1 "X-A"; addheader :last "X-A" "three";` + when(`header :index 1 "x-a" "two"`), yes},
	{`notify :message "m" :fcc "a" "mailto:a@b.example?cc=c@b.example&subject=s"; notify "mailto:a@b.example";`, `in INBOX; notification to a@b.example,c@b.example "m"; in a`},
	{`vacation :seconds 0 :subject "s" "away";`, `in INBOX; vacation reply to sender@remote.example "s"`},
	{`include :optional "none"; include "returns"; addflag "${global.v}";`, yes},
	{`if not ihave "vnd.x" { addflag "y"; stop; } vnd_command;`, yes},
}

func compile(t *testing.T, src string) *sieve.Script {
	t.Helper()
	s, err := sieve.Compile([]byte(requireAll + src))
	if err != nil {
		t.Fatalf("%v\n%s", err, src)
	}
	return s
}

func sample() (*account, *sieve.Input) {
	a := newAccount(map[string]string{
		"returns": requireAll + `global "v"; set "v" "y"; return; discard;`,
		"self":    requireAll + "\n" + `include "self";`,
		"broken":  "\n\nnonsense",
	}, "a", "Junk")
	return a, a.input("sender@remote.example", "user@example.org", multipart)
}

// Scripts also run on queued mail, which every node would try until none is left.
func TestPanicIsAFaultOfTheScript(t *testing.T) {
	_, in := sample()
	in.Host = nil
	before := boundary.Count(boundary.Sieve)
	_, err := compile(t, `fileinto "a";`).Run(in)
	fault, ok := errors.AsType[*sieve.Error](err)
	if !ok || fault.Text != "internal error of the server" {
		t.Fatal(err)
	}
	if boundary.Count(boundary.Sieve) != before+1 {
		t.Error("the panic was not counted")
	}
}

func TestAutomaticMailHasALabels(t *testing.T) {
	a, _ := sample()
	in := a.input("sender@räk.example", "user@example.org", "To: user@example.org\n\ntext\n")
	out, err := compile(t, `vacation "away"; notify "mailto:a@r%C3%A4k.example";`).Run(in)
	if err != nil || len(out.Mails) != 2 {
		t.Fatalf("%+v, %v", out, err)
	}
	for _, m := range out.Mails {
		if !strings.Contains(string(m.Raw), "@xn--rk-via.example>\r\n") {
			t.Errorf("got %s", m.Raw)
		}
	}
}

func TestExtensions(t *testing.T) {
	for _, c := range cases {
		a, in := sample()
		s := compile(t, c.script)
		if _, err := s.Run(in); err != nil {
			t.Errorf("%s: %v", c.script, err)
		}
		if got := strings.Join(a.deliver(t, s, in, false), "; "); got != c.want {
			t.Errorf("%s\ngot %s, want %s", c.script, got, c.want)
		}
	}
}

func TestCompileErrors(t *testing.T) {
	for src, want := range map[string]string{
		"keep;\nfileinto \"a\";":              `line 2: fileinto needs require "fileinto"`,
		"keep\nstop;":                         `line 2: unexpected "stop" after keep`,
		`keep; require "copy";`:               "require must precede",
		`require "vnd.x";`:                    "not supported",
		"\ufeffkeep;":                         "expected a command",
		`if true { keep;`:                     "found the end of the script",
		`else { }`:                            "must follow if",
		`if size 1 { }`:                       "needs :over or :under",
		`if size :over 9999999999999G { }`:    "too large",
		`if header :is :contains "a" "b" { }`: "cannot be used after :is",
		`if header "a" :is "b" { }`:           "must precede",
		`if header :comparator "i;ascii-numeric" "a" "b" { }`: "needs require",
		`redirect "nobody";`:                                                                    "not a valid address",
		"if " + strings.Repeat("not ", 100) + "true { }":                                        "nested more than",
		strings.Repeat(" ", sieve.MaxSize+1):                                                    "larger than",
		requireAll + `set "1" "a";`:                                                             "not a valid variable name",
		requireAll + `set "a" "${x.y}";`:                                                        "not a valid variable name",
		requireAll + `set :lower :upper "a" "b";`:                                               "cannot be used after",
		requireAll + `set "a" "${unicode:d800}";`:                                               "not a Unicode character",
		requireAll + `if string :regex "a" "(" { }`:                                             "invalid regular expression",
		requireAll + `if string :regex "a" "` + strings.Repeat("[b-\U0001e900]", 100) + `" { }`: "too large",
		requireAll + `break;`:                                                                   "inside the foreverypart",
		requireAll + `vacation :create "a";`:                                                    ":create needs :fcc",
		requireAll + `addheader "a b" "c";`:                                                     "not a valid field name",
	} {
		if _, err := sieve.Compile([]byte(src)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.80q: got %v, want %s", strings.TrimPrefix(src, requireAll), err, want)
		}
	}
}

func numbered(n int, format string) (s string) {
	for i := range n {
		s += fmt.Sprintf(format, i)
	}
	return s
}

func TestRunErrors(t *testing.T) {
	large := `set "a" "aaaaaaaaaaaaaaaa";` + strings.Repeat(`set "a" "${a}${a}";`, 20)
	for src, want := range map[string]string{
		numbered(sieve.MaxActions+1, `fileinto :create "m%d";`):                     "more than 32 actions",
		numbered(sieve.MaxRedirects+1, `redirect "r%d@x.example";`):                 "more than 4 redirects",
		numbered(sieve.MaxNotified+1, `notify "mailto:r%d@x.example";`):             "recipients of notifications",
		numbered(sieve.MaxDuplicates+1, `if duplicate :uniqueid "%d" { }`):          "duplicate tests",
		numbered(sieve.MaxVersions+1, `addheader "a" "b"; fileinto :create "m%d";`): "edited headers",
		numbered(300, `set "v%d" "";`):                                              "more than 256 variables",
		large + `set "a" "` + strings.Repeat("${a}", 2000) + `";`:                   "processor time",
		large + strings.Repeat(`if string :regex "${a}" "^b(a?){900}" { }`, 10):     "processor time",
		`include "self";`:          `script "self", line 2: the script "self" includes itself`,
		`include "broken";`:        `script "broken", line 3`,
		`include "none";`:          "does not exist",
		`error "why";`:             "why",
		`if ihave "vnd.x" { } x;`:  `unknown command "x"`,
		`reject "a"; ereject "b";`: "only once",
	} {
		_, in := sample()
		out, err := compile(t, src).Run(in)
		if e, ok := errors.AsType[*sieve.Error](err); !ok || !strings.Contains(e.Error(), want) || len(out.Stores)+len(out.Redirects) > 0 {
			t.Errorf("%.80s: got %v, want %s", src, err, want)
		}
	}
}

func TestJunkSendsNothing(t *testing.T) {
	a, in := sample()
	in.Junk, in.Default = true, "Junk"
	s := compile(t, `redirect "r@x.example"; vacation "away"; notify "mailto:r@x.example";`)
	if got := strings.Join(a.deliver(t, s, in, false), "; "); got != "in Junk" {
		t.Fatal(got)
	}
}

func TestForgedSenderGetsNoReply(t *testing.T) {
	a, in := sample()
	in.NoReply = true
	if got := strings.Join(a.deliver(t, compile(t, `vacation "away"; notify "mailto:`+in.From+`";`), in, false), "; "); got != "in INBOX" {
		t.Fatal(got)
	}
}

func TestVacationReply(t *testing.T) {
	_, in := sample()
	out, err := compile(t, "vacation :from \"Åsa <boss@example.org>\" :subject \"a\nBcc: x@y.example\" \"på semester\";").Run(in)
	testkit.NoError(t, err)
	got := regexp.MustCompile(`<\w{26}@`).ReplaceAllString(string(out.Mails[0].Raw), "<ID@")
	want := strings.ReplaceAll(`From: =?utf-8?q?=C3=85sa?= <alias@example.org>
To: <sender@remote.example>
Subject: a Bcc: x@y.example
Date: Tue, 01 Dec 2026 12:00:00 +0000
Message-ID: <ID@example.org>
In-Reply-To: <1@remote.example>
References: <0@remote.example> <1@remote.example>
X-Auto-Response-Suppress: All
Precedence: bulk
Auto-Submitted: auto-replied
MIME-Version: 1.0
Content-Type: text/plain; charset=utf-8
Content-Transfer-Encoding: quoted-printable

p=C3=A5 semester
`, "\n", "\r\n")
	if got != want {
		t.Fatalf("got\n%s\nwant\n%s", got, want)
	}
}
