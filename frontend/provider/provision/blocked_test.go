package provision

import (
	"testing"

	"altmail.se/altmail/mailstore/lookup"
)

var senderTexts = map[string]string{
	" News@Example.COM ":      "news@example.com",
	"Shop <shop@example.com>": "shop@example.com",
	"@example.com":            "example.com",
	"*@example.com":           "example.com",
	"*.example.com":           "example.com",
	"Räksmörgås.se":           "xn--rksmrgs-5wao1o.se",
	"":                        "",
	"com":                     "",
	"a.b@com":                 "",
	"a@":                      "",
	"two words.example":       "",
	"a@b.example,c@d.example": "",
	"a@b.example;c@d.example": "",
	"mailto:a@example.com":    "",
	"<a@example.com":          "",
	"news*@example.com":       "",
	"o'neil=x..y@example.com": "o'neil=x..y@example.com",
}

func TestParseSender(t *testing.T) {
	for text, want := range senderTexts {
		if got, err := parseSender(text); got != want || (err == nil) != (want != "") {
			t.Errorf("%q: %q, %v", text, got, err)
		}
	}
}

func FuzzParseSender(f *testing.F) {
	for text := range senderTexts {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		sender, err := parseSender(text)
		if err != nil {
			return
		}
		if len(sender) > 400 || (lookup.Preferences{Blocked: []string{sender}}).Blocks("somebody@else") {
			t.Errorf("%q gives %q", text, sender)
		}
	})
}
