package mailauth

import (
	"context"
	"crypto"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"encoding/asn1"
	"encoding/base64"
	"math"
	"math/bits"
	"slices"
	"strconv"
	"strings"
	"time"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/mailstore/address"
)

// Bounds on the work for one message.
const (
	maxSignatures = 8
	maxSignature  = 32 << 10 // bytes of a field
	maxSigned     = 512      // names in h=
	maxKeyRecord  = 3 << 10  // holds an RSA key of 16,384 bits
	maxRecords    = 32       // that are read at one selector
	maxKeys       = 4        // that are tried at one selector
	// maxKeyCost is the sum of estimateCost for one signature. With the usual exponent, it allows
	// four RSA keys of 4,096 bits (RFC 8301 section 3.2), or one of 8,192. Each signature has its
	// own sum, so that none can spend that of another.
	maxKeyCost = 2000
)

const (
	minRSABits = 1024            // RFC 8301 section 3.2
	clockDrift = 5 * time.Minute // allowed after a signature has expired
)

// startDKIM starts the verification of the first signatures. The results have their names at once,
// and are complete when wg is done.
func (c *Checker) startDKIM(ctx context.Context, wg *boundary.Group, m *signedMessage) []Signature {
	results := make([]Signature, len(m.signatures))
	for n, i := range m.signatures {
		s := &results[n]
		if len(m.fields[i]) > maxSignature {
			s.Status = Ignored
			s.Reason = "signature too long"
			continue
		}
		tag, repeated := m.parseSignature(i)
		s.setNames(tag)
		wg.Go(func() { s.Status, s.Reason = c.verifySignature(ctx, m, i, tag, repeated, s) })
	}
	return results
}

// HasAuthorSignature reports whether a signature that authenticated the From domain is also
// valid for a changed form of the checked message. It makes no DNS query.
func (r *Result) HasAuthorSignature(raw []byte) bool {
	m := splitMessage(raw, nil)
	for n, i := range m.signatures[:min(len(m.signatures), len(r.DKIM))] {
		if s := &r.DKIM[n]; s.aligned {
			tag, _ := m.parseSignature(i)
			if m.matchesBody(tag) && verifyDigest(s.key, m.hashHeader(i, tag), decodeBase64(tag["b"])) {
				return true
			}
		}
	}
	return false
}

// MayBeSigned reports whether a signature is valid, or names a parent or child of the From domain,
// or that domain itself, and could not be checked. Any sender can cause a DNS failure elsewhere.
func (r *Result) MayBeSigned() bool {
	return slices.ContainsFunc(r.DKIM, func(s Signature) bool {
		if s.Status == TempError {
			return isWithin(s.Domain, r.From) || isWithin(r.From, s.Domain)
		}
		return s.Status == Pass
	})
}

// IsSigned reports whether a valid signature covers the fields with a lower-case name.
func (r *Result) IsSigned(name string) bool {
	return slices.ContainsFunc(r.DKIM, func(s Signature) bool { return slices.Contains(s.signed, name) })
}

// parseTags parses a tag list (RFC 6376 section 3.2) and removes all white space from the
// values. It skips malformed parts, and keeps the first of two equal tags.
func parseTags(list string) (tags map[string]string, repeated bool) {
	tags = map[string]string{}
	for part := range strings.SplitSeq(list, ";") {
		name, value, ok := strings.Cut(part, "=")
		if !ok {
			continue
		}
		name = strings.TrimSpace(name)
		if _, seen := tags[name]; seen {
			repeated = true
		} else {
			tags[name] = strings.Join(strings.Fields(value), "")
		}
	}
	return tags, repeated
}

// splitList returns the words of a tag's value, in lower case.
func splitList(value string) []string { return strings.Split(strings.ToLower(value), ":") }

// setNames sets the fields that identify a signature from its tags.
func (s *Signature) setNames(tag map[string]string) {
	s.Domain, s.Selector = cleanDomain(tag["d"]), cleanSelector(tag["s"])
	s.Identity = s.Domain
	if id := tag["i"]; id != "" {
		_, domain, _ := address.Cut(id)
		s.Identity = cleanDomain(domain)
	}
	if b := tag["b"]; len(b) >= 8 && strings.Trim(b[:8], base64Letters) == "" {
		s.Prefix = b[:8]
	}
}

// verifySignature checks the signature in field i (RFC 6376 section 6.1) and writes its key to s.
// tag and repeated come from parseSignature.
func (c *Checker) verifySignature(
	ctx context.Context, m *signedMessage, i int, tag map[string]string, repeated bool, s *Signature,
) (_ Status, reason string) {
	names := splitList(tag["h"])
	signature := decodeBase64(tag["b"])
	keyType, hash, _ := strings.Cut(strings.ToLower(tag["a"]), "-")
	_, _, knownForm := parseCanonicalization(tag["c"])
	_, partial := tag["l"]
	expires, validExpiry := parseExpiry(tag["x"])
	switch {
	case s.Domain == "" || s.Selector == "" || s.Identity == "":
		return PermError, "malformed signature"
	case partial: // anybody can append to such a body (RFC 6376 section 8.2)
		return Ignored, "body length tag"
	case hash == "sha1": // RFC 8301 section 3.1
		return Ignored, "weak algorithm"
	case len(names) > maxSigned:
		return Ignored, "too many signed fields"
	case tag["v"] != "1" || hash != "sha256" || !knownForm:
		return PermError, "malformed signature"
	case repeated || len(signature) == 0 || tag["bh"] == "" || !validExpiry:
		return PermError, "malformed signature"
	case !slices.Contains(names, "from") || !isWithin(s.Identity, s.Domain):
		return PermError, "malformed signature"
	case expires < time.Now().Add(-clockDrift).Unix():
		return PermError, "expired signature"
	}

	records, _, err := c.cfg.DNS.TXT(ctx, s.Selector+"._domainkey."+s.Domain)
	if lookupFailed(err) {
		return TempError, "key unavailable"
	}
	keys, hasTestKey := selectKeys(records, keyType, s.Identity != s.Domain)
	if keys == nil && hasTestKey { // RFC 6376 section 3.6.1
		return Ignored, "key in test mode"
	}
	if keys == nil {
		return PermError, "no usable key"
	}

	if !m.matchesBody(tag) {
		return Fail, "body changed"
	}
	digest := m.hashHeader(i, tag)
	cost := 0
	for _, key := range keys {
		if public, ok := key.(*rsa.PublicKey); ok && public.Size() != len(signature) {
			continue // RFC 8017 section 8.2.2
		}
		cost += estimateCost(key)
		if cost > maxKeyCost {
			return Ignored, "key too large"
		}
		if verifyDigest(key, digest, signature) {
			s.key, s.signed = key, names
			return Pass, ""
		}
	}
	return Fail, "header changed or wrong key"
}

// parseExpiry returns the Unix time in an x tag. Without the tag a signature never expires.
func parseExpiry(value string) (expires int64, ok bool) {
	if value == "" {
		return math.MaxInt64, true
	}
	expires, err := strconv.ParseInt(value, 10, 64)
	return expires, err == nil
}

// selectKeys returns the usable keys among the records of a selector, and whether it left out one
// in test mode. Wildcards and careless rotations put other records beside the key.
func selectKeys(records []string, keyType string, subdomain bool) (keys []crypto.PublicKey, hasTestKey bool) {
	for _, record := range records[:min(len(records), maxRecords)] {
		key, isTest := parseKey(record, keyType, subdomain)
		if key == nil {
			continue
		}
		if isTest {
			hasTestKey = true
		} else if len(keys) < maxKeys {
			keys = append(keys, key)
		}
	}
	return keys, hasTestKey
}

// estimateCost returns the work of one verification, in multiplications of 1,024 bits. RSA needs
// one for each bit of the exponent, one more for each bit that is set, and some to prepare the key.
func estimateCost(key crypto.PublicKey) int {
	public, ok := key.(*rsa.PublicKey)
	if !ok {
		return 100 // Ed25519
	}
	size := (public.N.BitLen() + 1023) / 1024
	exponent := uint(public.E)
	return size * size * (bits.Len(exponent) + bits.OnesCount(exponent) + 12)
}

// cleanSelector returns a selector in lower-case ASCII form, or "" if it is malformed. Selectors
// need not be host names: they often have underscores.
func cleanSelector(name string) string {
	name = strings.ToLower(name)
	isPlain := len(name) <= 253 && strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789._-") == ""
	if isPlain && !strings.Contains("."+name+".", "..") { // no label may be empty
		return name
	}
	return cleanDomain(name)
}

// zoneQuoting removes what remains of a zone file's syntax in a pasted record.
var zoneQuoting = strings.NewReplacer(`"`, "", `\010`, "", `\013`, "", `\009`, "", `\`, "")

// parseKey returns the key in a record (RFC 6376 section 3.6.1), or nil if it cannot verify a
// mail signature with SHA-256 and that key type. subdomain is set if i= lies below d=.
// testing reports the flag t=y.
func parseKey(record, keyType string, subdomain bool) (_ crypto.PublicKey, testing bool) {
	if len(record) > maxKeyRecord {
		return nil, false
	}
	tag, _ := parseTags(zoneQuoting.Replace(record))
	allows := func(name string, words ...string) bool {
		return tag[name] == "" || slices.ContainsFunc(splitList(tag[name]), func(w string) bool {
			return slices.Contains(words, w)
		})
	}
	if !allows("v", "dkim1") || !allows("k", keyType) || !allows("h", "sha256") || !allows("s", "email", "*") {
		return nil, false
	}
	if subdomain && slices.Contains(splitList(tag["t"]), "s") {
		return nil, false
	}
	testing = slices.Contains(splitList(tag["t"]), "y")
	// Both key types are published bare and as a SubjectPublicKeyInfo (RFC 6376 erratum 3017).
	der := decodeBase64(tag["p"])
	var info struct {
		Algorithm asn1.RawValue
		Key       asn1.BitString
	}
	if _, err := asn1.Unmarshal(der, &info); err == nil && len(der) != ed25519.PublicKeySize {
		der = info.Key.Bytes
	}
	if keyType == "ed25519" && tag["k"] != "" && len(der) == ed25519.PublicKeySize {
		return ed25519.PublicKey(der), testing
	}
	if keyType != "rsa" {
		return nil, false
	}
	key, err := x509.ParsePKCS1PublicKey(der)
	if err != nil || key.N.BitLen() < minRSABits {
		return nil, false
	}
	return key, testing
}

// verifyDigest verifies the signature of a SHA-256 digest (RFC 6376 section 3.3, RFC 8463 section 3).
func verifyDigest(key crypto.PublicKey, digest, signature []byte) bool {
	switch key := key.(type) {
	case *rsa.PublicKey:
		return rsa.VerifyPKCS1v15(key, crypto.SHA256, digest, signature) == nil
	case ed25519.PublicKey:
		return ed25519.Verify(key, digest, signature)
	}
	return false
}

const base64Letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"

// decodeBase64 skips characters outside the alphabet (RFC 2045 section 6.8) and needs no
// padding. It returns nil for a text that is cut within a byte.
func decodeBase64(text string) []byte {
	text, _, _ = strings.Cut(text, "=")
	letters := slices.DeleteFunc([]byte(text), func(c byte) bool { return strings.IndexByte(base64Letters, c) < 0 })
	b, err := base64.RawStdEncoding.AppendDecode(nil, letters)
	if err != nil {
		return nil
	}
	return b
}
