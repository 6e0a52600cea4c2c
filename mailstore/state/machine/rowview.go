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
	it, err := v.iterateAfter(after)
	if err != nil {
		return err
	}
	return ScanIter(it, func(key, row []byte) (bool, error) { return fn(key[PrefixLen:], row) })
}

// AppendRecord adds a record to those of a block.
func AppendRecord(b, key, row []byte) []byte { return PutBytes(PutBytes(b, key), row) }

// Block returns a block that a Stage can take. The records come from AppendRecord, in the order of
// their keys.
func Block(records []byte) []byte {
	b := make([]byte, blockHead, blockHead+len(records)+blockTail)
	b[0] = blockVersion
	binary.BigEndian.PutUint32(b[2:], uint32(len(records)))
	b = append(b, records...)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}
