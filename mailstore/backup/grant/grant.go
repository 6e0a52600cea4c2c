// Package grant manages permissions to pull backups. Each has a name, a public key and
// the age recipients that its backups are sealed to. The list is one record of
// the cluster. The private key never leaves the file in which it was created.
package grant

import (
	"bytes"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"

	"filippo.io/age"

	"altmail.se/altmail/crypto/pki"
)

// Record names the cluster's record that holds the list of grants.
const Record = "backup/grants"

// Limits of a list.
const (
	MaxGrants     = 100
	MaxRecipients = 16
	maxText       = 4 << 10
)

// The errors of this package.
var (
	ErrName       = errors.New("a grant name must have 1 to 63 letters, digits, dots and dashes")
	ErrExists     = errors.New("a grant with this name already exists; revoke it first or choose another name")
	ErrUnknown    = errors.New("no such grant; see altmail backup grant list")
	ErrRecipients = errors.New("invalid age recipients")
	ErrLimit      = errors.New("limit exceeded")
	ErrFile       = errors.New("not a credential file written by altmail backup grant add")
	ErrRefused    = errors.New("this credential is unknown or revoked; create a new one with altmail backup grant add")
)

// BackupGrant lets the holder of a key pull backups, and do nothing else.
type BackupGrant struct {
	Name string `json:"name"`
	Key  []byte `json:"key"` // SubjectPublicKeyInfo
	// Recipients are the age recipients that can read the backups.
	Recipients []string `json:"recipients"`
	Created    int64    `json:"created"` // ms
}

var validName = regexp.MustCompile(`^[a-zA-Z0-9.-]{1,63}$`)

// Check refuses a grant that could not be used.
func (g *BackupGrant) Check() error {
	if !validName.MatchString(g.Name) {
		return ErrName
	}
	k, err := x509.ParsePKIXPublicKey(g.Key)
	if err != nil {
		return fmt.Errorf("key of grant: %w", err)
	}
	if _, ok := k.(ed25519.PublicKey); !ok {
		return errors.New("the key of a grant must be Ed25519")
	}
	_, err = Recipients(g.Recipients)
	return err
}

// Recipients parses age recipients and tests them by sealing an empty file.
func Recipients(text []string) ([]age.Recipient, error) {
	if len(text) == 0 {
		return nil, fmt.Errorf("%w: give at least one with --recipient", ErrRecipients)
	}
	if len(text) > MaxRecipients {
		return nil, fmt.Errorf("%w: %d recipients", ErrLimit, len(text))
	}
	var out []age.Recipient
	for i, t := range text {
		if len(t) > maxText || strings.ContainsAny(t, "\r\n") {
			return nil, fmt.Errorf("%w: a recipient must be a single line", ErrRecipients)
		}
		rs, err := age.ParseRecipients(strings.NewReader(t))
		if err != nil || len(rs) != 1 {
			// Do not quote it: it may be a secret key given by mistake.
			return nil, fmt.Errorf("%w: number %d is not a public key that begins with age1", ErrRecipients, i+1)
		}
		out = append(out, rs[0])
	}
	if err := sealEmptyFile(out); err != nil {
		return nil, fmt.Errorf("%w: %w; use only classic (age1...) or only post-quantum (age1pq1...) keys",
			ErrRecipients, err)
	}
	return out, nil
}

func sealEmptyFile(to []age.Recipient) error {
	w, err := age.Encrypt(io.Discard, to...)
	if err != nil {
		return err
	}
	return w.Close()
}

// Add returns the list with one more grant.
func Add(list []BackupGrant, g BackupGrant) ([]BackupGrant, error) {
	if err := g.Check(); err != nil {
		return nil, err
	}
	if len(list) >= MaxGrants {
		return nil, fmt.Errorf("%w: %d grants", ErrLimit, len(list))
	}
	for _, h := range list {
		if h.Name == g.Name || bytes.Equal(h.Key, g.Key) {
			return nil, ErrExists
		}
	}
	return append(slices.Clone(list), g), nil
}

// Remove returns the list without the named grant.
func Remove(list []BackupGrant, name string) ([]BackupGrant, error) {
	i := slices.IndexFunc(list, func(g BackupGrant) bool { return g.Name == name })
	if i < 0 {
		return nil, ErrUnknown
	}
	return slices.Delete(slices.Clone(list), i, i+1), nil
}

// ByKey finds the grant with a public key.
func ByKey(list []BackupGrant, spki []byte) (BackupGrant, error) {
	for _, g := range list {
		if bytes.Equal(g.Key, spki) {
			return g, nil
		}
	}
	return BackupGrant{}, ErrRefused
}

// Credential is the file that a puller has.
type Credential struct {
	Version int      `json:"version"`
	Name    string   `json:"name"`
	Cluster string   `json:"cluster"`
	CA      string   `json:"ca"`    // fingerprint, hexadecimal
	Nodes   []string `json:"nodes"` // addresses
	Key     []byte   `json:"key"`   // PKCS #8
}

// Encode writes the file.
func (c *Credential) Encode() ([]byte, error) {
	b, err := json.MarshalIndent(c, "", "  ")
	if err != nil {
		return nil, err
	}
	return append(b, '\n'), nil
}

// ParseCredential reads the file that Encode wrote. Its errors never quote the file.
func ParseCredential(b []byte) (*Credential, error) {
	c := &Credential{}
	if len(b) > 64<<10 || json.Unmarshal(b, c) != nil || c.Version != 1 {
		return nil, ErrFile
	}
	if _, err := c.Fingerprint(); err != nil {
		return nil, err
	}
	if _, err := c.Certificate(time.Now()); err != nil {
		return nil, err
	}
	return c, nil
}

// Fingerprint returns the fingerprint of the CA that the nodes must show.
func (c *Credential) Fingerprint() (fp [32]byte, err error) {
	b, err := hex.DecodeString(c.CA)
	if err != nil || len(b) != len(fp) {
		return fp, ErrFile
	}
	return [32]byte(b), nil
}

// Certificate creates the puller's client certificate. Only its key matters.
func (c *Credential) Certificate(now time.Time) (*tls.Certificate, error) {
	cert, err := pki.GuestCertificate(c.Key, "altmail backup", now)
	if errors.Is(err, pki.ErrGuestKey) {
		return nil, ErrFile
	}
	return cert, err
}
