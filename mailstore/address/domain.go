package address

import (
	"strings"
	"unicode/utf8"

	"golang.org/x/net/idna"
	"golang.org/x/net/publicsuffix"
)

// Limits in bytes, of a domain (RFC 5321 section 4.5.3.1.2) and of one label (RFC 1035 section 2.3.4).
const (
	maxDomain = 255
	maxLabel  = 63
)

// CleanDomain returns the one form of a domain: lower case, ASCII (RFC 5890), without a
// final dot. Its error is mailstore.ErrNoAddress.
func CleanDomain(domain string) (string, error) {
	domain = strings.TrimSuffix(domain, ".")
	if !isPlainASCII(domain) {
		ascii, err := idna.Lookup.ToASCII(domain)
		if err != nil {
			return "", newError("the domain is not a valid international name")
		}
		domain = ascii
	}
	domain = strings.ToLower(domain)
	if domain == "" || len(domain) > maxDomain {
		return "", newError("the domain must have 1 to %d bytes", maxDomain)
	}
	for label := range strings.SplitSeq(domain, ".") {
		if strings.ContainsFunc(label, isInvalidInLabel) {
			return "", newError("the domain has an invalid character")
		}
		if label == "" || len(label) > maxLabel {
			return "", newError("the domain has an empty or too long label")
		}
	}
	return domain, nil
}

func isInvalidInLabel(r rune) bool {
	isLetter := 'a' <= r && r <= 'z'
	isDigit := '0' <= r && r <= '9'
	return !isLetter && !isDigit && r != '-' && r != '_'
}

// FindDomain returns the domain of an address in the form of CleanDomain, or "" if it has no valid one.
func FindDomain(text string) string {
	_, domain, _ := Split(text)
	clean, err := CleanDomain(domain)
	if err != nil {
		return ""
	}
	return clean
}

// WithCleanDomain returns an address with the domain of FindDomain, which needs no SMTPUTF8. The local
// part stays as it is, and so does an address without a valid domain.
func WithCleanDomain(text string) string {
	domain := FindDomain(text)
	if domain == "" {
		return text
	}
	local, _, _ := Split(text)
	return local + "@" + domain
}

// EncodeDomain returns an address or a host name with its domain in A-labels (RFC 5890). It is for
// header fields, so an ASCII or invalid domain keeps its spelling.
func EncodeDomain(text string) string {
	_, domain, _ := Cut(text)
	if len(domain) > 1024 || !utf8.ValidString(domain) || IsASCII(domain) {
		return text
	}
	ascii, err := idna.Lookup.ToASCII(domain)
	if err != nil || ascii == "" {
		return text
	}
	return strings.TrimSuffix(text, domain) + ascii
}

// FindOrganization returns the registered domain that a result of CleanDomain belongs to,
// by the public suffix list. A public suffix is its own organisation.
func FindOrganization(domain string) string {
	if org, err := publicsuffix.EffectiveTLDPlusOne(domain); err == nil {
		return org
	}
	return domain
}
