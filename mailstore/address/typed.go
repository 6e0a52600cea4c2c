package address

import (
	"net/mail"
	"strings"

	"altmail.se/altmail/mailstore"
)

// ParseTyped returns the usual form of an address that a user has typed, if mail can be sent to it.
// For anything else it returns mailstore.ErrBadName, with a sentence for that user.
func ParseTyped(text string) (string, error) {
	shown, _, cleanErr := Parse(text)
	parsed, parseErr := mail.ParseAddress(shown)
	if cleanErr != nil || parseErr != nil || parsed.Address != shown || !hasTopLevelDomain(FindDomain(shown)) {
		return "", mailstore.NewError(mailstore.ErrBadName, "%.80q is not a whole address, like anna@example.net", text)
	}
	return shown, nil
}

// hasTopLevelDomain reports false for a single label, and for an IP address (RFC 3696 section 2).
func hasTopLevelDomain(domain string) bool {
	dot := strings.LastIndex(domain, ".")
	return dot >= 0 && strings.Trim(domain[dot+1:], "0123456789") != ""
}
