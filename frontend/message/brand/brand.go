// Package brand holds the provider's name and links, and formats them for users.
package brand

import (
	"cmp"
	"errors"
	"mime"
	"net/mail"
	"strings"

	"altmail.se/altmail/mailstore"
)

// DefaultName is the name of a provider that has set neither a name nor a domain.
const DefaultName = "altmail"

// Provider is the provider as users see it. The values come from the settings, which are checked:
// each is one short line of printable characters, and the links are ASCII. A link may be empty.
type Provider struct {
	// Name is provider.name, or else provider.domain, or else DefaultName.
	Name string
	// SupportURL is an https or mailto URL. The other links are https URLs.
	SupportURL string
	TermsURL   string
	PrivacyURL string
	// PaymentURL is where a user pays or manages a subscription.
	PaymentURL string
	// CheckoutURL is the user's page, if that has the links for paying. A customer who has prepaid
	// cannot use the portal in PaymentURL.
	CheckoutURL string
}

// Source returns the provider from the current settings.
type Source func() Provider

// ReadProvider calls s. A nil Source has a provider without name and links.
func (s Source) ReadProvider() Provider {
	if s == nil {
		return Provider{}
	}
	return s()
}

// ChooseName returns the provider's name, or fallback if it has none of its own.
func (p Provider) ChooseName(fallback string) string {
	if p.Name == "" || p.Name == DefaultName {
		return fallback
	}
	return p.Name
}

// Link is a link of the provider with its English label.
type Link struct{ Label, URL string }

// ListLinks returns the links at the foot of every page: those of support, terms and privacy
// that are set.
func (p Provider) ListLinks() []Link {
	var links []Link
	for _, link := range []Link{{"Support", p.SupportURL}, {"Terms", p.TermsURL}, {"Privacy", p.PrivacyURL}} {
		if link.URL != "" {
			links = append(links, link)
		}
	}
	return links
}

// FormatFrom returns the unfolded From field of a notice from an address. role, such as
// "Postmaster", stands in for a missing name.
func (p Provider) FormatFrom(role, address string) string {
	name := p.ChooseName(role)
	// The net/mail of Go 1.26 leaves a backslash in a Q-encoded name, which RFC 2047 section 5 forbids.
	encoded := mime.BEncoding.Encode("utf-8", name)
	if encoded != name {
		return encoded + " <" + address + ">"
	}
	return (&mail.Address{Name: name, Address: address}).String()
}

// FormatFooter returns the end of every mail to a user, in UTF-8 with CRLF line ends: an empty line,
// the signature separator (RFC 3676 section 4.3), the name and the links. It is empty if the
// provider has neither a name nor a link.
func (p Provider) FormatFooter() string {
	var lines []string
	if name := p.ChooseName(""); name != "" {
		lines = append(lines, name)
	}
	links := p.ListLinks()
	if p.PaymentURL != "" {
		links = append(links, Link{"Payment", p.PaymentURL})
	}
	for _, link := range links {
		lines = append(lines, link.Label+": "+strings.TrimPrefix(link.URL, "mailto:"))
	}
	if len(lines) == 0 {
		return ""
	}
	return "\r\n-- \r\n" + strings.Join(lines, "\r\n") + "\r\n"
}

// FindHelp returns the link for a user whose account is unpaid, suspended or closed, as err says.
// Its URL is empty for other errors, and if no such link is set.
func (p Provider) FindHelp(err error) Link {
	closed, isClosed := errors.AsType[*mailstore.ClosedError](err)
	isUnpaid := errors.Is(err, mailstore.ErrReadOnly) || (isClosed && closed.Unpaid)
	pay := cmp.Or(p.CheckoutURL, p.PaymentURL)
	switch {
	case isUnpaid && pay != "":
		return Link{"Pay", pay}
	case isUnpaid, errors.Is(err, mailstore.ErrSuspended):
		return Link{"Contact support", p.SupportURL}
	}
	return Link{}
}

// FormatHelp returns the link of FindHelp in ASCII for the end of a protocol's reply, such as
// "; see https://example.net/pay". Without a link it returns "".
func (p Provider) FormatHelp(err error) string {
	url := p.FindHelp(err).URL
	if url == "" {
		return ""
	}
	if address, ok := strings.CutPrefix(url, "mailto:"); ok {
		return "; write to " + address
	}
	return "; see " + url
}
