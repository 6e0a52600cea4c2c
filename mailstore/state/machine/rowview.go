package machine

import (
	"encoding/binary"
	"hash/crc32"

	"altmail.se/altmail/cluster"
)

// RowView gives row-level access to this package's views, so that a backup can cut a
// state into its own chunks.
type RowView interface {
	cluster.View
	// Rows calls fn for the records after the key named by after (nil: from the
	// first), ascending, until it returns false. Keys are as in blocks, without
	// the group. What fn is given is only valid during the call.
	Rows(after []byte, fn func(key, row []byte) (bool, error)) error
}

var _ RowView = (*view)(nil)

// Rows implements RowView.
func (v *view) Rows(after []byte, fn func(key, row []byte) (bool, error)) error {
	lower := v.TableKey(nil, tabApplied+1)
	if after != nil {
		lower = append(append(append([]byte{}, v.prefix[:]...), after...), 0)
	}
	it, err := v.Iter(lower, Upper(v.prefix[:]))
	if err != nil {
		return err
	}
	for ok := it.First(); ok; ok = it.Next() {
		val, err := it.ValueAndErr()
		if err != nil {
			return CloseIter(it, err)
		}
		more, err := fn(it.Key()[PrefixLen:], val)
		if err != nil || !more {
			return CloseIter(it, err)
		}
	}
	return CloseIter(it, nil)
}

// AppendRecord adds a record to those of a block.
func AppendRecord(b, key, row []byte) []byte { return PutBytes(PutBytes(b, key), row) }

// Block makes a block, for a Stage to take, of records in order (AppendRecord).
func Block(records []byte) []byte {
	b := make([]byte, blockHead, blockHead+len(records)+blockTail)
	b[0] = blockVersion
	binary.BigEndian.PutUint32(b[2:], uint32(len(records)))
	b = append(b, records...)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}
