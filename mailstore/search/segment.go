package search

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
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
	return slices.BinarySearchFunc(s.footer.docs, id, func(d document, id mailstore.ContentID) int {
		return bytes.Compare(d.id[:], id[:])
	})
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
	for _, k := range s.footer.texts {
		s.text += int64(k.plain)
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
type blockBuffers struct{ sealed, plain []byte }

func (r *blockBuffers) put() {
	if cap(r.plain) <= 1<<20 && cap(r.sealed) <= 1<<20 {
		blockBufferPool.Put(r)
	}
}

// readBlock opens block n of a kind. What it returns is valid until r is used
// again.
func (s *segment) readBlock(r *blockBuffers, kind byte, n int) ([]byte, error) {
	list := s.footer.texts
	if kind == kindWords {
		list = s.footer.words
	}
	k := list[n]
	if cap(r.sealed) < int(k.sealed) {
		r.sealed = make([]byte, k.sealed)
	}
	r.sealed = r.sealed[:k.sealed]
	if err := readAt(s.file, r.sealed, k.off); err != nil {
		return nil, err
	}
	b, err := s.box.open(r.plain, kind, n, r.sealed, k.plain)
	r.plain = b
	return b, err
}
