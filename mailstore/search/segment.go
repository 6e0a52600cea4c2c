package search

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
)

// Keys are the keys of an account. *keyring.Account implements them.
type Keys interface {
	Seal(dst []byte, kind keyring.Kind, object, plaintext []byte) []byte
	Open(dst []byte, kind keyring.Kind, object, sealed []byte) ([]byte, error)
}

// segment is an open segment. Its file is closed, and removed if it was
// replaced, when nobody uses it any more.
type segment struct {
	num    uint64
	file   vfs.File
	size   int64
	box    box
	footer footer

	text  int64 // bytes of text
	refs  atomic.Int32
	close func() error // called when refs becomes 0

	mu      sync.Mutex
	results []keptResult // the most recently used first
}

func (s *segment) release() error {
	if s.refs.Add(-1) == 0 {
		return s.close()
	}
	return nil
}

func (s *segment) firstID() *mailstore.ContentID { return &s.footer.docs[0].id }
func (s *segment) lastID() *mailstore.ContentID  { return &s.footer.docs[len(s.footer.docs)-1].id }

// findDocument returns the number of a document.
func (s *segment) findDocument(id mailstore.ContentID) (int, bool) {
	if bytes.Compare(id[:], s.firstID()[:]) < 0 || bytes.Compare(id[:], s.lastID()[:]) > 0 {
		return 0, false
	}
	docs := s.footer.docs
	return sort.Find(len(docs), func(i int) int { return bytes.Compare(id[:], docs[i].id[:]) })
}

// openSegment reads a segment's head and footer. The file is the segment's only
// when there is no error.
func openSegment(f vfs.File, num uint64, keys Keys, text uint32) (*segment, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	size := info.Size()
	if size < int64(headFixed+trailerSize) {
		return nil, damagedError("it is too short")
	}
	head := make([]byte, min(size, int64(headFixed+maxWrapped)))
	if err := readAt(f, head, 0); err != nil {
		return nil, err
	}
	key, start, err := parseHead(head, keys)
	if err != nil {
		return nil, err
	}
	trailer := make([]byte, trailerSize)
	if err := readAt(f, trailer, size-trailerSize); err != nil {
		return nil, err
	}
	n, plain, err := parseTrailer(trailer)
	if err != nil {
		return nil, err
	}
	end := size - trailerSize - n
	if end < int64(start) {
		return nil, damagedError("its end")
	}
	s := &segment{num: num, file: f, size: size}
	s.box, err = newBox(key)
	if err != nil {
		return nil, err
	}
	sealed := make([]byte, n)
	if err := readAt(f, sealed, end); err != nil {
		return nil, err
	}
	b, err := s.box.open(nil, kindFooter, 0, sealed, plain)
	if err != nil {
		return nil, err
	}
	if err := s.footer.decode(b, int64(start), end); err != nil {
		return nil, err
	}
	if s.footer.text != text {
		return nil, fmt.Errorf("%w: its texts are of version %d", errDamaged, s.footer.text)
	}
	if len(s.footer.docs) == 0 {
		return nil, damagedError("no document is in it")
	}
	for z := range zones {
		for _, k := range s.footer.blocks[z][partText] {
			s.text += int64(k.plain)
		}
	}
	s.refs.Store(1)
	return s, nil
}

func readAt(f vfs.File, b []byte, off int64) error {
	n, err := f.ReadAt(b, off)
	if n == len(b) {
		return nil
	}
	if err == io.EOF {
		return damagedError("it is too short")
	}
	return err
}

// appendHead begins a file: its version, the segment's id and its key, sealed
// under the account's.
func appendHead(b []byte, id *[segmentIDSize]byte, key *[keySize]byte, keys Keys) []byte {
	b = append(append(b, magic...), id[:]...)
	wrapped := keys.Seal(nil, keyring.KindSearch, id[:], key[:])
	b = binary.BigEndian.AppendUint16(b, uint16(len(wrapped)))
	return append(b, wrapped...)
}

func parseHead(b []byte, keys Keys) (*[keySize]byte, int, error) {
	if len(b) < headFixed || string(b[:len(magic)]) != magic {
		return nil, 0, damagedError("its head")
	}
	id := b[len(magic) : len(magic)+segmentIDSize]
	n := int(binary.BigEndian.Uint16(b[headFixed-2:]))
	if n > maxWrapped || headFixed+n > len(b) {
		return nil, 0, damagedError("its head")
	}
	plain, err := keys.Open(nil, keyring.KindSearch, id, b[headFixed:headFixed+n])
	if err != nil {
		return nil, 0, fmt.Errorf("%w: its key: %w", errDamaged, err)
	}
	if len(plain) != keySize {
		return nil, 0, damagedError("its key")
	}
	return (*[keySize]byte)(plain), headFixed + n, nil
}

var blockBufferPool = sync.Pool{New: func() any { return new(blockBuffers) }}

// blockBuffers is memory to open blocks in.
type blockBuffers struct{ sealed, plain, words []byte }

// segmentReader opens the blocks of a segment. It is for one goroutine.
type segmentReader struct {
	seg     *segment
	pace    *pacer // called before each block
	buffers *blockBuffers
}

// newSegmentReader returns a reader. The caller must call releaseBuffers.
func newSegmentReader(s *segment, pace *pacer) segmentReader {
	return segmentReader{seg: s, pace: pace, buffers: blockBufferPool.Get().(*blockBuffers)}
}

func (r *segmentReader) releaseBuffers() {
	const maxPooled = 1 << 20
	if cap(r.buffers.plain) <= maxPooled && cap(r.buffers.sealed) <= maxPooled {
		blockBufferPool.Put(r.buffers)
	}
}

// zoneReader is a segmentReader for one zone.
type zoneReader struct {
	*segmentReader
	zone zone
}

func (r *segmentReader) inZone(z zone) *zoneReader { return &zoneReader{r, z} }

func (r *zoneReader) countBlocks(p part) int { return len(r.seg.footer.blocks[r.zone][p]) }

// readBlock opens a block of a part. Its bytes are valid until the reader opens another.
func (r *zoneReader) readBlock(p part, number int) ([]byte, error) {
	if err := r.pace.pauseWork(); err != nil {
		return nil, err
	}
	k := r.seg.footer.blocks[r.zone][p][number]
	buffers := r.buffers
	buffers.sealed = slices.Grow(buffers.sealed[:0], int(k.sealed))[:k.sealed]
	if err := readAt(r.seg.file, buffers.sealed, k.off); err != nil {
		return nil, err
	}
	plain, err := r.seg.box.open(buffers.plain, kindOf(r.zone, p), number, buffers.sealed, k.plain)
	buffers.plain = plain
	return plain, err
}

// readWords opens a block of words, and returns it in the form of expandWords.
func (r *zoneReader) readWords(number int) ([]byte, error) {
	block, err := r.readBlock(partWords, number)
	if err != nil {
		return nil, err
	}
	r.buffers.words, err = expandWords(r.buffers.words, block)
	return r.buffers.words, err
}

// readDocuments calls fn with the texts of each document, in their order. The texts are valid during the call.
func (s *segment) readDocuments(pace *pacer, fn func(doc int, texts [zones][]byte) error) error {
	var readers [zones]segmentReader
	for z := range readers {
		readers[z] = newSegmentReader(s, pace)
		defer readers[z].releaseBuffers()
	}
	var blocks, texts [zones][]byte
	docs := s.footer.docs
	for doc := range docs {
		for z := range zones {
			text := docs[doc].texts[z]
			if doc == 0 || text.block != docs[doc-1].texts[z].block {
				block, err := readers[z].inZone(z).readBlock(partText, int(text.block))
				if err != nil {
					return err
				}
				blocks[z] = block
			}
			texts[z] = text.cutFrom(blocks[z])
		}
		if err := fn(doc, texts); err != nil {
			return err
		}
	}
	return nil
}
