// Package address parses and writes mail addresses and domains. It reads no stored data, so it does
// not know which addresses exist.
//
// There are two parsers. ParseTyped is strict, and is for an address that somebody has just typed.
// Parse is lenient, and is for an address that was received or stored: refusing one of those would
// lose mail. Whatever ParseTyped accepts, Parse accepts with the same result.
package address

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"

	"altmail.se/altmail/mailstore"
)

// MaxLocal bounds a local part, in bytes (RFC 5321 section 4.5.3.1.1).
const MaxLocal = 64

// Cut returns the text before and after the last "@", and checks neither. A text without "@" is all domain.
func Cut(text string) (local, domain string, found bool) {
	at := strings.LastIndexByte(text, '@')
	return text[:max(at, 0)], text[at+1:], at >= 0
}

// Split is Cut for a whole address. If a part is missing, it returns neither.
func Split(text string) (local, domain string, ok bool) {
	local, domain, _ = Cut(text)
	if local == "" || domain == "" {
		return "", "", false
	}
	return local, domain, true
}

// CutSubaddress returns a local part without its first "+" and what follows (RFC 5233).
func CutSubaddress(local string) string {
	user, _, _ := strings.Cut(local, "+")
	return user
}

// Parse returns a received or stored address in the form that is stored and shown, and the key by which
// it is matched. Both are in NFC and have the domain of CleanDomain, and the key is in lower case.
// The local part is taken as unquoted. An invalid address is mailstore.ErrNoAddress.
func Parse(text string) (shown, key string, err error) {
	local, domain, ok := Split(text)
	if !ok {
		return "", "", newError("it is not a whole address, like anna@example.net")
	}
	return ParseParts(local, domain)
}

// ParseParts is Parse for an address that is split already.
func ParseParts(local, domain string) (shown, key string, err error) {
	if !isPlainASCII(local) {
		if !utf8.ValidString(local) {
			return "", "", newError("the local part is not UTF-8")
		}
		local = norm.NFC.String(local)
		for _, r := range local {
			if unicode.IsControl(r) || unicode.IsSpace(r) {
				return "", "", newError("the local part has a control character or a space")
			}
		}
	}
	if local == "" || len(local) > MaxLocal {
		return "", "", newError("the local part must have 1 to %d bytes", MaxLocal)
	}
	domain, err = CleanDomain(domain)
	if err != nil {
		return "", "", err
	}
	return local + "@" + domain, strings.ToLower(local) + "@" + domain, nil
}

func newError(format string, args ...any) error {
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

// IsASCII reports whether an address or a part of one can be sent without SMTPUTF8 (RFC 6531).
func IsASCII(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool { return r > unicode.MaxASCII })
}
