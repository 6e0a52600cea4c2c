package rowseal

import (
	"encoding/json"
	"errors"
	"fmt"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
)

// RootOpener is the part of *keyring.Ring that opens the cluster's records.
type RootOpener interface {
	OpenRoot(kind keyring.Kind, object, sealed []byte) ([]byte, error)
}

// RootSealer is the part of *keyring.Ring that seals the cluster's records.
type RootSealer interface {
	SealRoot(kind keyring.Kind, object, plaintext []byte) ([]byte, error)
}

// SealRecord seals the JSON of a record of the cluster under the root key, bound to its name.
// An empty record stays empty.
func SealRecord(ring RootSealer, name string, plain []byte) ([]byte, error) {
	if len(plain) == 0 {
		return nil, nil
	}
	return ring.SealRoot(keyring.KindRecord, []byte(name), plain)
}

// OpenRecord opens and decodes a record of the cluster. An empty record is the zero T. The error is
// mailstore.ErrDamagedRecord if no node could read it.
func OpenRecord[T any](ring RootOpener, name string, sealed []byte) (value T, err error) {
	if len(sealed) == 0 {
		return value, nil
	}
	plain, err := ring.OpenRoot(keyring.KindRecord, []byte(name), sealed)
	if errors.Is(err, keyring.ErrDamaged) {
		return value, fmt.Errorf("%w: open %s: %w", mailstore.ErrDamagedRecord, name, err)
	}
	if err != nil {
		return value, fmt.Errorf("open the record %s: %w", name, err)
	}
	defer clear(plain)
	if err := json.Unmarshal(plain, &value); err != nil {
		return value, fmt.Errorf("%w: decode %s: %w", mailstore.ErrDamagedRecord, name, err)
	}
	return value, nil
}

// SealAccountRecord seals the JSON of a record under its account's keys, bound to its name.
// An empty record stays empty.
func SealAccountRecord(k Keys, name string, plain []byte) []byte {
	if len(plain) == 0 {
		return nil
	}
	return k.Seal(nil, keyring.KindRecord, []byte(name), plain)
}

// OpenAccountRecord opens and decodes a record of an account. An empty record is the zero T.
func OpenAccountRecord[T any](k Keys, name string, sealed []byte) (value T, err error) {
	if len(sealed) == 0 {
		return value, nil
	}
	err = k.openJSON("the record "+name, keyring.KindRecord, []byte(name), sealed, &value)
	return value, err
}
