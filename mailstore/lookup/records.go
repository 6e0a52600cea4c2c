package lookup

import (
	"encoding/json"
	"errors"
	"strings"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/rowseal"
	"altmail.se/altmail/mailstore/state/directory"
)

// ScanRecords calls fn for each of the cluster's records whose name begins with prefix.
func ScanRecords[T any](r *Reader, prefix string, fn func(T)) error {
	snap := r.cfg.Directory.Read()
	err := snap.Settings(SettingsRecord+prefix, func(row *directory.SettingRow) error {
		value, err := OpenRecord[T](r, strings.TrimPrefix(row.Name, SettingsRecord), row.Value)
		if err == nil && len(row.Value) > 0 {
			fn(value)
		}
		return err
	})
	return errors.Join(err, snap.Close())
}

// ListDomainNames returns the names of all domains as this node knows them, sorted. Unlike
// Domains it reads no account.
func (r *Reader) ListDomainNames() ([]string, error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	return r.domainNames(snap)
}

// ReadAccountRecord returns an account's record of the given name as this node knows it,
// or the zero T, and its version. A record is JSON in the directory, sealed under the
// account's keys and erased with them. commit.ChangeAccountRecord writes it.
func ReadAccountRecord[T any](a *Account, name string) (value T, version uint64, err error) {
	snap := a.reader.cfg.Directory.Read()
	row, err := snap.Record(a.id, name)
	if err = errors.Join(err, snap.Close()); err != nil || len(row.Value) == 0 {
		return value, row.Version, err
	}
	plain, err := a.keys.Account.Open(nil, keyring.KindRecord, []byte(name), row.Value)
	if err == nil {
		err = json.Unmarshal(plain, &value)
	}
	if err != nil {
		err = rowseal.Damaged("the record "+name, err)
	}
	return value, row.Version, err
}
