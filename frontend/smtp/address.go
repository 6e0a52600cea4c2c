package smtp

import (
	"altmail.se/altmail/mailstore/address"
)

// cleanPath splits the address of a command, whose local part the engine has unquoted. Without
// SMTPUTF8, it encodes the domain and refuses a local part that is not ASCII.
func cleanPath(s string, utf8ok bool) (local, domain string, ok bool) {
	if !utf8ok {
		s = address.EncodeDomain(s)
		if !address.IsASCII(s) {
			return "", "", false
		}
	}
	return address.SplitPath(s)
}
