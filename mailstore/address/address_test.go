package address

import (
	"errors"
	"strings"
	"testing"

	"altmail.se/altmail/mailstore"
)

func TestParseParts(t *testing.T) {
	for _, tc := range []struct{ local, domain, shown, key string }{ // shown "": refused
		{"Anna", "Example.SE", "Anna@example.se", "anna@example.se"},
		{"anna+tag", "example.se.", "anna+tag@example.se", "anna+tag@example.se"},
		{"ÅSA", "räksmörgås.se", "ÅSA@xn--rksmrgs-5wao1o.se", "åsa@xn--rksmrgs-5wao1o.se"},
		{"A\u030asa", "XN--rksmrgs-5wao1o.se", "Åsa@xn--rksmrgs-5wao1o.se", "åsa@xn--rksmrgs-5wao1o.se"},
		{"o'neil", "a_b.example", "o'neil@a_b.example", "o'neil@a_b.example"},
		{"", "example.se", "", ""}, {"a", "", "", ""}, {"a", "exa mple.se", "", ""}, {"a", "[127.0.0.1]", "", ""},
		{"a b", "example.se", "", ""}, {"a\n", "example.se", "", ""}, {"a\xff", "example.se", "", ""},
		{"a", "example..se", "", ""}, {"a", ".se", "", ""}, {"a", strings.Repeat("x", 64) + ".se", "", ""},
		{strings.Repeat("a", 65), "example.se", "", ""}, {"a", strings.Repeat("abc.", 64) + "se", "", ""},
	} {
		shown, key, err := ParseParts(tc.local, tc.domain)
		if tc.shown == "" {
			if !errors.Is(err, mailstore.ErrNoAddress) {
				t.Errorf("ParseParts(%q, %q) = %q, %v; want a refusal", tc.local, tc.domain, shown, err)
			}
			continue
		}
		if err != nil || shown != tc.shown || key != tc.key {
			t.Errorf("ParseParts(%q, %q) = %q, %q, %v", tc.local, tc.domain, shown, key, err)
		}
	}
}

func TestSplit(t *testing.T) {
	for in, want := range map[string][2]string{
		"a@b": {"a", "b"}, "a@b@c": {"a@b", "c"}, "@b": {}, "a@": {}, "": {}, "ab": {},
	} {
		local, domain, ok := Split(in)
		if ok != (want[0] != "") || local != want[0] || domain != want[1] {
			t.Errorf("Split(%q) = %q, %q, %v", in, local, domain, ok)
		}
	}
}

// samples are the seeds of the fuzzers.
var samples = []string{
	"anna@example.se", "Anna+tag@Example.SE.", "A\u030asa@räksmörgås.se", "a@one.example,b@far.example", "cleo@gmail",
	`"a b"@example.se`, `a"\b@example.se`, "a..b@a_b.example", "a@[192.0.2.1]", "@", "", "\xff@\xff", "a\r\n@example.se",
}

// What is stored is parsed again later, so it must give the same key.
func FuzzParse(f *testing.F) {
	for _, text := range samples {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		shown, key, err := Parse(text)
		if err != nil {
			if !errors.Is(err, mailstore.ErrNoAddress) {
				t.Fatalf("Parse(%q) returned %v, want ErrNoAddress", text, err)
			}
			return
		}
		shownAgain, keyAgain, err := Parse(shown)
		if err != nil || shownAgain != shown || keyAgain != key {
			t.Fatalf("Parse(%q) = %q, %q, but parsing that gives %q, %q, %v", text, shown, key, shownAgain, keyAgain, err)
		}
		if _, ok := FormatPath(shown); !ok {
			t.Fatalf("Parse accepts %q, to which no mail can be sent", text)
		}
	})
}

func FuzzPath(f *testing.F) {
	for _, text := range samples {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if local, domain, ok := SplitPath(text); ok && strings.ContainsAny(Quote(local, domain), "\r\n\x00") {
			t.Fatalf("SplitPath accepts %q, which would break a header field", text)
		}
		path, ok := FormatPath(text)
		if !ok {
			return
		}
		local, domain, _ := Split(path)
		isOneWord := isDotString(local) || quotedString.MatchString(local)
		if !isOneWord || !isOneLine(path) || strings.ContainsAny(domain, " <>") {
			t.Fatalf("FormatPath(%q) = %q, which would break a command", text, path)
		}
	})
}
