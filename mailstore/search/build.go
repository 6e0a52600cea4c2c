package search

import (
	"crypto/rand"
	"slices"

	"altmail.se/altmail/mailstore"
)

const (
	// textBlock, wordsBlock and placesBlock are the bytes after which a block ends.
	textBlock   = 64 << 10
	wordsBlock  = 8 << 10
	placesBlock = 16 << 10
	// segmentText is how much text a segment has at most, except for one document.
	segmentText = 16 << 20
	// segmentDocs bounds the documents of a segment.
	segmentDocs = 1 << 16
	// MaxText is how much text a document has at most. One with more is always
	// read.
	MaxText = 4 << 20
)

// builder collects the documents of a segment.
type builder struct {
	docs []collected
	text []byte
}

// collected is a document whose text is in the builder's.
type collected struct {
	id      mailstore.ContentID
	off, n  int
	body    int
	unknown bool
}

func (b *builder) isFull() bool { return len(b.text) >= segmentText || len(b.docs) >= segmentDocs }

// addDocument takes a document that was appended to b.text from off on.
func (b *builder) addDocument(id mailstore.ContentID, off, body int) {
	b.docs = append(b.docs, collected{id: id, off: off, n: len(b.text) - off, body: body})
}

// addUnknown takes one whose text is too long or cannot be extracted.
func (b *builder) addUnknown(id mailstore.ContentID) {
	b.docs = append(b.docs, collected{id: id, unknown: true})
}

// grow makes room for a message's text. append alone would make a large buffer
// longer by a quarter at a time, and copy each byte of it four times.
func (b *builder) grow() {
	const minFree = 64 << 10
	if cap(b.text)-len(b.text) < minFree {
		b.text = slices.Grow(b.text, max(len(b.text), 4*minFree))
	}
}

func (b *builder) reset() { b.docs, b.text = b.docs[:0], b.text[:0] }

// seeds are what a segment is sealed with. They are random; tests of the
// format set them.
type seeds struct {
	id  [segmentIDSize]byte
	key [keySize]byte
}

func newSeeds() *seeds {
	s := new(seeds)
	rand.Read(s.id[:]) // never fails
	rand.Read(s.key[:])
	return s
}

// textOf returns a document's text in a zone.
func (b *builder) textOf(c *collected, z zone) []byte {
	text := b.text[c.off : c.off+c.n]
	if z == zoneHeader {
		return text[:c.body]
	}
	return text[c.body:]
}

// encodeSegment returns the bytes of a segment's file.
func (b *builder) encodeSegment(keys Keys, text uint32, replaces []uint64, sd *seeds, pace *pacer) ([]byte, error) {
	slices.SortFunc(b.docs, func(x, y collected) int {
		pace.countStep()
		return compareContents(x.id, y.id)
	})
	b.docs = slices.CompactFunc(b.docs, func(x, y collected) bool { return x.id == y.id })
	sealer, err := newBox(&sd.key)
	if err != nil {
		return nil, err
	}
	w := &segmentWriter{box: sealer, pace: pace}
	w.footer = footer{text: text, replaces: replaces, docs: make([]document, len(b.docs))}
	for i, c := range b.docs {
		w.footer.docs[i] = document{id: c.id, unknown: c.unknown}
	}
	pieces := [][]byte{appendHead(nil, &sd.id, &sd.key, keys)}
	for z := range zones {
		if err := w.encodeZone(b, z); err != nil {
			return nil, err
		}
		pieces = append(pieces, slices.Concat(w.sealed[z][:]...)...)
	}
	plain := w.footer.encode(nil)
	sealed, _ := w.box.seal(nil, w.scratch, kindFooter, 0, plain)
	pieces = append(pieces, appendTrailer(sealed, len(sealed), len(plain)))
	return slices.Concat(pieces...), nil
}

// segmentWriter seals the blocks of a segment in memory.
type segmentWriter struct {
	box     box
	pace    *pacer
	footer  footer // without the offsets of its blocks
	sealed  [zones][parts][][]byte
	scratch []byte // for compressing a block
}

// encodeZone seals the texts that the documents have in a zone, and their words.
func (w *segmentWriter) encodeZone(b *builder, z zone) error {
	put := func(p part, plain []byte) error { return w.sealBlock(z, p, plain) }
	words := newVocabulary()
	block := make([]byte, 0, textBlock+textBlock/4)
	for i := range b.docs {
		if len(block) >= textBlock {
			if err := put(partText, block); err != nil {
				return err
			}
			block = block[:0]
		}
		text := b.textOf(&b.docs[i], z)
		number := len(w.footer.blocks[z][partText])
		w.footer.docs[i].texts[z] = span{block: uint32(number), off: uint32(len(block)), size: uint32(len(text))}
		block = append(block, text...)
		words.addDocument(text, w.pace)
	}
	if err := put(partText, block); err != nil {
		return err
	}
	return words.encodeBlocks(w.pace, put)
}

// sealBlock seals the next block of a part.
func (w *segmentWriter) sealBlock(z zone, p part, plain []byte) error {
	blocks := &w.footer.blocks[z][p]
	var sealed []byte
	sealed, w.scratch = w.box.seal(nil, w.scratch, kindOf(z, p), len(*blocks), plain)
	w.sealed[z][p] = append(w.sealed[z][p], sealed)
	*blocks = append(*blocks, block{sealed: uint32(len(sealed)), plain: uint32(len(plain))})
	return w.pace.pauseWork()
}
