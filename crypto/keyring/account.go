package keyring

import (
	"encoding/binary"
	"fmt"
	"sync"
	"sync/atomic"
)

// The kinds of content key an account can have. Frozen.
const (
	slotSymmetric = 1 // the cluster holds the key
	slotX25519    = 2 // the cluster holds only the public key (see LockKey)
	slotOpened    = 3 // the private key of a removed lock
)

const (
	accountVersion = 1
	accountSlot    = 1 + 4 + KeySize // kind, epoch, key
	// maxAccountEpochs limits the content keys of an account, because their count is
	// stored in one byte. Each cycle of locking and unlocking adds three keys.
	maxAccountEpochs = 255
)

// Account holds the keys of one account: content keys by epoch, which seal values and
// message keys, and an index key for keyed hashes. It is safe for concurrent use;
// Rotate returns a new Account.
type Account struct {
	id    uint64
	keys  []*contentKey // ascending epochs, the last one is current
	index [KeySize]byte
	macs  *macPool
	lock  *LockKey // nil: none is held

	// later holds the account's newer keys, if keys were added after this Account was
	// opened.
	later atomic.Pointer[Account]
	fetch func(Epoch) (*Account, error)
}

// Follow lets the account open values sealed under keys that were added after it was
// opened. fetch returns the account's current keys, including the given epoch if it
// exists. Call Follow before sharing the account.
func (a *Account) Follow(fetch func(Epoch) (*Account, error)) { a.fetch = fetch }

// NewAccount generates keys for an account. Every sealed value of the account is bound
// to id.
func NewAccount(id uint64) (*Account, error) {
	index, err := newKey()
	if err != nil {
		return nil, err
	}
	key, err := newKey()
	if err != nil {
		return nil, err
	}
	return makeAccount(id, index, []slot{{slotSymmetric, 1, key}}, nil)
}

// slot is a content key as it is stored.
type slot struct {
	kind  byte
	epoch Epoch
	key   [KeySize]byte
}

// makeAccount needs one symmetric key at least. lock is nil, or a key that the
// account may be locked with.
func makeAccount(id uint64, index [KeySize]byte, slots []slot, lock *LockKey) (*Account, error) {
	a := &Account{id: id, index: index, lock: lock}
	for i := range slots {
		var k *contentKey
		var err error
		s := &slots[i]
		switch s.kind {
		case slotX25519:
			k, err = newLocked(s.epoch, &s.key, lock)
		case slotOpened:
			k, err = newOpened(s.epoch, &s.key)
		default:
			k, err = newContentKey(s.epoch, &s.key, "account")
		}
		if err != nil {
			return nil, err
		}
		a.keys = append(a.keys, k)
	}
	sub, err := deriveKey(&index, "altmail account index 1")
	if err != nil {
		return nil, err
	}
	a.macs = newMACPool(&sub)
	return a, nil
}

// keyPool holds buffers for unwrapped keys.
var keyPool = sync.Pool{New: func() any {
	b := make([]byte, 0, KeySize)
	return &b
}}

// ID returns the account's id.
func (a *Account) ID() uint64 { return a.id }

// Epoch returns the epoch that new values are sealed under.
func (a *Account) Epoch() Epoch { return a.keys[len(a.keys)-1].epoch }

// Predates reports whether a value is sealed under a later key than the account's newest.
func (a *Account) Predates(sealed []byte) bool {
	e, err := boxEpoch(sealed)
	return err == nil && e > a.Epoch()
}

// Epochs returns the epochs held, ascending.
func (a *Account) Epochs() []Epoch {
	out := make([]Epoch, len(a.keys))
	for i, k := range a.keys {
		out[i] = k.epoch
	}
	return out
}

func (a *Account) slots() []slot {
	out := make([]slot, len(a.keys))
	for i, k := range a.keys {
		out[i] = slot{k.kind(), k.epoch, k.key}
	}
	return out
}

// kind returns the kind of slot that the key is stored in.
func (k *contentKey) kind() byte {
	switch {
	case k.lock == nil:
		return slotSymmetric
	case k.lock.opened:
		return slotOpened
	}
	return slotX25519
}

// Rotate returns the account with an additional content key, which becomes current. It
// keeps any lock, and it keeps the index key so that stored hashes still match.
func (a *Account) Rotate() (*Account, error) {
	if k := a.keys[len(a.keys)-1]; k.lock != nil {
		return a.withNewKey(&k.key, a.lock)
	}
	return a.withNewKey(nil, a.lock)
}

// withNewKey returns the account with an additional symmetric key, followed by a lock's
// public key if public is not nil.
func (a *Account) withNewKey(public *[KeySize]byte, lock *LockKey) (*Account, error) {
	more := 1
	if public != nil {
		more = 3 // one is for Unlock, which must always be possible
	}
	if len(a.keys)+more > maxAccountEpochs {
		return nil, fmt.Errorf("%w: account has %d key epochs", ErrTooLarge, len(a.keys))
	}
	key, err := newKey()
	if err != nil {
		return nil, err
	}
	slots := append(a.slots(), slot{slotSymmetric, a.Epoch() + 1, key})
	if public != nil {
		slots = append(slots, slot{slotX25519, a.Epoch() + 2, *public})
	}
	return makeAccount(a.id, a.index, slots, lock)
}

// Drop returns the account without one of its older content keys. Values still sealed
// under that key become unreadable.
func (a *Account) Drop(e Epoch) (*Account, error) {
	if e == a.Epoch() || e == a.currentKey(KindMailboxName).epoch {
		return nil, ErrEpochInUse
	}
	slots := a.slots()
	for i := range slots {
		if slots[i].epoch == e {
			return makeAccount(a.id, a.index, append(slots[:i:i], slots[i+1:]...), a.lock)
		}
	}
	return nil, fmt.Errorf("%w: account key epoch %d", ErrNoEpoch, e)
}

// currentKey returns the key for new values of a kind: the newest key, except that a
// lock's key is used only for mail.
func (a *Account) currentKey(kind Kind) *contentKey {
	keys := a.keys
	if l := a.later.Load(); l != nil {
		keys = l.keys
	}
	i := len(keys) - 1
	for keys[i].lock != nil && !kind.isProtectedByLock() {
		i--
	}
	return keys[i]
}

// keyAt returns the key of an epoch. It fetches the account's keys again if the epoch is new.
func (a *Account) keyAt(e Epoch) (*contentKey, error) {
	if k := a.heldKey(e); k != nil {
		return k, nil
	}
	if later := a.later.Load(); later != nil {
		if k := later.heldKey(e); k != nil {
			return k, nil
		}
	}
	if a.fetch == nil || e < a.Epoch() {
		return nil, fmt.Errorf("%w: account key epoch %d", ErrNoEpoch, e)
	}
	later, err := a.fetch(e)
	if err != nil {
		return nil, fmt.Errorf("%w: account key epoch %d: %w", ErrNoEpoch, e, err)
	}
	a.later.Store(later)
	if k := later.heldKey(e); k != nil {
		return k, nil
	}
	return nil, fmt.Errorf("%w: account key epoch %d", ErrNoEpoch, e)
}

// heldKey returns the key of an epoch, or nil if the account did not have it when it was
// opened.
func (a *Account) heldKey(e Epoch) *contentKey {
	for i := len(a.keys) - 1; i >= 0; i-- {
		if a.keys[i].epoch == e {
			return a.keys[i]
		}
	}
	return nil
}

// Seal seals plaintext under the account's current key, binds it to account, kind and
// object, and appends it to dst. The object is a permanent id that COPY and MOVE do
// not change. Sealing adds Overhead bytes, or LockedOverhead for locked mail when the
// LockKey is not held. Plaintext must not overlap dst's spare capacity.
func (a *Account) Seal(dst []byte, kind Kind, object, plaintext []byte) []byte {
	return a.currentKey(kind).seal(dst, a.id, kind, object, plaintext)
}

// Open appends the plaintext of sealed to dst. Its error is ErrDamaged when
// the bytes were altered or belong to another account, kind or object,
// ErrNoEpoch when the key is not held, ErrLocked when only the account's user
// has it, ErrVersion for an unknown format; dst is then returned unchanged.
func (a *Account) Open(dst []byte, kind Kind, object, sealed []byte) ([]byte, error) {
	e, err := boxEpoch(sealed)
	if err != nil {
		return dst, err
	}
	k, err := a.keyAt(e)
	if err != nil {
		return dst, err
	}
	return k.open(dst, a.id, kind, object, sealed)
}

// WrapKey appends a message key wrapped for this account. The result names the key
// epoch and has WrappedKeySize bytes, or MaxWrappedKey if the account is locked and
// its LockKey is not held.
func (a *Account) WrapKey(dst []byte, object []byte, key *[KeySize]byte) []byte {
	return a.currentKey(KindMessageKey).seal(dst, a.id, KindMessageKey, object, key[:])
}

// UnwrapKey returns the message key that WrapKey wrapped for the same object.
// Errors are those of Open.
func (a *Account) UnwrapKey(object, wrapped []byte) (key [KeySize]byte, err error) {
	e, err := boxEpoch(wrapped)
	if err != nil {
		return key, err
	}
	if len(wrapped) != boxOverhead(wrapped[0])+KeySize {
		return key, fmt.Errorf("%w: wrapped key of %d bytes", ErrDamaged, len(wrapped))
	}
	k, err := a.keyAt(e)
	if err != nil {
		return key, err
	}
	b := keyPool.Get().(*[]byte)
	defer keyPool.Put(b)
	*b, err = k.open((*b)[:0], a.id, KindMessageKey, object, wrapped)
	if err != nil {
		return key, err
	}
	copy(key[:], *b)
	clear(*b)
	return key, nil
}

// Hash returns HMAC(index key, kind ‖ data) truncated to 16 bytes. The state uses it
// to match sealed names and ids. The result never changes for an account.
func (a *Account) Hash(kind Kind, data []byte) [16]byte { return a.macs.hash16(kind, data) }

// encode returns the account's keys in the form that WrapAccount seals.
func (a *Account) encode() []byte {
	b := make([]byte, 0, 2+KeySize+len(a.keys)*accountSlot)
	b = append(b, accountVersion)
	b = append(b, a.index[:]...)
	b = append(b, byte(len(a.keys)))
	for _, k := range a.keys {
		b = append(b, k.kind())
		b = binary.BigEndian.AppendUint32(b, uint32(k.epoch))
		b = append(b, k.key[:]...)
	}
	return b
}

func decodeAccount(id uint64, b []byte) (*Account, error) {
	if len(b) == 0 {
		return nil, fmt.Errorf("%w: empty account keys", ErrDamaged)
	}
	if b[0] != accountVersion {
		return nil, fmt.Errorf("%w: account keys of version %d", ErrVersion, b[0])
	}
	if len(b) < 2+KeySize {
		return nil, fmt.Errorf("%w: account keys of %d bytes", ErrDamaged, len(b))
	}
	index := [KeySize]byte(b[1:])
	n := int(b[1+KeySize])
	b = b[2+KeySize:]
	if n == 0 || n > maxAccountEpochs || len(b) != n*accountSlot {
		return nil, fmt.Errorf("%w: account keys with %d slots in %d bytes", ErrDamaged, n, len(b))
	}
	slots := make([]slot, n)
	hasSymmetric := false
	for i := range slots {
		if b[0] < slotSymmetric || b[0] > slotOpened {
			return nil, fmt.Errorf("%w: kind %d", ErrSlot, b[0])
		}
		hasSymmetric = hasSymmetric || b[0] == slotSymmetric
		slots[i] = slot{b[0], Epoch(binary.BigEndian.Uint32(b[1:])), [KeySize]byte(b[5:])}
		if slots[i].epoch == 0 || (i > 0 && slots[i].epoch <= slots[i-1].epoch) {
			return nil, fmt.Errorf("%w: account key epochs out of order", ErrDamaged)
		}
		b = b[accountSlot:]
	}
	if !hasSymmetric {
		return nil, fmt.Errorf("%w: the account has no key that the cluster can use", ErrDamaged)
	}
	return makeAccount(id, index, slots, nil)
}
