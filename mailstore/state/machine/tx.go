package machine

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2"
)

// Tx is the only way to change rows. It collects an Apply's rows in an indexed batch,
// so later entries see earlier writes, and it updates the digest. A caller that
// overwrites or removes a row must pass the old row's hash; the recomputation of R6
// checks this.
type Tx struct {
	Keys
	hasher
	batch  *pebble.Batch
	before uint64 // the applied index before the batch
	recent *recent
	seen   *seen
	sum    Sum
	Key    []byte // scratch for keys
	Value  []byte // scratch for values
	// Sync makes the batch durable before it counts as applied.
	Sync bool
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

// Put writes a row over the one whose hash is old, or absent. It returns the
// hash of the new row.
func (t *Tx) Put(key []byte, old Sum, value []byte) (Sum, error) {
	s := t.Hash(key, value)
	t.sum.remove(old)
	t.sum.add(s)
	t.seen.add(key)
	t.recent.put(t.before, key, value)
	if err := t.batch.Set(key, value, nil); err != nil {
		return s, fmt.Errorf("write state: %w", err)
	}
	return s, nil
}

// Delete removes the row whose hash is old.
func (t *Tx) Delete(key []byte, old Sum) error {
	t.sum.remove(old)
	t.recent.delete(key)
	if err := t.batch.Delete(key, nil); err != nil {
		return fmt.Errorf("delete row: %w", err)
	}
	return nil
}

// Iter opens an iterator over what this Apply sees at this moment. Rows may be
// changed while it is open; it does not show that.
func (t *Tx) Iter(lower, upper []byte) (*pebble.Iterator, error) {
	it, err := t.batch.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return nil, fmt.Errorf("scan state: %w", err)
	}
	return it, nil
}

// CloseIter closes an iterator and returns any error of the iteration.
func CloseIter(it *pebble.Iterator, err error) error {
	if ierr := it.Error(); err == nil && ierr != nil {
		err = fmt.Errorf("scan state: %w", ierr)
	}
	if cerr := it.Close(); err == nil && cerr != nil {
		err = fmt.Errorf("scan state: %w", cerr)
	}
	return err
}

// Scan calls fn for each row whose key begins with prefix until fn answers
// false or fails. Key and value are valid during the call.
func (t *Tx) Scan(prefix []byte, fn func(k, v []byte) (bool, error)) error {
	it, err := t.Iter(prefix, Upper(prefix))
	if err != nil {
		return err
	}
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		var v []byte
		v, err = it.ValueAndErr()
		if err != nil {
			break
		}
		more, ferr := fn(it.Key(), v)
		err = ferr
		if !more {
			break
		}
	}
	return CloseIter(it, err)
}

// Fetch reads a row and its hash, for an update.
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
