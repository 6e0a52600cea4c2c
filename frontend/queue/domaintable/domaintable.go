// Package domaintable stores data about other mail domains in the directory.
//
// A table has a fixed number of sealed settings, and a keyed hash assigns each domain to
// one of them. The names of the settings therefore reveal no domain, nobody outside can
// aim at one shard, and a table never exceeds Count times MaxBytes.
package domaintable

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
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
	h, err := t.store.Ring.DirectoryHash(keyring.KindRemote, []byte(domain))
	return int(h[0]) % Count, err
}

func (t *Table[T]) settingName(i int) string {
	return fmt.Sprintf("%s%s/%02x", lookup.SettingsRemote, t.name, i)
}

// Read returns a shard as this node knows it. The caller must not modify the value.
func (t *Table[T]) Read(i int) (value T, err error) {
	sealed, err := t.store.Lookup.Setting(t.settingName(i))
	if err != nil {
		return value, err
	}
	if last := t.last[i].Load(); last != nil && bytes.Equal(last.sealed, sealed) {
		return last.value, nil
	}
	if value, _, err = t.openBucket(i, sealed); err == nil {
		t.last[i].Store(&decoded[T]{sealed, value})
	}
	return value, err
}

func (t *Table[T]) openBucket(i int, sealed []byte) (value T, plain []byte, err error) {
	if len(sealed) == 0 {
		plain, err = json.Marshal(value)
	} else if plain, err = t.store.Ring.OpenRoot(keyring.KindRemote, []byte(t.settingName(i)), sealed); err == nil {
		err = json.Unmarshal(plain, &value)
	}
	if err != nil {
		err = fmt.Errorf("setting %s: %w", t.settingName(i), err)
	}
	return value, plain, err
}

var errUnchanged = errors.New("the shard is unchanged")

// Change applies edit to the current value of a shard, and again after a conflict. While
// the result exceeds MaxBytes it calls evict, which must remove something. If the value
// stays the same, Change writes nothing.
func (t *Table[T]) Change(ctx context.Context, i int, edit, evict func(*T)) error {
	err := t.store.Commit.ChangeSetting(ctx, t.settingName(i), func(sealed []byte) ([]byte, error) {
		value, old, err := t.openBucket(i, sealed)
		if err != nil {
			return nil, err
		}
		for edit(&value); ; evict(&value) {
			switch plain, err := json.Marshal(value); {
			case err != nil:
				return nil, err
			case bytes.Equal(plain, old):
				return nil, errUnchanged
			case len(plain) <= MaxBytes:
				return t.store.Ring.SealRoot(keyring.KindRemote, []byte(t.settingName(i)), plain)
			}
		}
	})
	if errors.Is(err, errUnchanged) {
		return nil
	}
	return err
}
