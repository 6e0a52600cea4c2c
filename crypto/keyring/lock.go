package keyring

import (
	"bytes"
	"crypto/ecdh"
	"crypto/hkdf"
	"crypto/hpke"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
)

// LockKey is the private key that opens the mail of an account locked with its user's
// password. The cluster always has the public key, but has the private key only while
// the user is logged in. It is immutable.
type LockKey struct{ private *ecdh.PrivateKey }

// NewLockKey makes the key of an account's lock.
func NewLockKey() (*LockKey, error) {
	p, err := ecdh.X25519().GenerateKey(rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("lock key: %w", err)
	}
	return &LockKey{p}, nil
}

// Wrap returns the key sealed under secret. The secret must be unguessable or come
// from a slow password hash.
func (k *LockKey) Wrap(account uint64, secret []byte) ([]byte, error) {
	c, err := secretKey(secret)
	if err != nil {
		return nil, err
	}
	return c.seal(nil, account, KindLock, nil, k.private.Bytes()), nil
}

// OpenLockKey opens what Wrap sealed. With another secret the error is
// ErrWrongKey.
func OpenLockKey(account uint64, secret, wrapped []byte) (*LockKey, error) {
	c, err := secretKey(secret)
	if err != nil {
		return nil, err
	}
	if _, err := boxEpoch(wrapped); err != nil {
		return nil, err
	}
	b, err := c.open(nil, account, KindLock, nil, wrapped)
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

// secretKey derives a content key from a secret.
func secretKey(secret []byte) (*contentKey, error) {
	b, err := hkdf.Key(sha256.New, secret, nil, "altmail lock secret 1", KeySize)
	if err != nil {
		return nil, fmt.Errorf("derive key: %w", err)
	}
	defer clear(b)
	return newContentKey(0, (*[KeySize]byte)(b), "lock")
}

// lockHalves holds a lock's public key and, if available, its private key.
type lockHalves struct {
	public  hpke.PublicKey
	private hpke.PrivateKey // nil while the user is logged out
	opened  bool            // the lock was removed; the cluster has both keys
}

// newLocked returns the key of a slot that stores only a public key. held may be nil.
// If it is the matching private key, sealing and opening use a symmetric key derived
// from it, which is a hundred times faster.
func newLocked(epoch Epoch, public *[KeySize]byte, held *LockKey) (*contentKey, error) {
	pub, err := ecdh.X25519().NewPublicKey(public[:])
	if err != nil {
		return nil, fmt.Errorf("%w: lock of an account: %w", ErrDamaged, err)
	}
	c := &contentKey{epoch: epoch, key: *public, lock: &lockHalves{}}
	c.lock.public, err = hpke.NewDHKEMPublicKey(pub)
	if err != nil {
		return nil, err
	}
	// A point of low order is refused here, so that sealing cannot fail.
	if _, _, err := hpke.NewSender(c.lock.public, hpke.HKDFSHA256(), hpke.ChaCha20Poly1305(), nil); err != nil {
		return nil, fmt.Errorf("%w: lock of an account: %w", ErrDamaged, err)
	}
	if held == nil || !bytes.Equal(held.private.PublicKey().Bytes(), public[:]) {
		return c, nil
	}
	c.lock.private, err = hpke.NewDHKEMPrivateKey(held.private)
	if err != nil {
		return nil, err
	}
	secret := [KeySize]byte(held.private.Bytes())
	defer clear(secret[:])
	own, err := newContentKey(epoch, &secret, "locked mail")
	if err != nil {
		return nil, err
	}
	c.aead = own.aead
	return c, nil
}

// newOpened returns the key of a removed lock's slot, which stores the private key.
func newOpened(epoch Epoch, private *[KeySize]byte) (*contentKey, error) {
	p, err := ecdh.X25519().NewPrivateKey(private[:])
	if err != nil {
		return nil, fmt.Errorf("%w: former lock of an account: %w", ErrDamaged, err)
	}
	c, err := newLocked(epoch, (*[KeySize]byte)(p.PublicKey().Bytes()), &LockKey{p})
	if err != nil {
		return nil, err
	}
	c.key = *private
	c.lock.opened = true
	return c, nil
}

// sealTo seals to the lock's public key (RFC 9180, base mode, one message per key).
func (k *contentKey) sealTo(dst []byte, owner uint64, kind Kind, object, plaintext []byte) []byte {
	s := scratchPool.Get().(*scratch)
	s.setAAD(owner, kind, k.epoch, object)
	box, err := hpke.Seal(k.lock.public, hpke.HKDFSHA256(), hpke.ChaCha20Poly1305(), s.aad, plaintext)
	putScratch(s)
	if err != nil {
		panic(err) // newLocked has validated this key
	}
	dst = append(dst, boxX25519)
	dst = binary.BigEndian.AppendUint32(dst, uint32(k.epoch))
	return append(dst, box...)
}

// openTo opens what sealTo sealed.
func (k *contentKey) openTo(dst []byte, owner uint64, kind Kind, object, sealed []byte) ([]byte, error) {
	if k.lock == nil {
		return dst, fmt.Errorf("%w: %v is not sealed to the key of epoch %d", ErrDamaged, kind, k.epoch)
	}
	if k.lock.private == nil {
		return dst, ErrLocked
	}
	s := scratchPool.Get().(*scratch)
	s.setAAD(owner, kind, k.epoch, object)
	out, err := hpke.Open(k.lock.private, hpke.HKDFSHA256(), hpke.ChaCha20Poly1305(), s.aad, sealed[boxEpochEnd:])
	putScratch(s)
	if err != nil {
		return dst, fmt.Errorf("%w: cannot decrypt %v with the lock of epoch %d", ErrDamaged, kind, k.epoch)
	}
	return append(dst, out...), nil
}

// Lock returns the account with a lock: new mail is sealed to k and can be read only
// with k. Names, addresses, passwords and other data that the cluster needs while the
// user is logged out are not locked. Existing sealed values do not change; see Fresh.
func (a *Account) Lock(k *LockKey) (*Account, error) {
	return a.withNewKey((*[KeySize]byte)(k.private.PublicKey().Bytes()), k)
}

// Unlock returns the account without a lock for new mail. The account keeps k, the key
// of the removed lock, because a lagging node may still seal mail to it.
func (a *Account) Unlock(k *LockKey) (*Account, error) {
	slots := a.slots()
	for i := range slots {
		if s := &slots[i]; s.kind == slotX25519 && bytes.Equal(s.key[:], k.private.PublicKey().Bytes()) {
			s.kind, s.key = slotOpened, [KeySize]byte(k.private.Bytes())
		}
	}
	open, err := makeAccount(a.id, a.index, slots, nil)
	if err != nil {
		return nil, err
	}
	return open.withNewKey(nil, nil)
}

// Opened reports whether k is the key of a lock that Unlock has removed.
func (a *Account) Opened(k *LockKey) bool {
	for _, own := range a.keys {
		if own.kind() == slotOpened && bytes.Equal(own.key[:], k.private.Bytes()) {
			return true
		}
	}
	return false
}

// Locked reports whether new mail is sealed to a lock.
func (a *Account) Locked() bool { return a.currentKey(KindMessageKey).lock != nil }

// With returns the account with k as the private key of its lock, if it has a lock and
// k matches.
func (a *Account) With(k *LockKey) (*Account, error) {
	fetch := a.fetch
	if l := a.later.Load(); l != nil {
		a = l
	}
	with, err := makeAccount(a.id, a.index, a.slots(), k)
	if err != nil {
		return nil, err
	}
	if fetch == nil {
		return with, nil
	}
	with.fetch = func(e Epoch) (*Account, error) {
		l, err := fetch(e)
		if err != nil {
			return nil, err
		}
		return l.With(k)
	}
	return with, nil
}

// Fresh reports whether a message key or summary is sealed symmetrically under the
// current key, and so needs no resealing.
func (a *Account) Fresh(sealed []byte) bool {
	e, err := boxEpoch(sealed)
	if err != nil || sealed[0] != boxSymmetric {
		return false
	}
	current := a.currentKey(KindMessageKey)
	k := a.heldKey(e)
	isSameLock := k != nil && k.lock != nil && k.key == current.key
	return k == current || isSameLock
}
