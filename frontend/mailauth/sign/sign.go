package sign

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"sync"

	"altmail.se/altmail/frontend/mailauth"
	"altmail.se/altmail/frontend/message"
)

// signed lists the fields that a signature covers even if they are absent. It omits those that
// mailing lists and forwarders add, such as Sender, List-* and Resent-*.
var signed = [...]string{
	"From", "To", "Cc", "Subject", "Date", "Reply-To", "Message-ID", "In-Reply-To", "References",
	"MIME-Version", "Content-Type", "Content-Transfer-Encoding", "Content-Disposition",
	"Content-ID", "Content-Description", "Content-Language", "TLS-Required",
}

// signedIfPresent lists the fields that a signature covers only as the message has them (RFC
// 8058 section 4, RFC 6376 section 5.4.1), the most important first.
var signedIfPresent = [...]string{
	"List-Unsubscribe", "List-Unsubscribe-Post", "List-Id", "List-Help", "List-Subscribe", "List-Post", "List-Owner",
	"List-Archive", "Resent-From", "Resent-Sender", "Resent-Date", "Resent-To", "Resent-Cc", "Resent-Message-ID",
}

// maxNames bounds the bytes of h=.
const maxNames = 960

// maxListed bounds how often h= lists one name. h= is not folded, and a
// server that breaks a line over 998 bytes inside a name destroys the signature.
const maxListed = 4

// maxCached bounds the domains whose parsed keys stay in memory.
const maxCached = 1024

// Source returns the encoded KeySet of a domain, or nil. lookup.Reader implements it.
type Source interface {
	DomainKeys(domain string) ([]byte, error)
}

// Keys signs with the keys in the directory. It is safe for concurrent use.
type Keys struct {
	source Source

	mu    sync.Mutex
	cache map[string]parsed
}

// parsed is the active pair of an encoded KeySet.
type parsed struct {
	encoded []byte
	keys    []mailauth.SigningKey
	shared  []mailauth.SigningKey // keys, with the selectors for other domains
	owner   string
}

// NewKeys returns a Keys that reads from source.
func NewKeys(source Source) *Keys { return &Keys{source: source, cache: map[string]parsed{}} }

// Sign returns the DKIM-Signature fields to put before a message, or nil if the domain has
// no active keys. The domain is in the form of Facts.Domain. The message needs CRLF line
// ends and an empty line after its header.
func (k *Keys) Sign(domain string, raw []byte) ([]byte, error) {
	if domain == "" {
		return nil, nil
	}
	p, err := k.load(domain)
	if err != nil {
		return nil, err
	}
	keys := p.keys
	if p.owner != "" {
		owner, err := k.load(p.owner)
		if err != nil {
			return nil, err
		}
		keys = owner.shared
	}
	if len(keys) == 0 {
		return nil, nil
	}
	return mailauth.Sign(repairFieldNames(raw), domain, headerKeys(raw), keys)
}

// repairFieldNames returns a message in which the signer finds the same fields as package message.
// A malformed line, which no check has read, is then never signed as a field, so nobody can send as
// somebody else (P11).
func repairFieldNames(raw []byte) []byte {
	e := editor{raw: raw}
	at := 0
	for f := range message.Fields(raw) {
		if len(f.Name) == 0 {
			e.replace(message.Range{Off: at, Len: len(f.Raw)}, repairFieldName(f))
		}
		at += len(f.Raw)
	}
	return e.result()
}

// headerKeys lists each signed name once more than the header has it, so that an added
// field breaks the signature (RFC 6376 section 8.15).
func headerKeys(raw []byte) []string {
	var counts [len(signed)]int
	var present [len(signedIfPresent)]int
	for f := range message.Fields(raw) {
		isField := func(name string) bool { return equalsASCII(f.Name, name) }
		if i := slices.IndexFunc(signed[:], isField); i >= 0 {
			counts[i]++
		} else if i := slices.IndexFunc(signedIfPresent[:], isField); i >= 0 {
			present[i]++
		}
	}
	names := make([]string, 0, 2*len(signed))
	size := 0
	add := func(name string, times int) {
		for range min(times, maxListed) {
			size += len(name) + 1
			if size <= maxNames {
				names = append(names, name)
			}
		}
	}
	for i, name := range signed {
		add(name, counts[i]+1)
	}
	for i, name := range signedIfPresent {
		// Receivers act on the top List field, but the next user may add a resent block.
		if present[i] > 0 && strings.HasPrefix(name, "List-") {
			present[i]++
		}
		add(name, present[i])
	}
	return names
}

// load reads the keys for every message, so a rotation takes effect at once. It parses
// them only when they have changed.
func (k *Keys) load(domain string) (parsed, error) {
	encoded, err := k.source.DomainKeys(domain)
	if err != nil {
		return parsed{}, err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if p := k.cache[domain]; bytes.Equal(p.encoded, encoded) {
		return p, nil
	}
	delete(k.cache, domain)
	set, err := ParseKeySet(encoded)
	if err != nil {
		return parsed{}, err
	}
	p := parsed{encoded: encoded, owner: set.Owner}
	var keys, shared []Key
	if a := set.Active; a != nil {
		inSlot := a.InSlot(domain)
		keys = []Key{a.RSA, a.Ed25519}
		shared = []Key{inSlot.RSA, inSlot.Ed25519}
	}
	// RSA comes first, because some verifiers read only one signature.
	for i, key := range keys {
		private, err := x509.ParsePKCS8PrivateKey(key.Private) // also precomputes RSA values
		signer, ok := private.(crypto.Signer)
		if err != nil || !ok {
			return parsed{}, fmt.Errorf("the DKIM key %s is malformed", key.Selector)
		}
		p.keys = append(p.keys, mailauth.SigningKey{Selector: key.Selector, Signer: signer})
		p.shared = append(p.shared, mailauth.SigningKey{Selector: shared[i].Selector, Signer: signer})
	}
	for other := range k.cache {
		if len(k.cache) < maxCached {
			break
		}
		delete(k.cache, other)
	}
	k.cache[domain] = p
	return p, nil
}
