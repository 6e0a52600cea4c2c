package sign

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Overlap is how long replaced keys stay published. A signed message may wait five days in
// the queue, and its recipient may verify it a week later.
const Overlap = 12 * 24 * time.Hour

// maxRetired bounds the replaced pairs that a KeySet lists.
const maxRetired = 16

// KeySet holds the DKIM keys of one domain. The JSON names are frozen.
type KeySet struct {
	Active  *Pair  `json:"active,omitempty"`  // signs
	Next    *Pair  `json:"next,omitempty"`    // waits for its DNS records
	Retired []Pair `json:"retired,omitempty"` // oldest first
	// Owner is the domain whose keys sign in place of Active. NextOwner waits for its CNAMEs.
	Owner     string `json:"owner,omitempty"`
	NextOwner string `json:"next_owner,omitempty"`
	// Shared is set once another domain has had this one as its Owner.
	Shared bool `json:"shared,omitempty"`
}

// Pair is an RSA key and an Ed25519 key that sign together. Many verifiers know only RSA.
type Pair struct {
	RSA     Key `json:"rsa"`
	Ed25519 Key `json:"ed25519"`
	// Until is the time up to which a retired pair must stay published.
	Until time.Time `json:"until,omitzero"`
	// Slot, below Slots, gives the selectors under which the pair signs for other domains.
	Slot int `json:"slot,omitempty"`
	// Epoch is that of the cluster's root key when the pair was made.
	Epoch uint32 `json:"epoch,omitempty"`
}

// Key is one DKIM key.
type Key struct {
	Selector string `json:"selector"`
	// Public is the p= value: a SubjectPublicKeyInfo for RSA, because OpenDKIM reads no
	// other form, and the bare key for Ed25519 (RFC 8463 section 4.2).
	Public []byte `json:"public"`
	// Private is in PKCS #8 form. A retired key has none.
	Private []byte `json:"private,omitempty"`
}

// NewPair generates keys, which takes a few tenths of a second. The selectors have a random
// part, so no name is reused after a restore.
func NewPair(now time.Time) (*Pair, error) {
	rsaKey, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return nil, err
	}
	public, edKey, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	name := now.UTC().Format("20060102") + strings.ToLower(rand.Text()[:4])
	p := &Pair{RSA: Key{Selector: name + "-rsa"}, Ed25519: Key{Selector: name + "-ed", Public: public}}
	p.RSA.Public, err = x509.MarshalPKIXPublicKey(&rsaKey.PublicKey)
	if err != nil {
		return nil, fmt.Errorf("encode the public RSA key: %w", err)
	}
	p.RSA.Private, err = x509.MarshalPKCS8PrivateKey(rsaKey)
	if err != nil {
		return nil, fmt.Errorf("encode the private RSA key: %w", err)
	}
	p.Ed25519.Private, err = x509.MarshalPKCS8PrivateKey(edKey)
	if err != nil {
		return nil, fmt.Errorf("encode the private Ed25519 key: %w", err)
	}
	return p, nil
}

// ParseKeySet decodes the result of Encode. No bytes are an empty set.
func ParseKeySet(b []byte) (*KeySet, error) {
	s := &KeySet{}
	if len(b) == 0 {
		return s, nil
	}
	if json.Unmarshal(b, s) != nil {
		return nil, errors.New("the DKIM keys are malformed") // the cause could quote a key
	}
	return s, nil
}

// Encode returns the stored form of the set. It contains the private keys.
func (s *KeySet) Encode() ([]byte, error) {
	return json.Marshal(s)
}

// Activate makes Next, or the keys of NextOwner, sign. It retires the former pair without its private keys.
func (s *KeySet) Activate(now time.Time) {
	s.Retired = s.Published(now)
	if old := s.Active; old != nil {
		old.RSA.Private = nil
		old.Ed25519.Private = nil
		old.Until = now.Add(Overlap).UTC().Truncate(time.Second)
		s.Retired = append(s.Retired, *old)
	}
	s.Retired = s.Retired[max(0, len(s.Retired)-maxRetired):]
	s.Active = s.Next
	s.Next = nil
	s.Owner = s.NextOwner
	s.NextOwner = ""
}

// Published returns the retired pairs that must still be in DNS.
func (s *KeySet) Published(now time.Time) []Pair {
	return slices.DeleteFunc(slices.Clone(s.Retired), func(p Pair) bool { return !now.Before(p.Until) })
}

// Record is the TXT record of a key (RFC 6376 section 3.6).
type Record struct {
	Name, Value string
}

// Records returns the pair's two records.
func (p *Pair) Records(domain string) []Record {
	record := func(k Key, kind string) Record {
		return Record{
			Name:  k.Selector + "._domainkey." + domain,
			Value: "v=DKIM1; k=" + kind + "; p=" + base64.StdEncoding.EncodeToString(k.Public),
		}
	}
	return []Record{record(p.RSA, "rsa"), record(p.Ed25519, "ed25519")}
}

// Matches reports whether the TXT records at r.Name publish r's key. DNS providers change
// white space and the order of tags. With several records, the result of a verifier is
// undefined (RFC 6376 section 3.6.2.2).
func (r Record) Matches(txt []string) bool {
	if len(txt) != 1 {
		return false
	}
	want := parseKeyRecord(r.Value)
	got := parseKeyRecord(txt[0])
	return got["p"] == want["p"] && got["k"] == want["k"] && got["v"] == want["v"]
}

// parseKeyRecord parses a key record and fills in the defaults.
func parseKeyRecord(record string) map[string]string {
	m := map[string]string{"v": "DKIM1", "k": "rsa"}
	for tag := range strings.SplitSeq(strings.Join(strings.Fields(record), ""), ";") {
		name, value, _ := strings.Cut(tag, "=")
		m[name] = value
	}
	return m
}
