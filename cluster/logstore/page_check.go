package logstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"os"

	"go.etcd.io/bbolt"
)

// These are the parts of bbolt's file format that are checked here. Numbers are in native byte
// order.
const (
	boltMagic      = 0xED0CDAED
	boltVersion    = 2
	boltHeader     = 16 // of a page: id 8, flags 2, count 2, overflow 4
	boltElement    = 16 // of a leaf: flags 4, pos 4, key 4, value 4; of a branch: pos 4, key 4, page 8
	boltBranch     = 0x01
	boltLeaf       = 0x02
	boltBucketLeaf = 0x01
	boltBucket     = 16 // before a bucket's own page: root 8, sequence 8
	boltMetaSize   = 64
	boltMinPage    = 1024
)

// These are the offsets of the fields of a meta page, after its header. It begins with the magic.
const (
	metaVersion     = 4
	metaPageSize    = 8
	metaRoot        = 16
	metaPages       = 40
	metaTransaction = 48
	metaChecksum    = 56 // of all before it
)

// checkPageTree walks the page tree of a log file and returns ErrDamaged for an inconsistent
// page. It runs before bbolt opens the file, because bbolt would panic on such a page
// in its own goroutine and crash the process at every start. It reads the beginning of
// every used page once.
func checkPageTree(path string) (err error) {
	f, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("access log file: %w", err)
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	w := &walk{f: f, seen: map[uint64]bool{}}
	root, err := w.findRoot()
	if err != nil {
		return err
	}
	if root == 0 {
		return nil
	}
	w.todo = append(w.todo, branch{id: root})
	for len(w.todo) > 0 {
		next := w.todo[len(w.todo)-1]
		w.todo = w.todo[:len(w.todo)-1]
		if err := w.checkPage(next); err != nil {
			return err
		}
	}
	return nil
}

// walk is the state of one traversal of a file.
type walk struct {
	f     *os.File
	size  int64  // of a page
	pages uint64 // in the file
	seen  map[uint64]bool
	todo  []branch
	buf   []byte
}

// branch is a page to be looked at, and the keys that may be in it.
type branch struct {
	id        uint64
	min, over []byte // nil means unbounded; over is exclusive
}

var native = binary.NativeEndian

// findRoot returns the root of the newest valid meta page. If there is none, or the file
// has another version, bbolt reports that.
func (w *walk) findRoot() (root uint64, err error) {
	var newest uint64
	// The second meta page follows the first. Like bbolt, take the page size from the
	// first if it is valid, and otherwise from the system.
	w.size = int64(os.Getpagesize())
	for i := range int64(2) {
		b := make([]byte, boltMetaSize)
		_, err := w.f.ReadAt(b, i*w.size+boltHeader)
		if err == io.EOF {
			break
		}
		if err != nil {
			return 0, fmt.Errorf("access log file: %w", err)
		}
		h := fnv.New64a()
		h.Write(b[:metaChecksum])
		size := int64(native.Uint32(b[metaPageSize:]))
		isKnownFormat := native.Uint32(b) == boltMagic && native.Uint32(b[metaVersion:]) == boltVersion
		isIntact := native.Uint64(b[metaChecksum:]) == h.Sum64()
		if !isKnownFormat || !isIntact || size < boltMinPage {
			continue
		}
		w.size = size
		if tx := native.Uint64(b[metaTransaction:]); root == 0 || tx > newest {
			newest = tx
			root = native.Uint64(b[metaRoot:])
			w.pages = native.Uint64(b[metaPages:])
		}
	}
	return root, nil
}

func (w *walk) pageError(id uint64, what string) error {
	return fmt.Errorf("%w: page %d of %d %s", ErrDamaged, id, w.pages, what)
}

// checkPage checks one page and notes those below it.
func (w *walk) checkPage(p branch) error {
	id := p.id
	switch {
	case id < 2 || id >= w.pages: // 0 and 1 are the meta pages
		return w.pageError(id, "is none")
	case w.seen[id]:
		return w.pageError(id, "is in two places")
	}
	w.seen[id] = true
	if int64(len(w.buf)) < w.size {
		w.buf = make([]byte, w.size)
	}
	b := w.buf[:w.size]
	if err := w.readPage(id, b); err != nil {
		return err
	}
	if native.Uint64(b) != id {
		return w.pageError(id, "says it is another")
	}
	_, count := parseHeader(b)
	overflow := uint64(native.Uint32(b[12:]))
	if overflow >= w.pages-id {
		return w.pageError(id, "goes on past the end")
	}
	for o := range overflow {
		if w.seen[id+1+o] {
			return w.pageError(id+1+o, "is in two places")
		}
		w.seen[id+1+o] = true
	}
	total := int64(overflow+1) * w.size
	if overflow > 0 {
		// The file may be cut within the page. bbolt would fault on its memory map.
		if err := w.readAt(id, make([]byte, 1), total-1); err != nil {
			return err
		}
	}
	table := int64(boltHeader + count*boltElement)
	if table > total {
		return w.pageError(id, "has too many elements")
	}
	if table > w.size {
		b = make([]byte, table)
		if err := w.readPage(id, b); err != nil {
			return err
		}
	}
	return w.checkElements(&page{branch: p, start: b, size: total})
}

// page is a page whose elements are being checked.
type page struct {
	branch          // its id, or that of the page around it, and the keys that may be in it
	start    []byte // its first bytes, which include the header and the table of elements
	size     int64  // of the whole page
	isInline bool   // it is within the value of a bucket, and start is all of it
}

// parseHeader returns the flags and the number of elements from the header of a page.
func parseHeader(b []byte) (flags uint16, count int) {
	return native.Uint16(b[8:]), int(native.Uint16(b[10:]))
}

// element is a row of a page's table. Its offsets count from the beginning of the page.
type element struct {
	keyStart, keySize int64
	child             uint64 // in a branch: the page below
	valueSize         int64  // in a leaf: the value follows the key
	isBucket          bool   // in a leaf: the value is a bucket
}

// parseElement returns the element with index i of a leaf or a branch.
func (p *page) parseElement(i int, isLeaf bool) element {
	at := int64(boltHeader + i*boltElement)
	b := p.start[at : at+boltElement]
	if isLeaf {
		return element{
			isBucket:  native.Uint32(b)&boltBucketLeaf != 0,
			keyStart:  at + int64(native.Uint32(b[4:])),
			keySize:   int64(native.Uint32(b[8:])),
			valueSize: int64(native.Uint32(b[12:])),
		}
	}
	return element{
		keyStart: at + int64(native.Uint32(b)),
		keySize:  int64(native.Uint32(b[4:])),
		child:    native.Uint64(b[8:]),
	}
}

// checkElements checks that the elements of a page lie within it and that their keys ascend. It
// notes the pages below it.
func (w *walk) checkElements(p *page) error {
	flags, count := parseHeader(p.start)
	isLeaf := flags == boltLeaf
	isBranch := flags == boltBranch && count > 0 && !p.isInline
	if !isLeaf && !isBranch {
		return w.pageError(p.id, "is neither branch nor leaf")
	}
	var previous []byte
	for i := range count {
		e := p.parseElement(i, isLeaf)
		key, err := w.readKey(p, e)
		if err != nil {
			return err
		}
		isUnsorted := i > 0 && bytes.Compare(previous, key) >= 0
		isTooLow := i == 0 && p.min != nil && bytes.Compare(p.min, key) > 0
		isTooHigh := p.over != nil && bytes.Compare(key, p.over) >= 0
		if isUnsorted || isTooLow || isTooHigh {
			return w.pageError(p.id, "has keys out of order")
		}
		previous = key

		if isLeaf {
			if err := w.checkValue(p, e); err != nil {
				return err
			}
			continue
		}
		if i > 0 { // the keys of the previous child end where those of this one begin
			w.todo[len(w.todo)-1].over = key
		}
		w.todo = append(w.todo, branch{id: e.child, min: key, over: p.over})
	}
	return nil
}

// readKey returns a copy of an element's key.
func (w *walk) readKey(p *page, e element) ([]byte, error) {
	if e.keySize > bbolt.MaxKeySize || e.keyStart+e.keySize > p.size {
		return nil, w.pageError(p.id, "has a key outside")
	}
	return w.copyRange(p, e.keyStart, e.keySize)
}

// checkValue checks the value of a leaf's element.
func (w *walk) checkValue(p *page, e element) error {
	valueStart := e.keyStart + e.keySize
	if valueStart+e.valueSize > p.size {
		return w.pageError(p.id, "has a value outside")
	}
	if !e.isBucket {
		return nil
	}
	if p.isInline || e.valueSize < boltBucket || e.valueSize > w.size {
		return w.pageError(p.id, "has a bucket that is none")
	}
	value, err := w.copyRange(p, valueStart, e.valueSize)
	if err != nil {
		return err
	}
	return w.checkBucket(p.id, value)
}

// copyRange returns a copy of some bytes of a page. It reads the file if they are not in p.start.
func (w *walk) copyRange(p *page, from, size int64) ([]byte, error) {
	if from+size <= int64(len(p.start)) {
		return bytes.Clone(p.start[from : from+size]), nil
	}
	if p.isInline {
		return nil, w.pageError(p.id, "has a bucket that is none")
	}
	b := make([]byte, size)
	if err := w.readAt(p.id, b, from); err != nil {
		return nil, err
	}
	return b, nil
}

// checkBucket follows a bucket to its root, or checks its inline page.
func (w *walk) checkBucket(id uint64, v []byte) error {
	if root := native.Uint64(v); root != 0 {
		w.todo = append(w.todo, branch{id: root})
		return nil
	}
	inline := v[boltBucket:]
	if len(inline) < boltHeader {
		return w.pageError(id, "has a bucket that is none")
	}
	_, count := parseHeader(inline)
	if boltHeader+count*boltElement > len(inline) {
		return w.pageError(id, "has too many elements in a bucket")
	}
	return w.checkElements(&page{branch: branch{id: id}, start: inline, size: int64(len(inline)), isInline: true})
}

func (w *walk) readPage(id uint64, b []byte) error { return w.readAt(id, b, 0) }

func (w *walk) readAt(id uint64, b []byte, from int64) error {
	_, err := w.f.ReadAt(b, int64(id)*w.size+from)
	if err == io.EOF {
		return w.pageError(id, "is past the end of the file")
	}
	if err != nil {
		return fmt.Errorf("access log file: %w", err)
	}
	return nil
}
