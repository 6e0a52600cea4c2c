package keyring

import (
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash"
	"sync"

	"golang.org/x/crypto/chacha20poly1305"
)

// KeySize is the length of every key in bytes.
const KeySize = 32

// The frame of a sealed value: format byte, key epoch, nonce, ciphertext and tag. See
// docs/formats/crypto.md. Frozen.
const (
	boxSymmetric  = 1 // XChaCha20-Poly1305 under a symmetric key
	boxX25519     = 2 // HPKE to the public key of an account's lock
	boxEpochEnd   = 1 + 4
	boxHeaderSize = boxEpochEnd + chacha20poly1305.NonceSizeX
	boxTagSize    = chacha20poly1305.Overhead

	// Overhead is the number of bytes that sealing adds to a value. LockedOverhead
	// applies when sealing to a lock's public key.
	Overhead       = boxHeaderSize + boxTagSize
	LockedOverhead = boxEpochEnd + 32 + boxTagSize
	// WrappedKeySize is the length of a wrapped message key. MaxWrappedKey applies when
	// wrapping to a lock's public key.
	WrappedKeySize = Overhead + KeySize
	MaxWrappedKey  = LockedOverhead + KeySize
)

// scratch holds buffers that would otherwise escape to the heap on every call, because
// the AEAD is called through an interface.
type scratch struct {
	aad   []byte
	nonce [chacha20poly1305.NonceSizeX]byte
	sum   []byte
	one   [1]byte
}

var scratchPool = sync.Pool{New: func() any {
	return &scratch{aad: make([]byte, 0, 128), sum: make([]byte, 0, sha256.Size)}
}}

// putScratch returns s to the pool unless a huge object name made it grow.
func putScratch(s *scratch) {
	if cap(s.aad) <= 4096 {
		scratchPool.Put(s)
	}
}

// setAAD encodes a value's binding into s.aad. Only the object has variable length, so
// the encoding is unambiguous.
func (s *scratch) setAAD(owner uint64, kind Kind, epoch Epoch, object []byte) {
	b := s.aad[:0]
	b = binary.BigEndian.AppendUint64(b, owner)
	b = append(b, byte(kind))
	b = binary.BigEndian.AppendUint32(b, uint32(epoch))
	s.aad = append(b, object...)
}

// contentKey is one epoch of a key that seals values.
type contentKey struct {
	epoch Epoch
	key   [KeySize]byte // for a lock, the public key
	aead  cipher.AEAD   // nil: only the public half of a lock is held
	lock  *lockHalves   // nil: the cluster holds the key
}

func newContentKey(epoch Epoch, key *[KeySize]byte, purpose string) (*contentKey, error) {
	sub, err := deriveKey(key, "altmail "+purpose+" seal 1")
	if err != nil {
		return nil, err
	}
	aead, err := chacha20poly1305.NewX(sub[:])
	if err != nil {
		return nil, err
	}
	return &contentKey{epoch: epoch, key: *key, aead: aead}, nil
}

// deriveKey makes the key for one purpose from another (RFC 5869, no salt).
func deriveKey(key *[KeySize]byte, info string) (sub [KeySize]byte, err error) {
	b, err := hkdf.Key(sha256.New, key[:], nil, info, KeySize)
	if err != nil {
		return sub, fmt.Errorf("derive key: %w", err)
	}
	copy(sub[:], b)
	return sub, nil
}

// seal appends the sealed plaintext to dst, under a random nonce.
func (k *contentKey) seal(dst []byte, owner uint64, kind Kind, object, plaintext []byte) []byte {
	if k.aead == nil {
		return k.sealTo(dst, owner, kind, object, plaintext)
	}
	s := scratchPool.Get().(*scratch)
	s.setAAD(owner, kind, k.epoch, object)
	// crypto/rand never returns an error; it ends the process instead.
	rand.Read(s.nonce[:])
	dst = append(dst, boxSymmetric)
	dst = binary.BigEndian.AppendUint32(dst, uint32(k.epoch))
	dst = append(dst, s.nonce[:]...)
	dst = k.aead.Seal(dst, s.nonce[:], plaintext, s.aad)
	putScratch(s)
	return dst
}

// open appends the plaintext of sealed, whose frame boxEpoch has checked.
func (k *contentKey) open(dst []byte, owner uint64, kind Kind, object, sealed []byte) ([]byte, error) {
	switch {
	case sealed[0] == boxX25519:
		return k.openTo(dst, owner, kind, object, sealed)
	case k.aead == nil:
		return dst, ErrLocked
	}
	s := scratchPool.Get().(*scratch)
	s.setAAD(owner, kind, k.epoch, object)
	copy(s.nonce[:], sealed[5:])
	out, err := k.aead.Open(dst, s.nonce[:], sealed[boxHeaderSize:], s.aad)
	putScratch(s)
	if err != nil {
		return dst, fmt.Errorf("%w: cannot decrypt %v with key epoch %d", ErrDamaged, kind, k.epoch)
	}
	return out, nil
}

// boxEpoch checks the frame of a sealed value and returns the epoch it names.
func boxEpoch(sealed []byte) (Epoch, error) {
	if len(sealed) == 0 {
		return 0, fmt.Errorf("%w: empty value", ErrDamaged)
	}
	n := boxOverhead(sealed[0])
	if n == 0 {
		return 0, fmt.Errorf("%w: sealed value of format %d", ErrVersion, sealed[0])
	}
	if len(sealed) < n {
		return 0, fmt.Errorf("%w: sealed value of %d bytes", ErrDamaged, len(sealed))
	}
	return Epoch(binary.BigEndian.Uint32(sealed[1:])), nil
}

// boxOverhead returns the bytes that a format adds, or 0 for an unknown format.
func boxOverhead(format byte) int {
	switch format {
	case boxSymmetric:
		return Overhead
	case boxX25519:
		return LockedOverhead
	}
	return 0
}

// macPool hands out HMAC-SHA256 states for one key.
type macPool struct{ pool sync.Pool }

func newMACPool(key *[KeySize]byte) *macPool {
	k := *key
	return &macPool{pool: sync.Pool{New: func() any { return hmac.New(sha256.New, k[:]) }}}
}

// hash16 returns HMAC(kind ‖ data) cut to 16 bytes.
func (p *macPool) hash16(kind Kind, data []byte) (out [16]byte) {
	s := scratchPool.Get().(*scratch)
	s.one[0] = byte(kind)
	h := p.pool.Get().(hash.Hash)
	h.Reset()
	h.Write(s.one[:])
	h.Write(data)
	s.sum = h.Sum(s.sum[:0])
	p.pool.Put(h)
	copy(out[:], s.sum)
	putScratch(s)
	return out
}

func newKey() (key [KeySize]byte, err error) {
	if _, err = rand.Read(key[:]); err != nil {
		return key, fmt.Errorf("random key: %w", err)
	}
	return key, nil
}
