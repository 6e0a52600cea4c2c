package search

import (
	"bytes"
	"crypto/cipher"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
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
	magic       = "altmsix\x01"
	headFixed   = len(magic) + segmentIDSize + 2
	maxWrapped  = 1 << 10
	trailerSize = 4 + 4 + 4

	segmentIDSize = 16
	keySize       = chacha20poly1305.KeySize
	tagSize       = chacha20poly1305.Overhead
)

// Kinds of sealed blocks. They are part of the nonce.
const (
	kindText = iota + 1
	kindWords
	kindFooter
)

// Decoding limits. No valid segment exceeds them.
const (
	maxBlock       = 64 << 20         // plain bytes of a block
	maxSealedBlock = maxBlock + 1<<20 // compression and sealing may add to a block
	maxDocs        = 1 << 20
	maxPlacesHead  = 1<<40 - 1

	// minDocumentSize is the least that a document takes in the footer: its id and one number.
	minDocumentSize = uint64(len(mailstore.ContentID{})) + 1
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

// fieldReader reads the fields of a footer or of a block of words. After a field that is missing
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
	block   uint32 // the block that has its text
	off     uint32 // where in the block the text begins
	size    uint32 // bytes of text
	body    uint32 // where in the text that of the body begins
	unknown bool   // too long to be here: it has no text
}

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
	texts    []block
	words    []block
}

// encode appends the footer to b. Documents ascend by id.
func (f *footer) encode(b []byte) []byte {
	b = appendUint(b, uint64(f.text))
	b = appendUint(b, uint64(len(f.replaces)))
	for _, number := range f.replaces {
		b = appendUint(b, number)
	}
	b = appendBlocks(b, f.texts)
	b = appendBlocks(b, f.words)

	b = appendUint(b, uint64(len(f.docs)))
	previousBlock := uint32(0)
	for i := range f.docs {
		d := &f.docs[i]
		b = append(b, d.id[:]...)
		if d.unknown {
			b = appendUint(b, stepNoText)
			continue
		}
		b = appendUint(b, stepSameBlock+uint64(d.block-previousBlock))
		previousBlock = d.block
		b = appendUint(b, uint64(d.size))
		b = appendUint(b, uint64(d.body))
	}
	return b
}

// A document's step says where its text is. Each number above stepSameBlock is one block further.
const (
	stepNoText    = 0
	stepSameBlock = 1 // in the block of the previous text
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
	var textsEnd, wordsEnd int64
	f.texts, textsEnd = r.readBlocks(start)
	f.words, wordsEnd = r.readBlocks(textsEnd)
	if err := f.decodeDocuments(&r); err != nil {
		return err
	}
	if r.bad || len(r.rest) > 0 || wordsEnd != end {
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

// decodeDocuments reads the list of documents, and checks it against f.texts. The caller checks r.bad.
func (f *footer) decodeDocuments(r *fieldReader) error {
	count := r.readUint(min(maxDocs, uint64(len(r.rest))/minDocumentSize))
	f.docs = make([]document, 0, count)
	var textBlock, textEnd uint32 // where the previous text ends
	for i := 0; i < int(count) && !r.bad; i++ {
		var doc document
		copy(doc.id[:], r.readBytes(uint64(len(doc.id))))
		if i > 0 && bytes.Compare(f.docs[i-1].id[:], doc.id[:]) >= 0 {
			return damagedError("documents are not in order")
		}
		step := r.readUint(uint64(len(f.texts)))
		if step == stepNoText {
			doc.unknown = true
			f.docs = append(f.docs, doc)
			continue
		}
		if step > stepSameBlock {
			textBlock += uint32(step - stepSameBlock)
			textEnd = 0
		}
		doc.block = textBlock
		doc.off = textEnd
		doc.size = uint32(r.readUint(maxBlock))
		doc.body = uint32(r.readUint(maxBlock))
		textEnd += doc.size
		if int(textBlock) >= len(f.texts) || textEnd > f.texts[textBlock].plain || doc.body > doc.size {
			return damagedError("a document is not in its block")
		}
		f.docs = append(f.docs, doc)
	}
	return nil
}

// A block of words has three parts:
//
//   - the size of the second part
//   - a 0, and then each word followed by a 0
//   - the places of each word, in the same order
//
// The places of a word begin with a number, their head. If its lowest bit is singlePlace, the other
// bits are the word's only place. Otherwise they are the size in bytes of a list that follows: the
// first place, and then the difference from each place to the next.
const singlePlace = 1

// placesOverhead estimates the bytes of a word's head and first place.
const placesOverhead = 6

// appendWords appends one block of words, and returns how many it took. order holds the indexes
// in v.terms of the words that are left, sorted by word.
func appendWords(dst []byte, v *vocabulary, order []uint32) (out []byte, taken int) {
	taken, wordsSize := v.measureBlock(order)
	dst = appendUint(dst, uint64(wordsSize))
	dst = append(dst, 0)
	for _, i := range order[:taken] {
		dst = append(dst, v.word(&v.terms[i])...)
		dst = append(dst, 0)
	}
	for _, i := range order[:taken] {
		dst = appendPlaces(dst, &v.terms[i])
	}
	return dst, taken
}

// measureBlock returns how many words of order fill a block, and their size with the zeros.
func (v *vocabulary) measureBlock(order []uint32) (count, wordsSize int) {
	wordsSize = 1 // the leading 0
	placesSize := 0
	for _, i := range order {
		t := &v.terms[i]
		wordsSize += int(t.n) + 1
		placesSize += placesOverhead + len(t.rest)
		count++
		if wordsSize+placesSize >= wordsBlock {
			break
		}
	}
	return count, wordsSize
}

// appendPlaces appends the places of one word.
func appendPlaces(dst []byte, t *term) []byte {
	if len(t.rest) == 0 {
		return appendUint(dst, uint64(t.first)<<1|singlePlace)
	}
	var scratch [binary.MaxVarintLen64]byte
	first := appendUint(scratch[:0], uint64(t.first))
	listSize := len(first) + len(t.rest)
	dst = appendUint(dst, uint64(listSize)<<1)
	dst = append(dst, first...)
	return append(dst, t.rest...)
}

// cutWords splits a block into its words and their places.
func cutWords(b []byte) (words, places []byte, err error) {
	r := fieldReader{rest: b}
	words = r.readBytes(r.readCount())
	if r.bad || len(words) == 0 || words[0] != 0 || words[len(words)-1] != 0 {
		return nil, nil, damagedError("a block of words")
	}
	return words, r.rest, nil
}

// placesReader walks over the places of the words of a block.
type placesReader struct {
	fields fieldReader
	next   uint32 // word that the reader stands before
}

// markPlaces sets the bits of the places of a word, which is not before next.
func (r *placesReader) markPlaces(word uint32, to bitset) error {
	r.skipTo(word)
	head := r.fields.readUint(maxPlacesHead)
	r.next++
	var valid bool
	if head&singlePlace != 0 {
		valid = to.set(head >> 1)
	} else {
		valid = markPlaceList(r.fields.readBytes(head>>1), to)
	}
	if !valid || r.fields.bad {
		r.fields.bad = true
		return damagedError("the places of a word")
	}
	return nil
}

// skipTo passes over the places of the words before the given one.
func (r *placesReader) skipTo(word uint32) {
	for r.next != word && !r.fields.bad {
		head := r.fields.readUint(maxPlacesHead)
		if head&singlePlace == 0 {
			r.fields.readBytes(head >> 1)
		}
		r.next++
	}
}

// markPlaceList sets the bits of a list of places, and reports whether the list is valid.
func markPlaceList(b []byte, to bitset) bool {
	list := fieldReader{rest: b}
	place := uint64(0)
	for len(list.rest) > 0 {
		place += list.readUint(math.MaxUint32)
		if list.bad || !to.set(place) {
			return false
		}
	}
	return true
}

// bitset is a set of small numbers.
type bitset []uint64

func newBits(n int) bitset { return make(bitset, (n+63)/64) }

// set adds n to the set, and reports whether the set has room for it.
func (b bitset) set(n uint64) bool {
	if n/64 >= uint64(len(b)) {
		return false
	}
	b[n/64] |= 1 << (n % 64)
	return true
}

func (b bitset) has(n int) bool { return b[n/64]&(1<<(n%64)) != 0 }

func (b bitset) and(o bitset) {
	for i := range b {
		b[i] &= o[i]
	}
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
			zstd.WithEncoderCRC(false), zstd.WithSingleSegment(true), zstd.WithLowerEncoderMem(true))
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
