package machine

import (
	"encoding/binary"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
)

// spaceReplicated is the first byte of every key. The group (u32) and the table (u8) follow.
const spaceReplicated = 0x01

// Tables of every group. Frozen: the bytes are on disk and in snapshots.
const (
	tabApplied = 0x00 // index, term, digest; never part of the digest or a view
	tabClock   = 0x01
	tabOp      = 0x0f // operation id → result
	tabOpAge   = 0x10 // sequence u64 → operation id, time
)

// PrefixLen is the number of bytes before the table in a key.
const PrefixLen = 1 + 4

func groupPrefix(g cluster.GroupID) []byte {
	return binary.BigEndian.AppendUint32([]byte{spaceReplicated}, uint32(g))
}

// Keys builds the keys of one group. Methods append to b, which callers reuse.
type Keys struct{ prefix [PrefixLen]byte }

func newKeys(g cluster.GroupID) Keys { return Keys{prefix: [PrefixLen]byte(groupPrefix(g))} }

// TableKey appends the prefix of table t.
func (k *Keys) TableKey(b []byte, t byte) []byte { return append(append(b, k.prefix[:]...), t) }

// IDKey appends the key of an id.
func (k *Keys) IDKey(b []byte, t byte, id []byte) []byte { return append(k.TableKey(b, t), id...) }

// NumberKey appends the key of a number.
func (k *Keys) NumberKey(b []byte, t byte, n uint64) []byte {
	return binary.BigEndian.AppendUint64(k.TableKey(b, t), n)
}

// AccountKey appends the key of an account.
func (k *Keys) AccountKey(b []byte, t byte, a mailstore.AccountID) []byte {
	return k.NumberKey(b, t, uint64(a))
}

// HashKey appends the key of a hash within an account.
func (k *Keys) HashKey(b []byte, t byte, a mailstore.AccountID, h []byte) []byte {
	return append(k.AccountKey(b, t, a), h...)
}

// Upper returns the smallest key above every key that begins with p.
func Upper(p []byte) []byte {
	out := append([]byte(nil), p...)
	for i := len(out) - 1; i >= 0; i-- {
		out[i]++
		if out[i] != 0 {
			return out[:i+1]
		}
	}
	return nil
}
