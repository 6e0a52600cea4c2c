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
	"altmail.se/altmail/cluster/host/disk"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
)

// ReceiptFile is the receipt's name in a node's data directory. Frozen.
const ReceiptFile = "escrow.json"

const (
	receiptVersion = 1
	maxReceipt     = 256 << 10
)

// Errors of a receipt.
var (
	ErrNoReceipt = errors.New("the other nodes do not hold this node's unlock key; run altmail key source peers first")
	ErrReceipt   = errors.New("the unlock receipt is damaged")
	ErrIdentity  = errors.New("the unlock key was not sealed to this age identity")
)

// Receipt is stored on a node's disk instead of its unlock key. It decrypts nothing:
// its key only authenticates to the members, which refuse once the node is evicted.
type Receipt struct {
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
	if err != nil {
		return nil, err
	}
	if _, err := w.Write(key); err != nil {
		return nil, err
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	return out.Bytes(), nil
}

// OpenWith returns the unlock key, opened with the identity of a recipient.
func (r *Receipt) OpenWith(ids []age.Identity) (key [keyring.KeySize]byte, err error) {
	plain, err := age.Decrypt(bytes.NewReader(r.Sealed), ids...)
	var none *age.NoIdentityMatchError
	if errors.As(err, &none) {
		return key, ErrIdentity
	}
	if err != nil {
		return key, fmt.Errorf("%w: %w", ErrReceipt, err)
	}
	b, err := io.ReadAll(io.LimitReader(plain, keyring.KeySize+1))
	defer clear(b)
	if err != nil || len(b) != keyring.KeySize {
		return key, fmt.Errorf("%w: sealed key: %v", ErrReceipt, err)
	}
	return [keyring.KeySize]byte(b), nil
}

// ReadReceipt reads the receipt of a data directory.
func ReadReceipt(dir string) (*Receipt, error) {
	f, err := os.Open(filepath.Join(dir, ReceiptFile))
	if errors.Is(err, os.ErrNotExist) {
		return nil, ErrNoReceipt
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxReceipt+1))
	if err != nil {
		return nil, err
	}
	return parseReceipt(b)
}

// parseReceipt decodes and checks a receipt. Its errors never quote what it reads.
func parseReceipt(b []byte) (*Receipt, error) {
	r := &Receipt{}
	if len(b) > maxReceipt || json.Unmarshal(b, r) != nil {
		return nil, ErrReceipt
	}
	if r.Version != receiptVersion {
		return nil, fmt.Errorf("%w: version %d", ErrReceipt, r.Version)
	}
	if _, err := r.Fingerprint(); err != nil {
		return nil, err
	}
	if _, err := pki.GuestCertificate(r.Key, guestName, time.Now()); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrReceipt, err)
	}
	return r, nil
}

// Fingerprint returns the fingerprint of the cluster CA.
func (r *Receipt) Fingerprint() (fp [32]byte, err error) {
	b, err := hex.DecodeString(r.CA)
	if err != nil || len(b) != len(fp) {
		return fp, fmt.Errorf("%w: fingerprint", ErrReceipt)
	}
	return [32]byte(b), nil
}

// GuestKey returns the key pair with which a node requests its unlock key. It reuses
// the pair of an existing receipt, so that members recognize the node whether a crash
// leaves the old or the new receipt. Otherwise it creates one.
func GuestKey(dir string) (pkcs8, spki []byte, err error) {
	r, err := ReadReceipt(dir)
	if errors.Is(err, ErrNoReceipt) || errors.Is(err, ErrReceipt) {
		return pki.NewGuestKey()
	}
	if err != nil {
		return nil, nil, err
	}
	cert, err := pki.GuestCertificate(r.Key, guestName, time.Now())
	if err != nil {
		return nil, nil, err
	}
	leaf, err := x509.ParseCertificate(cert.Certificate[0])
	if err != nil {
		return nil, nil, err
	}
	return r.Key, leaf.RawSubjectPublicKeyInfo, nil
}

// Write atomically replaces the receipt in a data directory.
func (r *Receipt) Write(dir string) error {
	r.Version = receiptVersion
	b, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}
	path := filepath.Join(dir, ReceiptFile)
	return disk.ReplaceFile(disk.Private, path, path+".new", append(b, '\n'))
}

// RemoveReceipt removes the receipt of a node that has its key back.
func RemoveReceipt(dir string) error {
	err := os.Remove(filepath.Join(dir, ReceiptFile))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return disk.SyncDir(disk.Private, dir)
}

// Refresh keeps the addresses of the other members current: the receipt must find
// one of them after any of them has moved.
func Refresh(dir string, nodes []string) error {
	r, err := ReadReceipt(dir)
	if errors.Is(err, ErrNoReceipt) {
		return nil
	}
	if err != nil {
		return err
	}
	if len(nodes) == 0 || slices.Equal(r.Nodes, nodes) {
		return nil
	}
	r.Nodes = nodes
	return r.Write(dir)
}
