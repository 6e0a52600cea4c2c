package address

// This file has the form of an address in an SMTP envelope (RFC 5321 section 4.1.2).

import (
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

// maxPath bounds an address that is sent, in bytes. It is twice the limit of RFC 5321 section 4.5.3.1.3.
const maxPath = 512

var (
	quotedString = regexp.MustCompile(`^"([^"\\]|\\.)*"$`)
	escaper      = strings.NewReplacer(`\`, `\\`, `"`, `\"`)
)

// SplitPath is Split for the unquoted address of a MAIL or RCPT command. It refuses only what cannot stand
// in a header field, because the address may be another server's. Its limits are twice those of
// RFC 5321 section 4.5.3.1: longer addresses exist.
func SplitPath(text string) (local, domain string, ok bool) {
	local, domain, ok = Split(text)
	isTooLong := len(local) > 2*MaxLocal || len(domain) > 2*maxDomain
	if !ok || isTooLong || !isOneLine(text) || strings.ContainsAny(domain, ` <>()"\,;`) {
		return "", "", false
	}
	return local, domain, true
}

// FormatPath returns an address as it stands between the angle brackets of a command, or false if it
// cannot be sent. Its local part may be quoted already. The result is ASCII unless the local part is not.
func FormatPath(text string) (string, bool) {
	if len(text) > maxPath || !isOneLine(text) {
		return "", false
	}
	local, domain, ok := Split(EncodeDomain(text))
	if !ok || !IsASCII(domain) || strings.ContainsAny(domain, ` <>"\`) {
		return "", false
	}
	if quotedString.MatchString(local) {
		return local + "@" + domain, true
	}
	return Quote(local, domain), true
}

// Quote joins the parts of an address, and quotes the local part if that needs it.
func Quote(local, domain string) string {
	if isDotString(local) {
		return local + "@" + domain
	}
	return `"` + escaper.Replace(local) + `"@` + domain
}

// isDotString reports whether a local part needs no quotes.
func isDotString(local string) bool {
	isSpecial := func(r rune) bool { return r <= ' ' || r == 0x7f || strings.ContainsRune(`"(),:;<>@[\]`, r) }
	for atom := range strings.SplitSeq(local, ".") {
		if atom == "" || strings.ContainsFunc(atom, isSpecial) {
			return false
		}
	}
	return true
}

// isOneLine reports whether a text is UTF-8 without control characters.
func isOneLine(text string) bool {
	return utf8.ValidString(text) && !strings.ContainsFunc(text, unicode.IsControl)
}
