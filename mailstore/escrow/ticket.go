package escrow

import (
	"bytes"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"filippo.io/age"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
)

// TicketFile is the ticket's name in a node's data directory. Frozen.
const TicketFile = "custody.json"

const (
	ticketVersion = 1
	maxTicket     = 256 << 10
)

// Errors of a ticket.
var (
	ErrNoTicket = errors.New("the other nodes do not hold this node's unlock key; run altmail key source peers first")
	ErrTicket   = errors.New("the unlock ticket is damaged")
	ErrIdentity = errors.New("the unlock key was not sealed to this age identity")
)

// Ticket is stored on a node's disk instead of its unlock key. It decrypts nothing:
// its key only authenticates to the members, which refuse once the node is evicted.
type Ticket struct {
	Version int            `json:"version"`
	Node    cluster.NodeID `json:"node"`
	Cluster string         `json:"cluster"`
	CA      string         `json:"ca"`    // fingerprint, hexadecimal
	Nodes   []string       `json:"nodes"` // addresses of the other members
	Key     []byte         `json:"key"`   // the node's guest key, PKCS #8
	// Sealed is the unlock key as an age file for the operators, used when no member is
	// running.
	Sealed []byte `json:"sealed"`
}

// SealFor seals an unlock key to age recipients.
func SealFor(to []age.Recipient, key []byte) ([]byte, error) {
	var out bytes.Buffer
	w, err := age.Encrypt(&out, to...)
	if err == nil {
		_, err = w.Write(key)
	}
	if err == nil {
		err = w.Close()
	}
	if err != nil {
		return nil, fmt.Errorf("custody: %w", err)
	}
	return out.Bytes(), nil
}

// OpenWith returns the unlock key, opened with the identity of a recipient.
func (t *Ticket) OpenWith(ids []age.Identity) (key [keyring.KeySize]byte, err error) {
	r, err := age.Decrypt(bytes.NewReader(t.Sealed), ids...)
	var none *age.NoIdentityMatchError
	if errors.As(err, &none) {
		return key, ErrIdentity
	}
	if err != nil {
		return key, fmt.Errorf("%w: %w", ErrTicket, err)
	}
	b, err := io.ReadAll(io.LimitReader(r, keyring.KeySize+1))
	defer clear(b)
	if err != nil || len(b) != keyring.KeySize {
		return key, fmt.Errorf("%w: sealed key: %v", ErrTicket, err)
	}
	return [keyring.KeySize]byte(b), nil
}

// ReadTicket reads the ticket of a data directory.
func ReadTicket(dir string) (*Ticket, error) {
	f, err := os.Open(filepath.Join(dir, TicketFile))
	if errors.Is(err, os.ErrNotExist) {
		return nil, ErrNoTicket
	}
	if err != nil {
		return nil, fmt.Errorf("custody: %w", err)
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxTicket+1))
	if err != nil {
		return nil, fmt.Errorf("custody: %w", err)
	}
	return parseTicket(b)
}

// parseTicket never quotes what it reads.
func parseTicket(b []byte) (*Ticket, error) {
	t := &Ticket{}
	if len(b) > maxTicket || json.Unmarshal(b, t) != nil {
		return nil, ErrTicket
	}
	if t.Version != ticketVersion {
		return nil, fmt.Errorf("%w: version %d", ErrTicket, t.Version)
	}
	if _, err := t.Fingerprint(); err != nil {
		return nil, err
	}
	if _, err := pki.GuestCertificate(t.Key, guestName, time.Now()); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrTicket, err)
	}
	return t, nil
}

// Fingerprint returns the fingerprint of the cluster CA.
func (t *Ticket) Fingerprint() (fp [32]byte, err error) {
	b, err := hex.DecodeString(t.CA)
	if err != nil || len(b) != len(fp) {
		return fp, fmt.Errorf("%w: fingerprint", ErrTicket)
	}
	return [32]byte(b), nil
}

// GuestKey returns the key pair with which a node requests its unlock key. It reuses
// the pair of an existing ticket, so that members recognize the node whether a crash
// leaves the old or the new ticket. Otherwise it creates one.
func GuestKey(dir string) (pkcs8, spki []byte, err error) {
	t, err := ReadTicket(dir)
	if errors.Is(err, ErrNoTicket) || errors.Is(err, ErrTicket) {
		return pki.NewGuestKey()
	}
	if err != nil {
		return nil, nil, err
	}
	cert, err := pki.GuestCertificate(t.Key, guestName, time.Now())
	if err != nil {
		return nil, nil, err
	}
	leaf, err := x509.ParseCertificate(cert.Certificate[0])
	if err != nil {
		return nil, nil, fmt.Errorf("custody: %w", err)
	}
	return t.Key, leaf.RawSubjectPublicKeyInfo, nil
}

// Write atomically replaces the ticket in a data directory.
func (t *Ticket) Write(dir string) error {
	t.Version = ticketVersion
	b, err := json.MarshalIndent(t, "", "  ")
	if err != nil {
		return fmt.Errorf("custody: %w", err)
	}
	path := filepath.Join(dir, TicketFile)
	f, err := os.OpenFile(path+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return fmt.Errorf("custody: %w", err)
	}
	_, err = f.Write(append(b, '\n'))
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(path+".new", path)
	}
	if err == nil {
		err = syncDir(dir)
	}
	if err != nil {
		return fmt.Errorf("custody: %w", err)
	}
	return nil
}

// RemoveTicket removes the ticket of a node that has its key back.
func RemoveTicket(dir string) error {
	err := os.Remove(filepath.Join(dir, TicketFile))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = syncDir(dir)
	}
	if err != nil {
		return fmt.Errorf("custody: %w", err)
	}
	return nil
}

func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// Refresh keeps the addresses of the other members current: the ticket must find
// one of them after any of them has moved.
func Refresh(dir string, nodes []string) error {
	t, err := ReadTicket(dir)
	if errors.Is(err, ErrNoTicket) {
		return nil
	}
	if err != nil {
		return err
	}
	if len(nodes) == 0 || slices.Equal(t.Nodes, nodes) {
		return nil
	}
	t.Nodes = nodes
	return t.Write(dir)
}
