package address

import (
	"errors"
	"net/mail"
	"strings"
	"testing"

	"altmail.se/altmail/mailstore"
)

func TestParseTyped(t *testing.T) {
	for text, want := range map[string]string{
		"Anna+tag@Example.SE.":    "Anna+tag@example.se",
		"o'neil@example.se":       "o'neil@example.se",
		"cleo@räksmörgås.example": "cleo@xn--rksmrgs-5wao1o.example",
		"A\u030asa@example.se":    "Åsa@example.se",
	} {
		if got, err := ParseTyped(text); err != nil || got != want {
			t.Errorf("ParseTyped(%q) = %q, %v; want %q", text, got, err, want)
		}
	}
}

// Version 0.2.0 may have stored any of these, so the lenient parser must go on taking them.
func TestOnlyTheStrictParserRefusesMistakes(t *testing.T) {
	for _, text := range []string{
		"a@one.example,b@far.example", "a@one.example;b@far.example", "mailto:a@example.se", "<a@example.se", `"a"@example.se`,
		"a..b@example.se", ".a@example.se", "a.@example.se", "a\u200b@example.se",
		"cleo@gmail", "a@192.0.2.1", "a@-x.example", "a@a_b.example", "a@" + strings.Repeat("abc.", 63) + "se",
	} {
		if _, _, err := Parse(text); err != nil {
			t.Errorf("Parse(%q) returned %v", text, err)
		}
		if got, err := ParseTyped(text); !errors.Is(err, mailstore.ErrBadName) {
			t.Errorf("ParseTyped(%q) = %q, %v; want ErrBadName", text, got, err)
		}
	}
}

func FuzzParseTyped(f *testing.F) {
	for _, text := range samples {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		typed, err := ParseTyped(text)
		if err != nil {
			return
		}
		if shown, _, err := Parse(text); err != nil || shown != typed {
			t.Fatalf("ParseTyped(%q) = %q, but Parse returns %q, %v", text, typed, shown, err)
		}
		if again, err := ParseTyped(typed); err != nil || again != typed {
			t.Fatalf("ParseTyped(%q) = %q, but parsing that gives %q, %v", text, typed, again, err)
		}
		if path, _ := FormatPath(typed); path != typed {
			t.Fatalf("%q would be sent as %q", typed, path)
		}
		if parsed, err := mail.ParseAddress(typed); err != nil || parsed.Address != typed {
			t.Fatalf("net/mail reads %q as %v, %v", typed, parsed, err)
		}
	})
}
