package lookup

import (
	"errors"
	"strings"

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
