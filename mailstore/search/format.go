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
	kindFoot
)

// Decoding limits. No valid segment exceeds them.
const (
	maxBlock = 64 << 20 // plain bytes of a block
	maxDocs  = 1 << 20
)

// errDamaged reports corrupted bytes.
var errDamaged = errors.New("a segment of the search index is damaged")

// isDamage reports whether an error is permanent for the file. Such a file is dropped
// and its messages are indexed again.
func isDamage(err error) bool {
	return errors.Is(err, errDamaged) || errors.Is(err, cryptfs.ErrDamaged) || errors.Is(err, syscall.EIO)
}

func damagedError(what string) error { return fmt.Errorf("%w: %s", errDamaged, what) }

func appendUint(b []byte, n uint64) []byte { return binary.AppendUvarint(b, n) }

// dec reads numbers and sets bad at the first missing one.
type dec struct {
	b   []byte
	bad bool
}

func (d *dec) uint(limit uint64) uint64 {
	n, k := binary.Uvarint(d.b)
	if k <= 0 || n > limit {
		d.bad, d.b = true, nil
		return 0
	}
	d.b = d.b[k:]
	return n
}

func (d *dec) take(n uint64) []byte {
	if n > uint64(len(d.b)) {
		d.bad, d.b = true, nil
		return nil
	}
	p := d.b[:n:n]
	d.b = d.b[n:]
	return p
}

// document is one message in a segment.
type document struct {
	id      mailstore.ContentID
	block   uint32 // the block that has its text
	off     uint32 // in the block
	n       uint32 // bytes of text
	body    uint32 // where in the text that of the body begins
	unknown bool   // too long to be here: it has no text
}

// block is where a sealed block stands in the file.
type block struct {
	off   int64
	n     uint32 // sealed bytes
	plain uint32
}

// foot is a segment's footer.
type foot struct {
	text     uint32   // version of the text extraction
	replaces []uint64 // segments this one took the documents of
	docs     []document
	texts    []block
	words    []block
}

// encode writes the foot. Documents ascend by id.
func (f *foot) encode(b []byte) []byte {
	b = appendUint(b, uint64(f.text))
	b = appendUint(b, uint64(len(f.replaces)))
	for _, n := range f.replaces {
		b = appendUint(b, n)
	}
	for _, list := range [][]block{f.texts, f.words} {
		b = appendUint(b, uint64(len(list)))
		for _, k := range list {
			b = appendUint(b, uint64(k.n))
			b = appendUint(b, uint64(k.plain))
		}
	}
	b = appendUint(b, uint64(len(f.docs)))
	at := uint32(0)
	for i := range f.docs {
		d := &f.docs[i]
		b = append(b, d.id[:]...)
		if d.unknown {
			b = appendUint(b, 0)
			continue
		}
		// Write how many blocks further its text is, plus one, because 0 means that it has none.
		b = appendUint(b, uint64(d.block-at)+1)
		at = d.block
		b = appendUint(b, uint64(d.n))
		b = appendUint(b, uint64(d.body))
	}
	return b
}

// decode reads a foot. start is where the first block stands in the file, end
// where the last one has to end.
func (f *foot) decode(b []byte, start, end int64) error {
	d := dec{b: b}
	f.text = uint32(d.uint(math.MaxUint32))
	for n := d.uint(uint64(len(d.b))); n > 0 && !d.bad; n-- {
		f.replaces = append(f.replaces, d.uint(math.MaxUint64))
	}
	at := start
	for _, list := range []*[]block{&f.texts, &f.words} {
		n := d.uint(uint64(len(d.b)))
		*list = make([]block, 0, n)
		for ; n > 0 && !d.bad; n-- {
			k := block{off: at, n: uint32(d.uint(maxBlock + 1<<20)), plain: uint32(d.uint(maxBlock))}
			at += int64(k.n)
			*list = append(*list, k)
		}
	}
	n := d.uint(min(maxDocs, uint64(len(d.b))/(segmentIDSize+1)))
	f.docs = make([]document, 0, n)
	in, off := uint32(0), uint32(0)
	for ; n > 0 && !d.bad; n-- {
		var doc document
		copy(doc.id[:], d.take(uint64(len(doc.id))))
		if k := len(f.docs); k > 0 && bytes.Compare(f.docs[k-1].id[:], doc.id[:]) >= 0 {
			return damagedError("documents are not in order")
		}
		step := d.uint(uint64(len(f.texts)))
		doc.unknown = step == 0
		if !doc.unknown {
			if step > 1 {
				in += uint32(step - 1)
				off = 0
			}
			doc.block, doc.off = in, off
			doc.n = uint32(d.uint(maxBlock))
			doc.body = uint32(d.uint(maxBlock))
			off += doc.n
			if int(in) >= len(f.texts) || off > f.texts[in].plain || doc.body > doc.n {
				return damagedError("a document is not in its block")
			}
		}
		f.docs = append(f.docs, doc)
	}
	if d.bad || len(d.b) > 0 || at != end {
		return damagedError("its foot")
	}
	return nil
}

// A words block holds a 0, each word followed by a 0, and then each word's places. A
// single place is encoded as 2*place+1. Several are encoded as twice the length of the
// list, then the first place and the differences.

// appendWords writes the words of sorted terms until the block is full and
// returns how many it took.
func appendWords(dst []byte, v *vocabulary, order []uint32) (out []byte, taken int) {
	words, places := 1, 0
	for _, k := range order {
		t := &v.terms[k]
		words += int(t.n) + 1
		places += 6 + len(t.rest)
		taken++
		if words+places >= wordsBlock {
			break
		}
	}
	dst = appendUint(dst, uint64(words))
	dst = append(dst, 0)
	for _, k := range order[:taken] {
		dst = append(append(dst, v.word(&v.terms[k])...), 0)
	}
	for _, k := range order[:taken] {
		t := &v.terms[k]
		if len(t.rest) == 0 {
			dst = appendUint(dst, uint64(t.first)<<1|1)
			continue
		}
		var scratch [binary.MaxVarintLen64]byte
		first := appendUint(scratch[:0], uint64(t.first))
		dst = appendUint(dst, uint64(len(first)+len(t.rest))<<1)
		dst = append(append(dst, first...), t.rest...)
	}
	return dst, taken
}

// cutWords splits a block into its words and their places.
func cutWords(b []byte) (words, places []byte, err error) {
	d := dec{b: b}
	words = d.take(d.uint(uint64(len(b))))
	if d.bad || len(words) == 0 || words[0] != 0 || words[len(words)-1] != 0 {
		return nil, nil, damagedError("a block of words")
	}
	return words, d.b, nil
}

// placesReader walks over the places of the words of a block.
type placesReader struct {
	d    dec
	next uint32 // word that the reader stands before
}

// markPlaces sets the bits of the places of a word, which is not before next.
func (r *placesReader) markPlaces(word uint32, to bitset) error {
	for {
		head := r.d.uint(1<<40 - 1)
		at := r.next
		r.next++
		isSingle := head&1 != 0
		var list []byte
		if !isSingle {
			list = r.d.take(head >> 1)
		}
		if at == word {
			if isSingle && !to.set(head>>1) {
				r.d.bad = true
			}
			if !markPlaceList(list, to) {
				r.d.bad = true
			}
		}
		if r.d.bad {
			return damagedError("the places of a word")
		}
		if at == word {
			return nil
		}
	}
}

// markPlaceList sets the bits of a list of places, and reports whether the list is valid.
func markPlaceList(b []byte, to bitset) bool {
	list := dec{b: b}
	place := uint64(0)
	for len(list.b) > 0 {
		place += list.uint(math.MaxUint32)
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

// seal appends a block, compressed and sealed.
func (x box) seal(dst, scratch []byte, kind byte, n int, plain []byte) (out, packed []byte) {
	packed = encoder().EncodeAll(plain, scratch[:0])
	iv := nonce(kind, uint64(n))
	return x.aead.Seal(dst, iv[:], packed, nil), packed
}

// open returns the plain bytes of a sealed block. It reuses the memory of dst, and overwrites sealed.
func (x box) open(dst []byte, kind byte, n int, sealed []byte, plain uint32) ([]byte, error) {
	iv := nonce(kind, uint64(n))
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

// appendTrailer appends the foot's sealed and plain lengths and their checksum, which
// identifies a truncated file.
func appendTrailer(b []byte, foot, plain int) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(foot))
	b = binary.BigEndian.AppendUint32(b, uint32(plain))
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b[len(b)-8:], castagnoli))
}

func parseTrailer(b []byte) (foot int64, plain uint32, err error) {
	if len(b) != trailerSize || crc32.Checksum(b[:8], castagnoli) != binary.BigEndian.Uint32(b[8:]) {
		return 0, 0, damagedError("its end")
	}
	plain = binary.BigEndian.Uint32(b[4:])
	if plain > maxBlock {
		return 0, 0, damagedError("its end")
	}
	return int64(binary.BigEndian.Uint32(b)), plain, nil
}
