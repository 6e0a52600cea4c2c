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
	boltMetaSize   = 64 // magic 4, version 4, page size 4, flags 4, root 8, sequence 8, free list 8, pages 8, transaction 8, sum 8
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
		h.Write(b[:56])
		size := int64(native.Uint32(b[8:]))
		isKnownFormat := native.Uint32(b) == boltMagic && native.Uint32(b[4:]) == boltVersion
		isIntact := native.Uint64(b[56:]) == h.Sum64()
		if !isKnownFormat || !isIntact || size < 1024 {
			continue
		}
		w.size = size
		if tx := native.Uint64(b[48:]); root == 0 || tx > newest {
			newest = tx
			root = native.Uint64(b[16:])
			w.pages = native.Uint64(b[40:])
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
	case id < 2 || id >= w.pages:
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
	count := int64(native.Uint16(b[10:]))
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
	table := boltHeader + count*boltElement
	if table > total {
		return w.pageError(id, "has too many elements")
	}
	if table > w.size {
		b = make([]byte, table)
		if err := w.readPage(id, b); err != nil {
			return err
		}
	}
	return w.checkElements(p, b, int(count), native.Uint16(b[8:]), total, true)
}

// checkElements checks the elements of a page of total bytes that begins with b. own is
// false for an inline page.
func (w *walk) checkElements(p branch, b []byte, count int, flags uint16, total int64, own bool) error {
	leaf := flags == boltLeaf
	if !leaf && (flags != boltBranch || count == 0 || !own) {
		return w.pageError(p.id, "is neither branch nor leaf")
	}
	var last []byte
	first := len(w.todo)
	for i := range count {
		at := int64(boltHeader + i*boltElement)
		e := b[at : at+boltElement]
		from := at + int64(native.Uint32(e))
		size := int64(native.Uint32(e[4:]))
		if leaf {
			from = at + int64(native.Uint32(e[4:]))
			size = int64(native.Uint32(e[8:]))
		}
		if size > bbolt.MaxKeySize || from+size > total {
			return w.pageError(p.id, "has a key outside")
		}
		key, err := w.copyRange(p.id, b, from, size, own)
		if err != nil {
			return err
		}
		isUnsorted := i > 0 && bytes.Compare(last, key) >= 0
		isTooLow := i == 0 && p.min != nil && bytes.Compare(p.min, key) > 0
		isTooHigh := p.over != nil && bytes.Compare(key, p.over) >= 0
		if isUnsorted || isTooLow || isTooHigh {
			return w.pageError(p.id, "has keys out of order")
		}
		last = key
		if !leaf {
			if n := len(w.todo); n > first {
				w.todo[n-1].over = key
			}
			w.todo = append(w.todo, branch{native.Uint64(e[8:]), key, p.over})
			continue
		}
		value := from + size
		length := int64(native.Uint32(e[12:]))
		if value+length > total {
			return w.pageError(p.id, "has a value outside")
		}
		if native.Uint32(e)&boltBucketLeaf == 0 {
			continue
		}
		if !own || length < boltBucket || length > w.size {
			return w.pageError(p.id, "has a bucket that is none")
		}
		v, err := w.copyRange(p.id, b, value, length, own)
		if err != nil {
			return err
		}
		if err := w.checkBucket(p.id, v); err != nil {
			return err
		}
	}
	return nil
}

// copyRange returns a copy of some bytes of a page, of which b is the beginning.
func (w *walk) copyRange(id uint64, b []byte, from, size int64, own bool) ([]byte, error) {
	if from+size <= int64(len(b)) {
		return bytes.Clone(b[from : from+size]), nil
	}
	if !own {
		return nil, w.pageError(id, "has a bucket that is none")
	}
	p := make([]byte, size)
	return p, w.readAt(id, p, from)
}

// checkBucket follows a bucket to its root, or checks its inline page.
func (w *walk) checkBucket(id uint64, v []byte) error {
	if root := native.Uint64(v); root != 0 {
		w.todo = append(w.todo, branch{id: root})
		return nil
	}
	p := v[boltBucket:]
	if len(p) < boltHeader {
		return w.pageError(id, "has a bucket that is none")
	}
	count := int(native.Uint16(p[10:]))
	if boltHeader+count*boltElement > len(p) {
		return w.pageError(id, "has too many elements in a bucket")
	}
	return w.checkElements(branch{id: id}, p, count, native.Uint16(p[8:]), int64(len(p)), false)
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
