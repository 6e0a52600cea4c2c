package machine

import (
	"bytes"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
)

// Tx is the only way to change rows. It collects an Apply's rows in an indexed batch, so later
// entries see earlier writes, and it updates the digest. A caller that overwrites or removes a row
// must pass the old row's hash. A mistake shows when the digest is recomputed from the stored
// rows (R6).
type Tx struct {
	Keys
	hasher
	batch  rowBatch
	before uint64 // the applied index before the batch
	recent *recent
	seen   *seen
	sum    Sum
	Key    []byte // scratch for keys
	Value  []byte // scratch for values
	// Sync makes the batch durable before it counts as applied.
	Sync bool

	tracked [256]bool    // see Machine.Track
	changed []changedRow // by the batch, in those tables
}

// Absent is the hash of a row that does not exist.
var Absent Sum

// Get calls fn with the value of key, which it must not keep, and reports
// whether there is one.
func (t *Tx) Get(key []byte, fn func(v []byte) error) (bool, error) {
	if t.seen.isSurelyAbsent(key) {
		return false, nil
	}
	return t.recent.get(t.batch, t.before+1, key, fn)
}

// Put writes a row. old is the hash of the row that it replaces, or Absent. Put returns the hash
// of the new row.
func (t *Tx) Put(key []byte, old Sum, value []byte) (Sum, error) {
	s := t.Hash(key, value)
	t.sum.remove(old)
	t.sum.add(s)
	t.seen.add(key)
	t.noteChange(key)
	t.recent.put(t.before, key, value)
	if err := t.batch.Set(key, value, nil); err != nil {
		return s, fmt.Errorf("write state: %w", err)
	}
	return s, nil
}

// Delete removes the row whose hash is old.
func (t *Tx) Delete(key []byte, old Sum) error {
	t.sum.remove(old)
	t.noteChange(key)
	t.recent.delete(key)
	if err := t.batch.Delete(key, nil); err != nil {
		return fmt.Errorf("delete row: %w", err)
	}
	return nil
}

// CountRows returns how many rows this Apply has written or deleted so far.
func (t *Tx) CountRows() int { return int(t.batch.Count()) }

// Iter opens an iterator over what this Apply sees at this moment. Rows may be
// changed while it is open; it does not show that.
func (t *Tx) Iter(lower, upper []byte) (Iterator, error) {
	return openIterator(t.batch, lower, upper)
}

// CloseIter closes an iterator. It returns err if that is not nil, and otherwise any error of
// the iteration.
func CloseIter(it Iterator, err error) error {
	iterErr := it.Error()
	closeErr := it.Close()
	switch {
	case err != nil:
		return err
	case iterErr != nil:
		return fmt.Errorf("scan state: %w", iterErr)
	case closeErr != nil:
		return fmt.Errorf("scan state: %w", closeErr)
	}
	return nil
}

// ScanIter calls fn for each row of an iterator until fn returns false or fails, and then closes
// the iterator. Key and value are valid during the call.
func ScanIter(it Iterator, fn func(k, v []byte) (bool, error)) error {
	for ok := it.First(); ok; ok = it.Next() {
		v, err := it.ValueAndErr()
		if err != nil {
			return CloseIter(it, err)
		}
		more, err := fn(it.Key(), v)
		if err != nil || !more {
			return CloseIter(it, err)
		}
	}
	return CloseIter(it, nil)
}

// ReadLast calls fn for the last row of an iterator, if there is one, and then closes the
// iterator. Key and value are valid during the call.
func ReadLast(it Iterator, fn func(k, v []byte) error) error {
	if !it.Last() {
		return CloseIter(it, nil)
	}
	v, err := it.ValueAndErr()
	if err != nil {
		return CloseIter(it, err)
	}
	return CloseIter(it, fn(it.Key(), v))
}

// Scan calls fn for each row whose key begins with prefix until fn answers
// false or fails. Key and value are valid during the call.
func (t *Tx) Scan(prefix []byte, fn func(k, v []byte) (bool, error)) error {
	it, err := t.Iter(prefix, Upper(prefix))
	if err != nil {
		return err
	}
	return ScanIter(it, fn)
}

// Fetch is Get for a row that the caller may change. It also returns the row's hash, which Put and
// Delete need, or Absent if there is no row. fn may be nil.
func (t *Tx) Fetch(key []byte, fn func(v []byte) error) (at Sum, found bool, err error) {
	found, err = t.Get(key, func(v []byte) error {
		at = t.Hash(key, v)
		if fn == nil {
			return nil
		}
		return fn(v)
	})
	return at, found, err
}

// FetchSorted is Fetch for ascending, distinct keys, and is several times faster if their rows lie
// close together. It calls fn with the position of each key and the hash and value of its row, or
// with Absent and nil. fn may change that row, and must not keep the value.
func (t *Tx) FetchSorted(keys [][]byte, fn func(i int, at Sum, v []byte) error) error {
	if len(keys) < minSorted {
		return t.fetchEach(keys, fn)
	}
	it, err := t.Iter(keys[0], append(bytes.Clone(keys[len(keys)-1]), 0))
	if err != nil {
		return err
	}
	var limit []byte
	for i, key := range keys {
		// Without the limit, a seek would pass over all deleted rows up to the next live one.
		limit = append(append(limit[:0], key...), 0)
		at, v := Absent, []byte(nil)
		if it.SeekGEWithLimit(key, limit) == pebble.IterValid && bytes.Equal(it.Key(), key) {
			v, err = it.ValueAndErr()
			at = t.Hash(key, v)
		}
		// The next seek would clear the iterator's error.
		if err != nil || it.Error() != nil {
			return CloseIter(it, err)
		}
		if err := fn(i, at, v); err != nil {
			return CloseIter(it, err)
		}
	}
	return CloseIter(it, nil)
}

// minSorted is the number of keys from which an iterator is cheaper than single reads.
const minSorted = 4

// fetchEach is FetchSorted without an iterator.
func (t *Tx) fetchEach(keys [][]byte, fn func(i int, at Sum, v []byte) error) error {
	for i, key := range keys {
		found, err := t.Get(key, func(v []byte) error { return fn(i, t.Hash(key, v), v) })
		if err != nil {
			return err
		}
		if found {
			continue
		}
		if err := fn(i, Absent, nil); err != nil {
			return err
		}
	}
	return nil
}

// maxSteps is how many rows to step over before seeking. A step costs about a tenth of
// a seek.
const maxSteps = 8

// AdvanceTo moves an iterator that stands on a row to the first row at or above key. It tries a few
// steps before it seeks.
func AdvanceTo(it Iterator, key []byte) {
	for steps := 0; bytes.Compare(it.Key(), key) < 0; steps++ {
		if steps == maxSteps {
			it.SeekGE(key)
			return
		}
		if !it.Next() {
			return
		}
	}
}
