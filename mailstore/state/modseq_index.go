package state

import (
	"cmp"
	"encoding/binary"
	"maps"
	"math/bits"
	"slices"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/machine"
)

// uidsPerBlock is the number of consecutive UIDs that share a row of the modification sequence
// index. A change to many messages therefore writes few index rows.
const uidsPerBlock = 64

// modSeqBlock names a row of the modification sequence index.
type modSeqBlock struct {
	boxKey
	seq   mailstore.ModSeq
	first mailstore.UID // a multiple of uidsPerBlock
}

// modSeqRow lists the messages of a block that have the block's modification sequence.
type modSeqRow struct {
	uids uint64 // bit n stands for the block's first UID plus n; a stored row has at least one
}

func (r *modSeqRow) encode(b []byte) []byte {
	return machine.PutUint(append(b, machine.RowVersion), r.uids)
}

func (r *modSeqRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.uids = d.Uint()
	if r.uids == 0 {
		d.Fail()
	}
	return d.Done("modification sequence")
}

// appendUIDs appends the row's UIDs in ascending order. first is the block's first UID.
func (r *modSeqRow) appendUIDs(uids []mailstore.UID, first mailstore.UID) []mailstore.UID {
	for rest := r.uids; rest != 0; rest &= rest - 1 {
		uids = append(uids, first+mailstore.UID(bits.TrailingZeros64(rest)))
	}
	return uids
}

// locateMessage returns the index row that lists a message, and the message's bit in it.
func locateMessage(box boxKey, r *MessageRow) (block modSeqBlock, bit uint64) {
	offset := r.UID % uidsPerBlock
	return modSeqBlock{box, r.ModSeq, r.UID - offset}, 1 << offset
}

// appendKey appends the key of the block's row.
func (b modSeqBlock) appendKey(k *machine.Keys, key []byte) []byte {
	return binary.BigEndian.AppendUint32(mailboxModSeqKey(k, key, tabModSeq, b.a, b.m, b.seq), uint32(b.first))
}

// compareBlocks orders blocks like their keys.
func compareBlocks(x, y modSeqBlock) int {
	return cmp.Or(cmp.Compare(x.a, y.a), cmp.Compare(x.m, y.m), cmp.Compare(x.seq, y.seq), cmp.Compare(x.first, y.first))
}

// modSeqChanges collects the changes to the modification sequence index until the next Flush.
type modSeqChanges struct {
	// added holds new rows. Messages are added only under the modification sequence of the running
	// command, which no stored row has.
	added map[modSeqBlock]uint64
	// removed holds the bits that stored rows lose.
	removed map[modSeqBlock]uint64
}

// addMessage lists a message under its modification sequence.
func (c *modSeqChanges) addMessage(box boxKey, r *MessageRow) {
	if c.added == nil {
		c.added = map[modSeqBlock]uint64{}
	}
	block, bit := locateMessage(box, r)
	c.added[block] |= bit
}

// removeMessage is the inverse of addMessage.
func (c *modSeqChanges) removeMessage(box boxKey, r *MessageRow) {
	block, bit := locateMessage(box, r)
	if uids, ok := c.added[block]; ok {
		c.added[block] = uids &^ bit
		return
	}
	if c.removed == nil {
		c.removed = map[modSeqBlock]uint64{}
	}
	c.removed[block] |= bit
}

// writeRows writes the collected changes into the batch, and forgets them.
func (c *modSeqChanges) writeRows(t *machine.Tx) error {
	if err := c.shrinkStoredRows(t); err != nil {
		return err
	}
	// The rows are distinct and the digest is a sum, so the order does not matter.
	for block, uids := range c.added {
		t.Key = block.appendKey(&t.Keys, t.Key[:0])
		if err := replaceModSeqRow(t, t.Key, machine.Absent, modSeqRow{uids}); err != nil {
			return err
		}
	}
	*c = modSeqChanges{}
	return nil
}

// shrinkStoredRows takes the removed messages out of their rows.
func (c *modSeqChanges) shrinkStoredRows(t *machine.Tx) error {
	if len(c.removed) == 0 {
		return nil
	}
	blocks := slices.SortedFunc(maps.Keys(c.removed), compareBlocks)
	keys := make([][]byte, len(blocks))
	for i, block := range blocks {
		keys[i] = block.appendKey(&t.Keys, nil)
	}
	return t.FetchSorted(keys, func(i int, at machine.Sum, v []byte) error {
		if at == machine.Absent {
			return machine.Corrupt("message without modification sequence")
		}
		var row modSeqRow
		if err := row.decode(v); err != nil {
			return err
		}
		row.uids &^= c.removed[blocks[i]]
		return replaceModSeqRow(t, keys[i], at, row)
	})
}

// replaceModSeqRow replaces the row whose hash is old, or removes it if row is empty.
func replaceModSeqRow(t *machine.Tx, key []byte, old machine.Sum, row modSeqRow) error {
	t.Value = row.encode(t.Value[:0])
	_, err := putOrDelete(t, key, old, t.Value, row.uids != 0)
	return err
}
