package source

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"math"

	"altmail.se/altmail/mailstore/state/machine"
)

// maxChunk is the size that only a chunk of one row can exceed. Sizes count bytes of records.
const maxChunk = 1 << 20

// chunkSize is the rule for the chunks in one stretch of a table.
type chunkSize struct {
	until int64 // the offset in the table at which the stretch ends
	// A chunk has min bytes, and on average extra more.
	min, extra int
}

// chunkSizes lets the chunks grow along each table. Small chunks make a small change cheap, but each
// one costs memory, and an entry in every snapshot. However large a table is, it has only about
// 17,000 more than with the last size alone.
var chunkSizes = []chunkSize{
	{32 << 20, 2 << 10, 2 << 10},
	{64 << 20, 4 << 10, 4 << 10},
	{128 << 20, 8 << 10, 8 << 10},
	{256 << 20, 16 << 10, 16 << 10},
	{math.MaxInt64, 16 << 10, 64 << 10},
}

// chooseChunkSizes leaves out the sizes to which a seal of overhead bytes would add more than an
// eighth. A post-quantum recipient takes 1.5 KB of each sealed chunk.
func chooseChunkSizes(overhead int) []chunkSize {
	sizes := chunkSizes
	for len(sizes) > 1 && sizes[0].min+sizes[0].extra < 8*overhead {
		sizes = sizes[1:]
	}
	return sizes
}

// cutter finds the ends of chunks. It must see all rows of a group, in order.
type cutter struct {
	sizes  []chunkSize
	table  byte  // the first byte of the last key
	offset int64 // the bytes of that table so far
}

// endsChunk reports whether a chunk of so many bytes ends before the next row. Within a stretch,
// the possible ends depend on the rows alone, so a change moves only those near it.
func (c *cutter) endsChunk(length int, key, row []byte) bool {
	if key[0] != c.table {
		c.table = key[0]
		c.offset = 0
	}
	sizes := c.sizes
	for c.offset >= sizes[0].until {
		sizes = sizes[1:]
	}
	rowSize := len(key) + len(row) + 4
	c.offset += int64(rowSize)

	if length > 0 && length+rowSize > maxChunk {
		return true
	}
	if length < sizes[0].min {
		return false
	}
	h := sha256.Sum256(key)
	return binary.BigEndian.Uint64(h[:8])%uint64(sizes[0].extra) < uint64(rowSize)
}

// walkChunks cuts the rows of a group into chunks, and calls fn for each with the key before its
// first row. records is only valid during the call.
func walkChunks(view machine.RowView, sizes []chunkSize, fn func(from []byte, rows int, records []byte) error) error {
	c := cutter{sizes: sizes}
	var records, from, last []byte
	rows := 0
	err := view.Rows(nil, func(key, row []byte) (bool, error) {
		if c.endsChunk(len(records), key, row) {
			if err := fn(from, rows, records); err != nil {
				return false, err
			}
			from = bytes.Clone(last)
			records = records[:0]
			rows = 0
		}
		records = machine.AppendRecord(records, key, row)
		rows++
		last = append(last[:0], key...)
		return true, nil
	})
	if err != nil || rows == 0 {
		return err
	}
	return fn(from, rows, records)
}
