package keyring

import (
	"crypto/ecdh"
	"crypto/hkdf"
	"crypto/hpke"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
)

// AppKey is the key pair that an app password derives. The cluster keeps the public key. It
// verifies the password, and a lock that is made later can be sealed to it.
type AppKey struct{ private *ecdh.PrivateKey }

// DeriveAppKey returns the key of an unguessable secret.
func DeriveAppKey(secret []byte) (*AppKey, error) {
	b, err := hkdf.Key(sha256.New, secret, nil, "altmail app password 1", KeySize)
	if err != nil {
		return nil, fmt.Errorf("derive key: %w", err)
	}
	defer clear(b)
	p, err := ecdh.X25519().NewPrivateKey(b)
	return &AppKey{p}, err
}

// Public returns the X25519 public key.
func (a *AppKey) Public() []byte { return a.private.PublicKey().Bytes() }

func formatAppInfo(account uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte("altmail app lock 1"), account)
}

// WrapTo returns the key sealed to the public key of an AppKey (RFC 9180, base mode).
func (k *LockKey) WrapTo(account uint64, public []byte) ([]byte, error) {
	to, err := hpke.DHKEM(ecdh.X25519()).NewPublicKey(public)
	if err != nil {
		return nil, fmt.Errorf("%w: key of an app password: %w", ErrDamaged, err)
	}
	return hpke.Seal(to, hpke.HKDFSHA256(), hpke.ChaCha20Poly1305(), formatAppInfo(account), k.private.Bytes())
}

// OpenLockKey opens what WrapTo sealed. With another key the error is ErrWrongKey.
func (a *AppKey) OpenLockKey(account uint64, wrapped []byte) (*LockKey, error) {
	private, err := hpke.NewDHKEMPrivateKey(a.private)
	if err != nil {
		return nil, err
	}
	b, err := hpke.Open(private, hpke.HKDFSHA256(), hpke.ChaCha20Poly1305(), formatAppInfo(account), wrapped)
	if err != nil {
		return nil, fmt.Errorf("%w: in an account lock", ErrWrongKey)
	}
	defer clear(b)
	p, err := ecdh.X25519().NewPrivateKey(b)
	if err != nil {
		return nil, fmt.Errorf("%w: lock key: %w", ErrDamaged, err)
	}
	return &LockKey{p}, nil
}
