package config

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"altmail.se/altmail/frontend/message/brand"
	"altmail.se/altmail/mailstore/address"
)

// The bounds are in bytes. They let the name and a link fit into one line of a mail or a reply.
const (
	maxProviderName = 100
	maxLink         = 300
)

// DescribeBrand returns the name and the links that users see.
func (p Provider) DescribeBrand() brand.Provider {
	return brand.Provider{
		Name:       cmp.Or(p.Name, p.Domain, brand.DefaultName),
		SupportURL: p.SupportURL,
		TermsURL:   p.TermsURL,
		PrivacyURL: p.PrivacyURL,
		PaymentURL: p.PaymentURL,
	}
}

// checkBrand checks the name and the links that users see.
func (p Provider) checkBrand() error {
	if !isDisplayName(p.Name) {
		return fmt.Errorf("provider.name: must be one line of at most %d bytes of visible characters, "+
			"such as Example Mail", maxProviderName)
	}
	if p.SupportURL != "" && !isWebLink(p.SupportURL) && !isMailLink(p.SupportURL) {
		return fmt.Errorf("provider.support_url: must be an https URL, or mailto: and one address, in at most %d "+
			"ASCII characters, such as https://example.net/help or mailto:help@example.net", maxLink)
	}
	links := []struct{ key, value string }{
		{"provider.terms_url", p.TermsURL},
		{"provider.privacy_url", p.PrivacyURL},
		{"provider.payment_url", p.PaymentURL},
	}
	for _, link := range links {
		if link.value != "" && !isWebLink(link.value) {
			return fmt.Errorf("%s: must be an https URL of at most %d ASCII characters, without spaces or "+
				"a password, such as https://example.net/page", link.key, maxLink)
		}
	}
	return nil
}

// isDisplayName reports whether s is empty, or reads the same in a mail header and on a page.
func isDisplayName(s string) bool {
	if len(s) > maxProviderName || !utf8.ValidString(s) || strings.TrimSpace(s) != s {
		return false
	}
	if strings.Contains(s, "=?") { // A mail program would decode it (RFC 2047).
		return false
	}
	return !strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) })
}

// webLink matches an https URL that has only the characters of RFC 3986 section 2.
var webLink = regexp.MustCompile(`^https://([A-Za-z0-9._~:/?#\[\]@!$&'()*+,;=-]|%[0-9A-Fa-f]{2})+$`)

// isWebLink reports whether s is an https URL with a host and without a user name.
func isWebLink(s string) bool {
	if len(s) > maxLink || !webLink.MatchString(s) {
		return false
	}
	u, err := url.Parse(s)
	if err != nil || u.User != nil {
		return false
	}
	return address.IsHostName(strings.ToLower(u.Hostname())) || net.ParseIP(u.Hostname()) != nil
}

// mailLink matches a mailto URL whose address needs no percent-encoding (RFC 6068 section 2).
var mailLink = regexp.MustCompile(`^mailto:[A-Za-z0-9._+@-]+$`)

// isMailLink reports whether s is a mailto URL with one address and nothing else.
func isMailLink(s string) bool {
	return len(s) <= maxLink && mailLink.MatchString(s) && isContact(strings.TrimPrefix(s, "mailto:"))
}
