package search

import (
	"bytes"
	"crypto/cipher"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"slices"
	"sync"
	"syscall"

	"github.com/klauspost/compress/zstd"
	"golang.org/x/crypto/chacha20poly1305"

	"altmail.se/altmail/crypto/cryptfs"
	"altmail.se/altmail/mailstore"
)

// The bytes of a segment, as docs/formats/mailstore.md describes them. Frozen: a segment
// of another version is not opened but made again.
const (
	magic       = "altmsix\x02"
	headFixed   = len(magic) + segmentIDSize + 2
	maxWrapped  = 1 << 10
	trailerSize = 4 + 4 + 4

	segmentIDSize = 16
	keySize       = chacha20poly1305.KeySize
	tagSize       = chacha20poly1305.Overhead
)

// zone is a part of each document that has its own blocks, so that a search in bodies reads nothing
// of the headers.
type zone int

const (
	zoneHeader zone = iota
	zoneBody
	zones
)

// part is one of the lists of blocks that each zone has.
type part int

const (
	partText part = iota
	partWords
	partPlaces // has a block for each block of words
	partFilter
	parts
)

// kindFooter is the kind of the footer. The kind of a sealed block is part of its nonce.
const kindFooter = 0

// kindOf returns the kind of the blocks of a part.
func kindOf(z zone, p part) byte { return byte(1 + int(z)*int(parts) + int(p)) }

// Decoding limits. No valid segment exceeds them.
const (
	maxBlock       = 64 << 20         // plain bytes of a block
	maxSealedBlock = maxBlock + 1<<20 // compression and sealing may add to a block
	maxDocs        = 1 << 20
	maxPlacesHead  = 1<<40 - 1

	// minDocumentSize is the least that a document takes in the footer: its id and three numbers.
	minDocumentSize = uint64(len(mailstore.ContentID{})) + 3
)

// errDamaged means that the bytes of a segment are corrupted.
var errDamaged = errors.New("a segment of the search index is damaged")

// isDamage reports whether an error is permanent for the file. Such a file is dropped
// and its messages are indexed again.
func isDamage(err error) bool {
	return errors.Is(err, errDamaged) || errors.Is(err, cryptfs.ErrDamaged) || errors.Is(err, syscall.EIO)
}

func damagedError(what string) error { return fmt.Errorf("%w: %s", errDamaged, what) }

func appendUint(b []byte, n uint64) []byte { return binary.AppendUvarint(b, n) }

// fieldReader reads the fields of a footer or of a block of places. After a field that is missing
// or too large, bad is set and all reads return zero values, so one check at the end is enough.
type fieldReader struct {
	rest []byte
	bad  bool
}

// readUint reads a varint of at most limit.
func (r *fieldReader) readUint(limit uint64) uint64 {
	value, size := binary.Uvarint(r.rest)
	if size <= 0 || value > limit {
		r.bad = true
		r.rest = nil
		return 0
	}
	r.rest = r.rest[size:]
	return value
}

// readCount reads the length of a list. Each element takes at least one of the bytes that are left.
func (r *fieldReader) readCount() uint64 { return r.readUint(uint64(len(r.rest))) }

// readBytes returns the next bytes without copying them.
func (r *fieldReader) readBytes(size uint64) []byte {
	if size > uint64(len(r.rest)) {
		r.bad = true
		r.rest = nil
		return nil
	}
	b := r.rest[:size:size]
	r.rest = r.rest[size:]
	return b
}

// document is one message in a segment.
type document struct {
	id      mailstore.ContentID
	texts   [zones]span
	unknown bool // its text is too long to be here, so its spans are empty
}

// span is where a document's text of one zone is.
type span struct {
	block uint32
	off   uint32
	size  uint32
}

// cutFrom returns the text, given the plain bytes of its block.
func (s span) cutFrom(block []byte) []byte { return block[s.off : s.off+s.size] }

// block is where a sealed block stands in the file.
type block struct {
	off    int64
	sealed uint32 // bytes in the file
	plain  uint32 // bytes after opening
}

// footer is the table of contents at the end of a segment. It stores sizes and no offsets, because
// the blocks in the file, and the texts in a block, follow each other without gaps.
type footer struct {
	text     uint32   // version of the text extraction
	replaces []uint64 // segments this one took the documents of
	docs     []document
	blocks   [zones][parts][]block
}

// encode appends the footer to b. Documents ascend by id.
func (f *footer) encode(b []byte) []byte {
	b = appendUint(b, uint64(f.text))
	b = appendUint(b, uint64(len(f.replaces)))
	for _, number := range f.replaces {
		b = appendUint(b, number)
	}
	for z := range zones {
		for p := range parts {
			b = appendBlocks(b, f.blocks[z][p])
		}
	}

	b = appendUint(b, uint64(len(f.docs)))
	var previous [zones]span
	for i := range f.docs {
		d := &f.docs[i]
		b = append(b, d.id[:]...)
		if d.unknown {
			b = appendUint(b, documentWithoutText)
		} else {
			b = appendUint(b, documentWithText)
		}
		for z, text := range d.texts {
			step := text.block - previous[z].block // 0 or 1
			b = appendUint(b, uint64(text.size)<<1|uint64(step))
		}
		previous = d.texts
	}
	return b
}

// The number behind a document's id says whether its text is in the segment.
const (
	documentWithoutText = 0
	documentWithText    = 1
)

func appendBlocks(b []byte, blocks []block) []byte {
	b = appendUint(b, uint64(len(blocks)))
	for _, k := range blocks {
		b = appendUint(b, uint64(k.sealed))
		b = appendUint(b, uint64(k.plain))
	}
	return b
}

// decode reads a footer. start is where the first block stands in the file, end
// where the last one has to end.
func (f *footer) decode(b []byte, start, end int64) error {
	r := fieldReader{rest: b}
	f.text = uint32(r.readUint(math.MaxUint32))
	for left := r.readCount(); left > 0 && !r.bad; left-- {
		f.replaces = append(f.replaces, r.readUint(math.MaxUint64))
	}
	at := start
	for z := range zones {
		for p := range parts {
			f.blocks[z][p], at = r.readBlocks(at)
		}
		if !isValidWordList(&f.blocks[z]) {
			return damagedError("the parts of a word list do not fit together")
		}
	}
	if err := f.decodeDocuments(&r); err != nil {
		return err
	}
	if r.bad || len(r.rest) > 0 || at != end {
		return damagedError("its foot")
	}
	return nil
}

// readBlocks reads a list of blocks that begin at start in the file, and returns where they end.
func (r *fieldReader) readBlocks(start int64) (blocks []block, end int64) {
	count := r.readCount()
	blocks = make([]block, 0, count)
	end = start
	for left := count; left > 0 && !r.bad; left-- {
		sealed := uint32(r.readUint(maxSealedBlock))
		plain := uint32(r.readUint(maxBlock))
		blocks = append(blocks, block{off: end, sealed: sealed, plain: plain})
		end += int64(sealed)
	}
	return blocks, end
}

// isValidWordList reports whether the places and the filter of a zone are as many as its words need.
func isValidWordList(blocks *[parts][]block) bool {
	shape := newFilterShape(len(blocks[partWords]))
	if len(blocks[partPlaces]) != shape.columns || len(blocks[partFilter]) != shape.countPages() {
		return false
	}
	return !slices.ContainsFunc(blocks[partFilter], func(page block) bool { return int(page.plain) != shape.pageSize() })
}

// decodeDocuments reads the list of documents, and checks it against f.blocks. The caller checks r.bad.
func (f *footer) decodeDocuments(r *fieldReader) error {
	count := r.readUint(min(maxDocs, uint64(len(r.rest))/minDocumentSize))
	f.docs = make([]document, 0, count)
	var previous document
	for i := 0; i < int(count) && !r.bad; i++ {
		var doc document
		copy(doc.id[:], r.readBytes(uint64(len(doc.id))))
		if i > 0 && compareContents(previous.id, doc.id) >= 0 {
			return damagedError("documents are not in order")
		}
		doc.unknown = r.readUint(documentWithText) == documentWithoutText
		for z := range zones {
			text := r.readSpan(previous.texts[z])
			blocks := f.blocks[z][partText]
			if int(text.block) >= len(blocks) || text.off+text.size > blocks[text.block].plain {
				return damagedError("a document is not in its block")
			}
			doc.texts[z] = text
		}
		f.docs = append(f.docs, doc)
		previous = doc
	}
	return nil
}

// readSpan reads the span that follows another, in the same block or at the start of the next.
func (r *fieldReader) readSpan(previous span) span {
	number := r.readUint(maxBlock<<1 | 1)
	size := uint32(number >> 1)
	if number&1 != 0 {
		return span{block: previous.block + 1, size: size}
	}
	return span{block: previous.block, off: previous.off + previous.size, size: size}
}

// appendWord appends a word to a block of words: how many of its first bytes it shares with the previous
// word of the block, its other bytes, and a 0. That unpacks faster than if the compressor finds the repetitions.
func appendWord(dst, word, previous []byte) []byte {
	shared := 0
	for shared < min(len(word), len(previous)) && word[shared] == previous[shared] {
		shared++
	}
	dst = append(dst, byte(shared))
	dst = append(dst, word[shared:]...)
	return append(dst, 0)
}

// expandWords returns a 0, and then each word of a block followed by a 0. It reuses the memory of buffer.
func expandWords(buffer, block []byte) ([]byte, error) {
	words := append(buffer[:0], 0)
	previous := 1 // where the previous word begins
	previousSize := 0
	for len(block) > 0 {
		shared := int(block[0])
		rest := bytes.IndexByte(block[1:], 0)
		if shared > previousSize || rest <= 0 || shared+rest > wordMax {
			return nil, damagedError("a block of words")
		}
		start := len(words)
		words = append(words, words[previous:previous+shared]...)
		words = append(words, block[1:rest+2]...)
		block = block[rest+2:]
		previous = start
		previousSize = shared + rest
	}
	return words, nil
}

// Each block of words has a block of places with the same number, which has the places of each word in the
// same order. A place is the number of a document.
//
// The places of a word begin with a number, their head. If its lowest bit is singlePlace, the other
// bits are the word's only place. Otherwise they are the size in bytes of a list that follows: the
// first place, and then the difference from each place to the next.
const singlePlace = 1

// appendPlaces appends the ascending places of one word.
func appendPlaces(dst []byte, places []uint32) []byte {
	if len(places) == 1 {
		return appendUint(dst, uint64(places[0])<<1|singlePlace)
	}
	start := len(dst)
	previous := uint32(0)
	for _, place := range places {
		dst = appendUint(dst, uint64(place-previous))
		previous = place
	}
	var scratch [binary.MaxVarintLen64]byte
	head := appendUint(scratch[:0], uint64(len(dst)-start)<<1)
	return slices.Insert(dst, start, head...)
}

// markPlaces sets the bits of the places of some words of a block, whose numbers ascend.
func markPlaces(places []byte, words []uint32, to bitset) error {
	r := fieldReader{rest: places}
	for word := uint32(0); len(words) > 0; word++ {
		head := r.readUint(maxPlacesHead)
		var list []byte
		if head&singlePlace == 0 {
			list = r.readBytes(head >> 1)
		}
		if r.bad {
			return damagedError("a block of places")
		}
		if word != words[0] {
			continue
		}
		words = words[1:]
		valid := markPlaceList(list, to)
		if head&singlePlace != 0 {
			valid = to.addMember(head >> 1)
		}
		if !valid {
			return damagedError("the places of a word")
		}
	}
	return nil
}

// markPlaceList sets the bits of a list of places, and reports whether the list is valid.
func markPlaceList(b []byte, to bitset) bool {
	list := fieldReader{rest: b}
	place := uint64(0)
	for len(list.rest) > 0 {
		place += list.readUint(math.MaxUint32)
		if list.bad || !to.addMember(place) {
			return false
		}
	}
	return true
}

// box seals the blocks of one segment.
type box struct{ aead cipher.AEAD }

func newBox(key *[keySize]byte) (box, error) {
	a, err := chacha20poly1305.New(key[:])
	return box{a}, err
}

// nonce returns the nonce of the nth block of a kind.
func nonce(kind byte, n uint64) (out [chacha20poly1305.NonceSize]byte) {
	out[0] = kind
	binary.BigEndian.PutUint64(out[4:], n)
	return out
}

var (
	encoder = sync.OnceValue(func() *zstd.Encoder {
		e, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1),
			zstd.WithEncoderCRC(false), zstd.WithSingleSegment(true), zstd.WithLowerEncoderMem(true),
			zstd.WithAllLitEntropyCompression(true)) // for lists of words, which have few repetitions
		if err != nil {
			panic(fmt.Sprintf("search: zstd encoder options: %v", err))
		}
		return e
	})
	decoder = sync.OnceValue(func() *zstd.Decoder {
		// Output is limited to the capacity of the destination.
		d, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(0), zstd.WithDecoderMaxMemory(maxBlock),
			zstd.WithDecodeAllCapLimit(true))
		if err != nil {
			panic(fmt.Sprintf("search: zstd decoder options: %v", err))
		}
		return d
	})
)

// seal appends a block, compressed and sealed. number is its position among the blocks of its kind.
// packed is memory that the next call may take as scratch.
func (x box) seal(dst, scratch []byte, kind byte, number int, plain []byte) (out, packed []byte) {
	packed = encoder().EncodeAll(plain, scratch[:0])
	iv := nonce(kind, uint64(number))
	return x.aead.Seal(dst, iv[:], packed, nil), packed
}

// open returns the plain bytes of a sealed block. It reuses the memory of dst, and overwrites sealed.
func (x box) open(dst []byte, kind byte, number int, sealed []byte, plain uint32) ([]byte, error) {
	iv := nonce(kind, uint64(number))
	packed, err := x.aead.Open(sealed[:0], iv[:], sealed, nil)
	if err != nil {
		return dst, damagedError("a block does not open")
	}
	if cap(dst) < int(plain) {
		dst = make([]byte, 0, plain)
	}
	out, err := decoder().DecodeAll(packed, dst[:0:plain])
	if err != nil || len(out) != int(plain) {
		return dst, damagedError("a block does not unpack")
	}
	return out, nil
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// appendTrailer appends the footer's sealed and plain lengths and their checksum, which
// identifies a truncated file.
func appendTrailer(b []byte, sealed, plain int) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(sealed))
	b = binary.BigEndian.AppendUint32(b, uint32(plain))
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b[len(b)-8:], castagnoli))
}

// parseTrailer returns the lengths that appendTrailer has written.
func parseTrailer(b []byte) (sealed int64, plain uint32, err error) {
	if len(b) != trailerSize || crc32.Checksum(b[:8], castagnoli) != binary.BigEndian.Uint32(b[8:]) {
		return 0, 0, damagedError("its end")
	}
	plain = binary.BigEndian.Uint32(b[4:])
	if plain > maxBlock {
		return 0, 0, damagedError("its end")
	}
	return int64(binary.BigEndian.Uint32(b)), plain, nil
}
