package address

import (
	"regexp"
	"strings"
	"unicode"

	"altmail.se/altmail/mailstore"
)

// maxHostName bounds the text of a name in DNS, in bytes (RFC 1035 section 2.3.4).
const maxHostName = 253

var hostName = regexp.MustCompile(`^([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+[a-z]([a-z0-9-]{0,61}[a-z0-9])?$`)

// ParseTyped returns a newly typed address in the form that is stored and shown; see Parse. It accepts one
// address whose local part passes IsPlainLocalPart and whose domain passes IsHostName. Anything else is
// more likely a mistake than a mailbox. It is mailstore.ErrBadName, with a sentence for the user.
func ParseTyped(text string) (string, error) {
	shown, _, err := Parse(text)
	local, domain, _ := Split(shown)
	if err != nil || !IsPlainLocalPart(local) || !IsHostName(domain) {
		return "", mailstore.NewError(mailstore.ErrBadName, "%.80q is not a whole address, like anna@example.net", text)
	}
	return shown, nil
}

// IsPlainLocalPart reports whether a local part needs no quotes (RFC 5321 section 4.1.2), and has no
// invisible character, which pasted text often brings.
func IsPlainLocalPart(local string) bool {
	return isDotString(local) && !strings.ContainsFunc(local, func(r rune) bool { return !unicode.IsGraphic(r) })
}

// IsHostName reports whether a name has two or more labels in lower-case ASCII (RFC 1123 section 2.1).
// An IP address is none.
func IsHostName(name string) bool { return len(name) <= maxHostName && hostName.MatchString(name) }
