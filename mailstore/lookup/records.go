package lookup

import (
	"crypto/sha256"
	"errors"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/rowseal"
	"altmail.se/altmail/mailstore/state/directory"
)

// ReadSealedRecord returns the stored bytes of a record of the cluster, or of the CA or its
// succession, as this node knows them. It returns nil if there are none.
func (r *Reader) ReadSealedRecord(name string) ([]byte, error) {
	snap := r.cfg.Directory.Read()
	row, _, err := snap.ClusterRecord(name)
	return row.Value, errors.Join(err, snap.Close())
}

// RecallSealedRecord is ReadSealedRecord for a small record that every connection needs. It reads the
// directory only after that has changed. The caller must not modify the result.
func (r *Reader) RecallSealedRecord(name string) ([]byte, error) {
	sum := sha256.Sum256([]byte(name))
	key := mailstore.Hash(sum[:])
	at := r.currentState()
	if sealed, ok := r.sealed.get(key, at); ok {
		return sealed, nil
	}
	sealed, err := r.ReadSealedRecord(name)
	if err != nil {
		return nil, err
	}
	r.sealed.put(key, at, sealed)
	return sealed, nil
}

// ReadRecord returns the cluster's record of the given name as this node knows it, or the zero T
// if there is none. A record is JSON in the directory, sealed under the root key.
// commit.ChangeRecord writes it.
func ReadRecord[T any](r *Reader, name string) (value T, err error) {
	sealed, err := r.ReadSealedRecord(name)
	if err != nil {
		return value, err
	}
	return OpenRecord[T](r, name, sealed)
}

// OpenRecord decodes a result of ReadSealedRecord. It is for callers that decode a record only when its
// bytes have changed.
func OpenRecord[T any](r *Reader, name string, sealed []byte) (T, error) {
	return rowseal.OpenRecord[T](r.cfg.Ring, name, sealed)
}

// ScanRecords calls fn for each of the cluster's records whose name begins with prefix.
func ScanRecords[T any](r *Reader, prefix string, fn func(T)) error {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	return snap.ClusterRecords(prefix, func(row *directory.RecordRow) error {
		if len(row.Value) == 0 {
			return nil
		}
		value, err := OpenRecord[T](r, row.Name, row.Value)
		if err != nil {
			return err
		}
		fn(value)
		return nil
	})
}

// ReadRecordVersions returns the versions of some of the cluster's records, as this node knows them.
// Each change raises one, even if a later change takes it back.
func (r *Reader) ReadRecordVersions(names ...string) ([]uint64, error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	versions := make([]uint64, len(names))
	for i, name := range names {
		row, _, err := snap.ClusterRecord(name)
		if err != nil {
			return nil, err
		}
		versions[i] = row.Version
	}
	return versions, nil
}

// ReadAccountRecord returns an account's record of the given name as this node knows it,
// or the zero T, and its version. A record is JSON in the directory, sealed under the
// account's keys and erased with them. commit.ChangeAccountRecord writes it.
func ReadAccountRecord[T any](a *Account, name string) (value T, version uint64, err error) {
	snap := a.reader.cfg.Directory.Read()
	defer a.reader.close(snap)
	row, err := snap.Record(a.id, name)
	if err != nil {
		return value, 0, err
	}
	value, err = rowseal.OpenAccountRecord[T](a.keys, name, row.Value)
	return value, row.Version, err
}

// PeekAccountRecord is ReadAccountRecord for background work. It bypasses the cache of open accounts, and
// opens no keys if the record is empty. An account whose erasure has begun has no records.
func PeekAccountRecord[T any](r *Reader, id mailstore.AccountID, name string) (value T, err error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	record, err := snap.Record(id, name)
	if err != nil || len(record.Value) == 0 {
		return value, err
	}
	row, _, err := snap.Account(id)
	if err != nil || Status(row.Status) >= Closing {
		return value, err
	}
	keys, err := r.peekKeys(&row)
	if err != nil {
		return value, err
	}
	return rowseal.OpenAccountRecord[T](keys, name, record.Value)
}
