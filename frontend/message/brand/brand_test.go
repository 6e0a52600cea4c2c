package brand

import (
	"fmt"
	"net/mail"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"altmail.se/altmail/mailstore"
)

var example = Provider{
	Name:       "Example Mail",
	SupportURL: "mailto:help@example.net",
	TermsURL:   "https://example.net/terms",
	PrivacyURL: "https://example.net/privacy",
	PaymentURL: "https://example.net/pay",
}

func TestFooter(t *testing.T) {
	for p, want := range map[Provider]string{
		{}:                    "",
		{Name: DefaultName}:   "",
		{Name: "example.net"}: "\r\n-- \r\nexample.net\r\n",

		{Name: DefaultName, TermsURL: example.TermsURL}: "\r\n-- \r\nTerms: https://example.net/terms\r\n",
		example: "\r\n-- \r\nExample Mail\r\nSupport: help@example.net\r\nTerms: https://example.net/terms\r\n" +
			"Privacy: https://example.net/privacy\r\nPayment: https://example.net/pay\r\n",
	} {
		if got := p.FormatFooter(); got != want {
			t.Errorf("%+v: %q", p, got)
		}
	}
}

func TestHelp(t *testing.T) {
	unpaid := fmt.Errorf("append: %w", mailstore.ErrReadOnly)
	for _, c := range []struct {
		provider Provider
		err      error
		want     string
	}{
		{example, unpaid, "; see https://example.net/pay"},
		{example, mailstore.ErrSuspended, "; write to help@example.net"},
		{example, &mailstore.ClosedError{}, "; write to help@example.net"},
		{example, mailstore.ErrNoAccount, ""},
		{Provider{SupportURL: "https://example.net/help"}, unpaid, "; see https://example.net/help"},
		{Provider{PaymentURL: example.PaymentURL}, mailstore.ErrSuspended, ""},
		{Provider{}, unpaid, ""},
	} {
		if got := c.provider.FormatHelp(c.err); got != c.want {
			t.Errorf("%+v, %v: %q", c.provider, c.err, got)
		}
	}
}

// FuzzFrom checks that a mail program reads every name that the settings allow as it was set.
func FuzzFrom(f *testing.F) {
	for _, name := range []string{
		"Example Mail", `a" <evil@example.com>, "b`, `Å\ <evil@example.com>`, `Å\`, `(x) \ ;:`, strings.Repeat("郵", 33),
	} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		isHidden := func(r rune) bool { return !unicode.IsPrint(r) }
		if !utf8.ValidString(name) || strings.ContainsFunc(name, isHidden) || strings.Contains(name, "=?") {
			return
		}
		p := Provider{Name: name}
		from := p.FormatFrom("Postmaster", "postmaster@example.net")
		if strings.ContainsFunc(from, func(r rune) bool { return r < ' ' || r > '~' }) {
			t.Errorf("%q is not printable ASCII", from)
		}
		want := mail.Address{Name: p.ChooseName("Postmaster"), Address: "postmaster@example.net"}
		got, err := mail.ParseAddress(from)
		if err != nil || *got != want {
			t.Errorf("%s reads as %v, %v", from, got, err)
		}
	})
}
