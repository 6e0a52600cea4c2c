package lookup

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/net/idna"
	"golang.org/x/text/unicode/norm"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/rowseal"
)

// Limits of RFC 5321 section 4.5.3.1, in bytes.
const (
	maxLocal  = 64
	maxDomain = 255
)

// SplitAddress cuts an address at its last "@".
func SplitAddress(address string) (local, domain string, ok bool) {
	i := strings.LastIndexByte(address, '@')
	if i <= 0 || i == len(address)-1 {
		return "", "", false
	}
	return address[:i], address[i+1:], true
}

// CleanAddress returns an address as stored and shown, and its matching key: NFC,
// lower case, with the domain in ASCII form (RFC 5890). Accepting only one spelling
// would lose mail. An invalid address is mailstore.ErrNoAddress.
func CleanAddress(local, domain string) (shown, key string, err error) {
	if !isPlainASCII(local) {
		if !utf8.ValidString(local) {
			return "", "", badAddress("the local part is not UTF-8")
		}
		local = norm.NFC.String(local)
		for _, r := range local {
			if unicode.IsControl(r) || unicode.IsSpace(r) {
				return "", "", badAddress("the local part has a control character or a space")
			}
		}
	}
	if local == "" || len(local) > maxLocal {
		return "", "", badAddress("the local part must have 1 to %d bytes", maxLocal)
	}
	domain, err = CleanDomain(domain)
	if err != nil {
		return "", "", err
	}
	return local + "@" + domain, strings.ToLower(local) + "@" + domain, nil
}

func badAddress(format string, args ...any) error {
	return fmt.Errorf("%w: "+format, append([]any{mailstore.ErrNoAddress}, args...)...)
}

// isPlainASCII reports whether s has only graphic ASCII characters.
func isPlainASCII(s string) bool {
	for i := range len(s) {
		if s[i] <= ' ' || s[i] >= 0x7f {
			return false
		}
	}
	return true
}

// maxLabel bounds one label of a domain, in bytes (RFC 1035 section 2.3.4).
const maxLabel = 63

func isInvalidInLabel(r rune) bool {
	isLetter := 'a' <= r && r <= 'z'
	isDigit := '0' <= r && r <= '9'
	return !isLetter && !isDigit && r != '-' && r != '_'
}

// CleanDomain returns the one form of a domain: lower case, ASCII, without a
// final dot. Its error is mailstore.ErrNoAddress.
func CleanDomain(domain string) (string, error) {
	domain = strings.TrimSuffix(domain, ".")
	if !isPlainASCII(domain) {
		ascii, err := idna.Lookup.ToASCII(domain)
		if err != nil {
			return "", badAddress("the domain is not a valid international name")
		}
		domain = ascii
	}
	domain = rowseal.FoldCase(domain)
	if domain == "" || len(domain) > maxDomain {
		return "", badAddress("the domain must have 1 to %d bytes", maxDomain)
	}
	for label := range strings.SplitSeq(domain, ".") {
		if strings.ContainsFunc(label, isInvalidInLabel) {
			return "", badAddress("the domain has an invalid character")
		}
		if label == "" || len(label) > maxLabel {
			return "", badAddress("the domain has an empty or too long label")
		}
	}
	return domain, nil
}
