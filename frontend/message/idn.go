package message

import (
	"strings"
	"unicode/utf8"

	"golang.org/x/net/idna"
)

// EncodeDomain returns an address or a host name with its domain in A-labels (RFC 5890), so
// that only a local part can need SMTPUTF8. An ASCII or invalid domain stays as it is.
func EncodeDomain(address string) string {
	at := strings.LastIndexByte(address, '@') + 1
	domain := address[at:]
	if len(domain) > 1024 || !utf8.ValidString(domain) || utf8.RuneCountInString(domain) == len(domain) {
		return address
	}
	ascii, err := idna.Lookup.ToASCII(domain)
	if err != nil || ascii == "" {
		return address
	}
	return address[:at] + ascii
}
