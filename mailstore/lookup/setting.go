package lookup

import (
	"encoding/json"
	"errors"
	"fmt"

	"altmail.se/altmail/crypto/keyring"
)

// SettingsRemote begins the names of the settings that describe other mail domains.
// Each is sealed under the root key as keyring.KindRemote, bound to its name. Frozen.
const SettingsRemote = "remote/"

// Setting returns the sealed value of a setting of the cluster as this node
// knows it; nil: there is none.
func (r *Reader) Setting(name string) ([]byte, error) {
	snap := r.cfg.Directory.Read()
	row, _, err := snap.Setting(name)
	return row.Value, errors.Join(err, snap.Close())
}

// SettingsRecord begins the names of the settings that hold the cluster's records: JSON
// sealed under the root key as keyring.KindRecord, bound to the whole name. Frozen.
const SettingsRecord = "record/"

// ReadRecord returns the cluster's record of the given name as this node knows it, or the
// zero T if there is none. commit.ChangeRecord writes it.
func ReadRecord[T any](r *Reader, name string) (value T, err error) {
	sealed, err := r.Setting(SettingsRecord + name)
	if err != nil {
		return value, err
	}
	return OpenRecord[T](r, name, sealed)
}

// OpenRecord decodes the sealed value of a record. No bytes give the zero T.
func OpenRecord[T any](r *Reader, name string, sealed []byte) (value T, err error) {
	if len(sealed) == 0 {
		return value, nil
	}
	plain, err := r.cfg.Ring.OpenRoot(keyring.KindRecord, []byte(SettingsRecord+name), sealed)
	if err == nil {
		err = json.Unmarshal(plain, &value)
	}
	if err != nil {
		return value, fmt.Errorf("record %s: %w", name, err)
	}
	return value, nil
}
