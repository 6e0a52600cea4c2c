package mailauth

import (
	"bytes"
	"crypto"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/message"
)

// SigningKey is a private DKIM key, RSA or Ed25519.
type SigningKey struct {
	Selector string
	Signer   crypto.Signer
}

// Sign returns one DKIM-Signature field for each key, over the named fields and the body in
// relaxed form (RFC 6376 section 5, RFC 8463). The message needs CRLF line ends and an empty
// line after its header.
func Sign(raw []byte, domain string, names []string, keys []SigningKey) (fields []byte, err error) {
	m := &signedMessage{}
	end := 0 // of the header fields
	for f := range message.Fields(raw) {
		m.fields = append(m.fields, f.Raw)
		end += len(f.Raw)
	}
	rest, ok := bytes.CutPrefix(raw[end:], crlf)
	if !ok {
		return nil, errors.New("sign message: no empty line ends the header")
	}
	own := len(m.fields)
	m.fields = append(m.fields, nil)
	tag := map[string]string{"c": "relaxed/relaxed", "h": strings.Join(names, ":")}
	body := base64.StdEncoding.EncodeToString(hashBody(rest, true))
	for _, key := range keys {
		algorithm, hash := "rsa-sha256", crypto.SHA256
		if _, ok := key.Signer.(ed25519.PrivateKey); ok {
			algorithm, hash = "ed25519-sha256", 0
		}
		m.fields[own] = fmt.Appendf(nil, "DKIM-Signature: v=1; a=%s; c=%s;\r\n d=%s; s=%s; t=%d;\r\n h=%s;\r\n bh=%s;\r\n b=",
			algorithm, tag["c"], domain, key.Selector, time.Now().Unix(), tag["h"], body)
		signature, err := key.Signer.Sign(rand.Reader, m.hashHeader(own, tag), hash)
		if err != nil {
			return nil, fmt.Errorf("sign message: %w", err)
		}
		lines := slices.Collect(slices.Chunk(base64.StdEncoding.AppendEncode(nil, signature), 72))
		fields = slices.Concat(fields, m.fields[own], bytes.Join(lines, []byte("\r\n ")), crlf)
	}
	return fields, nil
}
