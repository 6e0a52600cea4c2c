// Package stripe checks and reads the webhook events of the payment service Stripe
// (https://docs.stripe.com/webhooks). It makes no call to Stripe.
//
// It does not use stripe-go, whose version 86 refuses the events of other API versions, and decodes
// the fields of older ones to zero without an error.
package stripe

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
)

const (
	// SignatureHeader names the HTTP header field that has an event's time and signatures.
	SignatureHeader = "Stripe-Signature"
	// tolerance is how far the time of a signature may be from this node's clock.
	tolerance = 5 * time.Minute
)

// These are the errors of ParseSignature and Signature.Verify.
var (
	ErrSignature = errors.New("the signature is missing or wrong")
	ErrTime      = errors.New("the time of the signature is more than five minutes from the server's")
)

// Signature is the content of the field SignatureHeader.
type Signature struct {
	time string // as it was signed
	macs [][]byte
}

// ParseSignature reads the field SignatureHeader and checks its time. It ignores unknown keys.
func ParseSignature(field string, now time.Time) (Signature, error) {
	var s Signature
	for pair := range strings.SplitSeq(field, ",") {
		key, value, _ := strings.Cut(strings.TrimSpace(pair), "=")
		switch key {
		case "t":
			s.time = value
		case "v1":
			mac, err := hex.DecodeString(value)
			if err == nil { // another value may be right
				s.macs = append(s.macs, mac)
			}
		}
	}
	seconds, err := strconv.ParseInt(s.time, 10, 64)
	if err != nil || len(s.macs) == 0 {
		return Signature{}, ErrSignature
	}
	if seconds < now.Add(-tolerance).Unix() || seconds > now.Add(tolerance).Unix() {
		return Signature{}, ErrTime
	}
	return s, nil
}

// Verify returns ErrSignature unless one of the secrets has signed the body. An empty secret signs nothing.
func (s Signature) Verify(body []byte, secrets []string) error {
	for _, secret := range secrets {
		if secret == "" {
			continue
		}
		want := computeMAC(secret, s.time, body)
		for _, mac := range s.macs {
			if hmac.Equal(mac, want) {
				return nil
			}
		}
	}
	return ErrSignature
}

// SignEvent returns the field SignatureHeader with which Stripe would send a body at a time.
func SignEvent(body []byte, secret string, at time.Time) string {
	seconds := strconv.FormatInt(at.Unix(), 10)
	return fmt.Sprintf("t=%s,v1=%x", seconds, computeMAC(secret, seconds, body))
}

func computeMAC(secret, seconds string, body []byte) []byte {
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write([]byte(seconds + "."))
	mac.Write(body)
	return mac.Sum(nil)
}
