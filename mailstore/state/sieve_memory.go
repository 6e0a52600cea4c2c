package state

import (
	"encoding/binary"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// Limits of what an account's Sieve scripts remember and send. Changing one needs a new
// feature level.
const (
	// MaxMemoryKeys bounds the keys. Above MaxDuplicateKeys, duplicate tests add none, so
	// that room remains for vacation.
	MaxMemoryKeys    = 60_000
	MaxDuplicateKeys = 50_000
	// MaxAutomatic bounds the vacation replies, notifications and new targets of redirects
	// of one UTC day.
	MaxAutomatic = 500
	// targetMemory is the seconds after its last redirect at which a target is new again.
	targetMemory = 7 * 24 * 3600
)

// memoryUse is an account's row in tabMemoryUse.
type memoryUse struct {
	keys, day, sent uint64

	account mailstore.AccountID
	key     []byte
	at      machine.Sum
}

func (u *memoryUse) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, u.keys)
	b = machine.PutUint(b, u.day)
	return machine.PutUint(b, u.sent)
}

func (u *memoryUse) decode(v []byte) error {
	d := machine.Decode(v)
	u.keys = d.Uint()
	u.day = d.Uint()
	u.sent = d.Uint()
	return d.Done("memory use")
}

func (u *memoryUse) put(t *machine.Tx) (err error) {
	u.at, err = t.Put(u.key, u.at, u.encode(nil))
	return err
}

// readMemoryUse returns an account's row with the counter of the current day.
func (m *Mail) readMemoryUse(t *machine.Tx, a mailstore.AccountID) (*memoryUse, error) {
	u := &memoryUse{account: a, key: m.AccountKey(nil, tabMemoryUse, a)}
	at, _, err := t.Fetch(u.key, u.decode)
	if err != nil {
		return nil, err
	}
	u.at = at
	if day := m.EntryTime() / dayMillis; u.day != day {
		u.day = day
		u.sent = 0
	}
	return u, nil
}

func decodeExpiry(into *uint64) func([]byte) error {
	return func(v []byte) error {
		d := machine.Decoder{Rest: v}
		*into = d.Uint()
		return d.Done("remembered key")
	}
}

func memoryAgeKey(k *machine.Keys, expires uint64, a mailstore.AccountID, hash []byte) []byte {
	return append(binary.BigEndian.AppendUint64(k.NumberKey(nil, tabMemoryAge, expires), uint64(a)), hash...)
}

// readMarkExpiry returns the state time at which a key expires, or 0 for an unknown key.
func (m *Mail) readMarkExpiry(t *machine.Tx, a mailstore.AccountID, hash []byte) (expires uint64, err error) {
	_, err = t.Get(m.HashKey(nil, tabMemory, a, hash), decodeExpiry(&expires))
	return expires, err
}

// Expiry returns the state time at which a remembered key expires, or 0.
func (r *Reader) Expiry(a mailstore.AccountID, hash mailstore.Hash) (expires uint64, err error) {
	_, err = r.Get(r.HashKey(nil, tabMemory, a, hash[:]), decodeExpiry(&expires))
	return expires, err
}

// writeMark writes a mark, which may be nil, unless the account has limit other keys. The
// caller writes u.
func (m *Mail) writeMark(t *machine.Tx, u *memoryUse, mark *pb.Filtered_Mark, limit uint64) error {
	if mark.GetSeconds() == 0 {
		return nil
	}
	old, err := m.readMarkExpiry(t, u.account, mark.Key)
	if err != nil {
		return err
	}
	if old == 0 && u.keys >= limit {
		return nil
	}
	if old != 0 {
		if err := m.dropKey(t, u, mark.Key, old); err != nil {
			return err
		}
	}
	u.keys++
	expires := m.EntryTime() + 1000*uint64(mark.Seconds)
	key := m.HashKey(nil, tabMemory, u.account, mark.Key)
	if _, err := t.Put(key, machine.Absent, machine.PutUint(nil, expires)); err != nil {
		return err
	}
	_, err = t.Put(memoryAgeKey(&m.Keys, expires, u.account, mark.Key), machine.Absent, nil)
	return err
}

// dropKey removes a key. The caller writes u.
func (m *Mail) dropKey(t *machine.Tx, u *memoryUse, hash []byte, expires uint64) error {
	key := m.HashKey(nil, tabMemory, u.account, hash)
	age := memoryAgeKey(&m.Keys, expires, u.account, hash)
	u.keys--
	if err := t.Delete(key, t.Hash(key, machine.PutUint(nil, expires))); err != nil {
		return err
	}
	return t.Delete(age, t.Hash(age, nil))
}

func (m *Mail) purgeKey(t *machine.Tx, a mailstore.AccountID, hash []byte, expires uint64) error {
	u, err := m.readMemoryUse(t, a)
	if err != nil {
		return err
	}
	if err := m.dropKey(t, u, hash, expires); err != nil {
		return err
	}
	return u.put(t)
}

// splitAge reads a key of tabMemoryAge without its prefix.
func splitAge(k []byte) (expires uint64, a mailstore.AccountID, hash []byte, err error) {
	if len(k) != 8+8+16 {
		return 0, 0, nil, machine.Corrupt("expiry of a remembered key")
	}
	return binary.BigEndian.Uint64(k), mailstore.AccountID(binary.BigEndian.Uint64(k[8:])), k[16:], nil
}

// expireMemory removes up to limit expired keys.
func (m *Mail) expireMemory(t *machine.Tx, limit int) (n int, err error) {
	p := m.TableKey(nil, tabMemoryAge)
	err = t.Scan(p, func(k, _ []byte) (bool, error) {
		expires, a, hash, err := splitAge(k[len(p):])
		if err != nil {
			return false, err
		}
		if n >= limit || expires > m.EntryTime() {
			return false, nil
		}
		n++
		return true, m.purgeKey(t, a, hash, expires)
	})
	return n, err
}

// purgeMemory removes up to limit keys of a closed account.
func (m *Mail) purgeMemory(t *machine.Tx, a mailstore.AccountID, limit int) (n int, err error) {
	p := m.AccountKey(nil, tabMemory, a)
	err = t.Scan(p, func(k, v []byte) (bool, error) {
		var expires uint64
		err := decodeExpiry(&expires)(v)
		if err != nil || n >= limit {
			return false, err
		}
		n++
		return true, m.purgeKey(t, a, k[len(p):], expires)
	})
	return n, err
}

// hasExpiredMemory reports whether Purge has keys to remove.
func (r *Reader) hasExpiredMemory() (bool, error) {
	now, err := r.Time()
	if err != nil || now <= purgeSlack {
		return false, err
	}
	it, err := r.Iter(r.TableKey(nil, tabMemoryAge), r.NumberKey(nil, tabMemoryAge, now-purgeSlack))
	if err != nil {
		return false, err
	}
	found := it.First()
	return found, machine.CloseIter(it, nil)
}

// checkMarks checks rule 21.
func (c *checker) checkMarks() error {
	counts := map[mailstore.AccountID]uint64{}
	unindexed, err := c.Count(c.TableKey(nil, tabMemory))
	if err != nil {
		return err
	}
	err = c.Scan(c.TableKey(nil, tabMemoryAge), func(k, _ []byte) error {
		want, a, hash, err := splitAge(k)
		if err != nil {
			return err
		}
		var expires uint64
		if _, err := c.Get(c.HashKey(nil, tabMemory, a, hash), decodeExpiry(&expires)); err != nil {
			return err
		}
		c.Want(21, expires == want, "account %s: a key expires at %d, its index says %d", a, expires, want)
		counts[a]++
		unindexed--
		return nil
	})
	if err != nil {
		return err
	}
	err = c.Scan(c.TableKey(nil, tabMemoryUse), func(k, v []byte) error {
		var u memoryUse
		if len(k) != 8 || u.decode(v) != nil {
			return machine.Corrupt("memory use")
		}
		a := mailstore.AccountID(binary.BigEndian.Uint64(k))
		c.Want(21, u.keys == counts[a] && u.keys <= MaxMemoryKeys,
			"account %s has %d keys and counts %d", a, counts[a], u.keys)
		delete(counts, a)
		return nil
	})
	if err != nil {
		return err
	}
	c.Want(21, unindexed == 0 && len(counts) == 0,
		"%d keys have no index, and %d accounts no count", unindexed, len(counts))
	return nil
}
