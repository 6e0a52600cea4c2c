// Package domaintable stores data about other mail domains in the directory.
//
// A table has a fixed number of records, and a keyed hash assigns each domain to
// one of them. The names of the records therefore reveal no domain, nobody outside can
// aim at one shard, and a table never exceeds Count times MaxBytes.
package domaintable

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"sync/atomic"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// Count is the number of shards in a table. Frozen.
	Count = 128
	// MaxBytes limits the JSON encoding of one shard.
	MaxBytes = 48 << 10
)

// Store is a node's access to the directory.
type Store struct {
	Lookup *lookup.Reader
	Commit *commit.Writer
	Ring   *keyring.Ring
}

// Table is a set of shards that each hold one T as JSON. It is safe for concurrent use.
type Table[T any] struct {
	store Store
	name  string
	last  [Count]atomic.Pointer[decoded[T]]
}

type decoded[T any] struct {
	sealed []byte
	value  T
}

// New returns the table with the given name.
func New[T any](store Store, name string) *Table[T] { return &Table[T]{store: store, name: name} }

// Of returns the shard of a domain.
func (t *Table[T]) Of(domain string) (int, error) {
	h, err := t.store.Ring.DirectoryHash(keyring.KindRecord, []byte(domain))
	if err != nil {
		return 0, fmt.Errorf("hash the domain: %w", err)
	}
	return int(h[0]) % Count, nil
}

func (t *Table[T]) nameRecord(i int) string {
	return fmt.Sprintf("remote/%s/%02x", t.name, i)
}

// Read returns a shard as this node knows it. The caller must not modify the value.
func (t *Table[T]) Read(i int) (value T, err error) {
	name := t.nameRecord(i)
	sealed, err := t.store.Lookup.ReadSealedRecord(name)
	if err != nil {
		return value, err
	}
	if last := t.last[i].Load(); last != nil && bytes.Equal(last.sealed, sealed) {
		return last.value, nil
	}
	value, err = lookup.OpenRecord[T](t.store.Lookup, name, sealed)
	if err != nil {
		return value, err
	}
	t.last[i].Store(&decoded[T]{sealed, value})
	return value, nil
}

// Change applies edit to the current value of a shard, and again after a conflict. While
// the result exceeds MaxBytes it calls evict, which must remove something. If the value
// stays the same, Change writes nothing.
func (t *Table[T]) Change(ctx context.Context, i int, edit, evict func(*T)) error {
	return commit.ChangeRecord(ctx, t.store.Commit, t.nameRecord(i), func(value *T) error {
		edit(value)
		for {
			plain, err := json.Marshal(value)
			if err != nil {
				return fmt.Errorf("encode the shard: %w", err)
			}
			if len(plain) <= MaxBytes {
				return nil
			}
			evict(value)
		}
	})
}
