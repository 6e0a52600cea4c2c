package mailauth

import (
	"bytes"
	"context"
	"io"
	"slices"
	"strings"
	"sync"

	"github.com/emersion/go-msgauth/dkim"

	"altmail.se/altmail/frontend/message"
)

// Bounds on the work for one message. go-msgauth 0.7.1 has none of its own.
const (
	maxSignatures = 8
	maxSignature  = 32 << 10 // bytes of a field
	maxSigned     = 512      // names in h=; the library searches the header once for each
	maxKeyRecord  = 3 << 10  // holds an RSA key of 16,384 bits
	// blankBlock is the size of a body block that must not be all white space. The library
	// buffers a run of empty lines and copies it again for each read.
	blankBlock = 16 << 10
)

// signedMessage is a message split for verification.
type signedMessage struct {
	fields [][]byte
	body   []byte
}

// startDKIM starts the verification of the first signatures. The results are complete when wg is done.
func (c *Checker) startDKIM(ctx context.Context, wg *sync.WaitGroup, raw []byte) []Signature {
	var m signedMessage
	var at []int
	end := 0
	for f := range message.Fields(raw) {
		if len(at) < maxSignatures && bytes.EqualFold(f.Name, []byte("dkim-signature")) {
			at = append(at, len(m.fields))
		}
		m.fields = append(m.fields, f.Raw)
		end += len(f.Raw)
	}
	m.body = bytes.TrimPrefix(raw[end:], crlf)
	results := make([]Signature, len(at))
	for n, i := range at {
		wg.Go(func() {
			s := &results[n]
			defer c.recoverPanic(&s.Status)
			s.Status, s.Reason = c.verifySignature(ctx, &m, i, s)
		})
	}
	return results
}

var crlf = []byte("\r\n")

// parseTags parses a tag list (RFC 6376 section 3.2) and removes all white space from the
// values. It skips malformed parts, and keeps the first of two equal tags.
func parseTags(list string) map[string]string {
	out := map[string]string{}
	for part := range strings.SplitSeq(list, ";") {
		name, value, ok := strings.Cut(part, "=")
		name = strings.TrimSpace(name)
		if _, seen := out[name]; ok && !seen {
			out[name] = strings.Join(strings.Fields(value), "")
		}
	}
	return out
}

// verifySignature checks the signature in field i and writes its names to s.
func (c *Checker) verifySignature(ctx context.Context, m *signedMessage, i int, s *Signature) (_ Status, reason string) {
	if len(m.fields[i]) > maxSignature {
		return Ignored, "signature too long"
	}
	_, value, _ := strings.Cut(string(m.fields[i]), ":")
	tag := parseTags(value)
	s.Domain, s.Selector = cleanDomain(tag["d"]), cleanDomain(tag["s"])
	s.Identity = s.Domain
	if id, ok := tag["i"]; ok {
		s.Identity = cleanDomain(id[strings.LastIndexByte(id, '@')+1:])
	}
	if b := tag["b"]; len(b) >= 8 && strings.Trim(b[:8], base64Letters) == "" {
		s.Prefix = b[:8]
	}
	names := strings.Split(strings.ToLower(tag["h"]), ":")
	_, partial := tag["l"]
	switch {
	case s.Domain == "" || s.Selector == "" || s.Identity == "":
		return PermError, "malformed signature"
	case partial: // anybody can append to such a body (RFC 6376 section 8.2)
		return Ignored, "body length tag"
	case tag["a"] == "rsa-sha1": // RFC 8301 section 3.1
		return Ignored, "weak algorithm"
	case len(names) > maxSigned:
		return Ignored, "too many signed fields"
	case hasBlankBlock(m.body):
		return Ignored, "too much white space"
	}

	records, _, err := c.cfg.DNS.TXT(ctx, s.Selector+"._domainkey."+s.Domain)
	if lookupFailed(err) {
		return TempError, "key unavailable"
	}
	// Wildcards put unrelated records beside the key.
	k := slices.IndexFunc(records, func(r string) bool { return len(r) <= maxKeyRecord && parseTags(r)["p"] != "" })
	if k < 0 {
		return PermError, "no key"
	}
	// The library ignores this flag (RFC 6376 section 3.6.1).
	if s.Identity != s.Domain && slices.Contains(strings.Split(parseTags(records[k])["t"], ":"), "s") {
		return PermError, "key forbids subdomains"
	}

	// The wrapper hides WriteTo, with which the library would copy the whole body twice.
	in := struct{ io.Reader }{io.MultiReader(bytes.NewReader(m.header(i, names)), bytes.NewReader(m.body))}
	v, err := dkim.VerifyWithOptions(in, &dkim.VerifyOptions{
		MaxVerifications: 1,
		LookupTXT:        func(string) ([]string, error) { return records[k : k+1], nil },
	})
	switch {
	case len(v) != 1 || err != nil && err != dkim.ErrTooManySignatures:
		return PermError, "malformed message"
	case v[0].Err == nil:
		return Pass, ""
	case dkim.IsPermFail(v[0].Err):
		return PermError, "invalid or expired signature or key"
	case strings.Contains(v[0].Err.Error(), "body hash"):
		return Fail, "body changed"
	}
	return Fail, "header changed or wrong key"
}

const base64Letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"

func hasBlankBlock(body []byte) bool {
	for block := range slices.Chunk(body, blankBlock) {
		if len(block) == blankBlock && len(bytes.TrimLeft(block, " \t\r\n")) == 0 {
			return true
		}
	}
	return false
}

// header returns a header of the signature in field i and the fields that it signs, which
// are the last ones of each name (RFC 6376 section 5.4.2).
func (m *signedMessage) header(i int, names []string) []byte {
	wanted := make(map[string]int, len(names))
	for _, name := range names {
		wanted[name]++
	}
	var picked [][]byte
	for j, field := range slices.Backward(m.fields) {
		name, _, _ := bytes.Cut(field, []byte(":"))
		if key := string(bytes.ToLower(bytes.TrimRight(name, " \t\r\n"))); j != i && wanted[key] > 0 {
			wanted[key]--
			picked = append(picked, field)
		}
	}
	var out []byte
	for _, field := range slices.Backward(append(picked, m.fields[i])) {
		out = append(append(out, bytes.TrimSuffix(field, crlf)...), crlf...)
	}
	return append(out, crlf...)
}
