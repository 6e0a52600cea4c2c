package machine

// This file keeps Pebble's large types out of the fields and method signatures of this package.
//
// Those types reach many generic ones. Go 1.26 compiles them again in each package that uses a type
// which reaches them, even through a private field. That costs more than a second for each of the
// packages above this one. Plain functions are not affected. TestTypesHidePebble enforces the rule.

import (
	"fmt"
	"io"

	"github.com/cockroachdb/pebble/v2"
)

// Iterator visits rows in the order of their keys. Its methods are those of [pebble.Iterator].
type Iterator interface {
	First() bool
	Last() bool
	Next() bool
	SeekGE(key []byte) bool
	SeekGEWithLimit(key, limit []byte) pebble.IterValidityState
	Valid() bool
	Key() []byte
	ValueAndErr() ([]byte, error)
	Error() error
	Close() error
}

// rowReader is a [pebble.Reader]: the database, a batch or a snapshot.
type rowReader interface {
	Get(key []byte) ([]byte, io.Closer, error)
	Close() error
}

// rowBatch is an indexed [pebble.Batch].
type rowBatch interface {
	rowReader
	Set(key, value []byte, o *pebble.WriteOptions) error
	Delete(key []byte, o *pebble.WriteOptions) error
	Count() uint32
	Commit(o *pebble.WriteOptions) error
}

// tableWriter is the writer of Pebble's package sstable.
type tableWriter interface {
	Set(key, value []byte) error
	Close() error
}

// Pebble returns the underlying database. A write to it bypasses the digest, so other packages use
// it only in tests.
func Pebble(db *DB) *pebble.DB { return db.rows.(*pebble.DB) }

// openIterator opens an iterator over the keys from lower up to, but not including, upper.
func openIterator(r rowReader, lower, upper []byte) (Iterator, error) {
	it, err := r.(pebble.Reader).NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return nil, fmt.Errorf("scan state: %w", err)
	}
	return it, nil
}
