package search

import (
	"iter"
	"math/bits"
	"slices"
)

// The filter of a word list says which of its blocks may contain a pattern. It is a matrix of bits with
// a column for each block. Each gram, which is a few characters of a word, is hashed to a row, and sets
// the bits of the blocks that have it. The rows are stored in pages, so that a search reads only a page
// for each gram of its pattern.
const (
	filterRowBits = 14
	filterRows    = 1 << filterRowBits
	// filterPageBits is how many bits a page has at most, unless one row has more.
	filterPageBits = 8 * 4 << 10
	// gramLength is the number of characters in a gram. With three, a rare word opens ten times as many blocks.
	gramLength = 4
	// gramFactor is the multiplier of the hash: 2^32 divided by the golden ratio.
	gramFactor = 0x9e3779b1
)

// charSize gives the size of a UTF-8 character by its first byte, and 1 for any other byte.
var charSize = func() (sizes [256]uint8) {
	for c := range sizes {
		sizes[c] = uint8(max(1, bits.LeadingZeros8(^uint8(c))))
	}
	return sizes
}()

// gramRows yields the row of each gram of some words that have a 0 between them. A gram depends
// only on its own bytes, so those of a pattern are among those of any words that contain it.
func gramRows(words []byte) iter.Seq[int] {
	return func(yield func(int) bool) {
		for start := range words {
			row, ok := hashGram(words[start:])
			if ok && !yield(row) {
				return
			}
		}
	}
}

// hashGram returns the row of the gram with which b begins. There is none if b begins inside a
// character, is too short, or reaches from one word into the next.
func hashGram(b []byte) (row int, ok bool) {
	const continuationMask, continuation = 0xc0, 0x80
	if b[0]&continuationMask == continuation {
		return 0, false
	}
	end := 0
	for char := range gramLength {
		if end >= len(b) || (char > 0 && char < gramLength-1 && b[end] == 0) {
			return 0, false
		}
		end += int(charSize[b[end]])
	}
	if end > len(b) {
		return 0, false
	}
	hash := uint32(0)
	for _, c := range b[:end] {
		hash = (bits.RotateLeft32(hash, 5) ^ uint32(c)) * gramFactor
	}
	return int(hash >> (32 - filterRowBits)), true
}

// listRows returns the different rows of a pattern's grams.
func listRows(pattern []byte) []int {
	return slices.Compact(slices.Sorted(gramRows(pattern)))
}

// filterShape is the layout of a filter.
type filterShape struct {
	columns     int // blocks of words
	rowsPerPage int
}

func newFilterShape(columns int) filterShape {
	return filterShape{columns: columns, rowsPerPage: min(filterRows, max(1, filterPageBits/max(1, columns)))}
}

func (f filterShape) countPages() int {
	if f.columns == 0 {
		return 0
	}
	return (filterRows + f.rowsPerPage - 1) / f.rowsPerPage
}

// pageSize returns the bytes of each page.
func (f filterShape) pageSize() int { return (f.rowsPerPage*f.columns + 7) / 8 }

// locateRow returns the page of a row, and the number of its first bit in that page.
func (f filterShape) locateRow(row int) (page, bit int) {
	return row / f.rowsPerPage, row % f.rowsPerPage * f.columns
}

// newFilterColumn returns the rows that a block's words set.
func newFilterColumn(words []byte) bitset {
	column := newBits(filterRows)
	for row := range gramRows(words) {
		column.addMember(uint64(row))
	}
	return column
}

// encodeFilter returns the pages of the filter that has these columns.
func encodeFilter(columns []bitset, pace *pacer) [][]byte {
	shape := newFilterShape(len(columns))
	pages := make([][]byte, shape.countPages())
	for i := range pages {
		pages[i] = make([]byte, shape.pageSize())
	}
	for i, column := range columns {
		for row := range column.listMembers() {
			page, bit := shape.locateRow(row)
			bit += i
			pages[page][bit/8] |= 1 << (bit % 8)
			pace.countStep()
		}
	}
	return pages
}

// findWordBlocks returns the numbers of the blocks of words that may contain a pattern with these rows.
func (r *zoneReader) findWordBlocks(rows []int) ([]int, error) {
	shape := newFilterShape(r.countBlocks(partWords))
	blocks := make([]int, shape.columns)
	for i := range blocks {
		blocks[i] = i
	}
	for _, row := range rows {
		if len(blocks) <= 1 {
			break // to open that block costs as much as to rule it out
		}
		number, first := shape.locateRow(row)
		page, err := r.readBlock(partFilter, number)
		if err != nil {
			return nil, err
		}
		blocks = slices.DeleteFunc(blocks, func(column int) bool {
			bit := first + column
			return page[bit/8]&(1<<(bit%8)) == 0
		})
	}
	return blocks, nil
}
