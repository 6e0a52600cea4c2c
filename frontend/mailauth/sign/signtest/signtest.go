// Package signtest supplies DKIM keys for tests.
package signtest

import (
	"regexp"
	"sync"
	"time"

	"altmail.se/altmail/frontend/mailauth/sign"
)

// EveryDomain is a sign.Source that has the same active keys for every domain. They are made once,
// because an RSA key takes long.
type EveryDomain struct {
	// Err, if set, is returned in place of the keys.
	Err error
}

// DomainKeys implements sign.Source.
func (d *EveryDomain) DomainKeys(string) ([]byte, error) {
	if d.Err != nil {
		return nil, d.Err
	}
	return encodeKeys()
}

var encodeKeys = sync.OnceValues(func() ([]byte, error) {
	pair, err := sign.NewPair(time.Now())
	if err != nil {
		return nil, err
	}
	return (&sign.KeySet{Active: pair}).Encode()
})

var signature = regexp.MustCompile(`(?m)^DKIM-Signature:.*\r\n([ \t].*\r\n)*`)
var domainTag = regexp.MustCompile(`[\s;]d=([^;\s]+)`)

// ShortenSignatures reduces the two signatures of each domain in a message to the one field
// "DKIM-Signature: d=DOMAIN", so that a test can compare the text.
func ShortenSignatures(message string) string {
	seen := map[string]bool{}
	return signature.ReplaceAllStringFunc(message, func(field string) string {
		domain := domainTag.FindStringSubmatch(field)[1]
		if seen[domain] {
			return ""
		}
		seen[domain] = true
		return "DKIM-Signature: d=" + domain + "\r\n"
	})
}
