package lookup

import (
	"errors"
	"sync"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/directory"
)

// A directory with more than manyAccounts is scanned at most once in rescanAfter.
const (
	manyAccounts = 1000
	rescanAfter  = time.Second
)

// hashScan is the result of the last search for imported password hashes.
type hashScan struct {
	mu    sync.Mutex
	at    directoryAt
	ended time.Time
	found mailstore.AccountID // an account that has one, or 0
	// native holds the version at which each account had none. Its keys need not be
	// unwrapped again until it changes.
	native map[mailstore.AccountID]uint64
}

// HasImportedHashes reports whether an account that may log in has a password hash that cannot
// answer SCRAM, as this node knows it. It reads the directory only after that has changed.
func (r *Reader) HasImportedHashes() (bool, error) {
	s := &r.hashes
	s.mu.Lock()
	defer s.mu.Unlock()
	at := r.currentState()
	unchanged := at == s.at && at.index != 0
	tooSoon := len(s.native) > manyAccounts && time.Since(s.ended) < rescanAfter
	if unchanged || tooSoon {
		return s.found != 0, nil
	}
	if s.native == nil || at.generation != s.at.generation {
		s.native = map[mailstore.AccountID]uint64{}
	}
	found, err := r.findImportedHash()
	if err != nil {
		return false, err
	}
	s.at = at
	s.ended = time.Now()
	s.found = found
	return found != 0, nil
}

// findImportedHash returns an active account that has an imported hash, or 0. r.hashes.mu is held.
func (r *Reader) findImportedHash() (mailstore.AccountID, error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)

	// The account that was found last usually spares the scan.
	last, ok, err := snap.Account(r.hashes.found)
	if err != nil {
		return 0, err
	}
	if ok {
		imported, err := r.checkImportedHash(snap, &last)
		if err != nil {
			return 0, err
		}
		if imported {
			return last.ID, nil
		}
	}

	var found mailstore.AccountID
	err = snap.Accounts(func(row *directory.AccountRow) error {
		imported, err := r.checkImportedHash(snap, row)
		if err != nil {
			return err
		}
		if imported {
			found = row.ID
			return errEnough
		}
		return nil
	})
	if err != nil && !errors.Is(err, errEnough) {
		return 0, err
	}
	return found, nil
}

// checkImportedHash reports whether an account is active and has an imported hash. It remembers the
// accounts that have none. r.hashes.mu is held.
func (r *Reader) checkImportedHash(snap *directory.Reader, row *directory.AccountRow) (bool, error) {
	version, ok := r.hashes.native[row.ID]
	knownNative := ok && version == row.Version
	if knownNative || findStatus(row) != Active {
		return false, nil
	}
	// openAccount would push the accounts in use out of the cache.
	a, err := r.unwrapKeys(snap, row)
	if err != nil {
		return false, ignoreDamage(err)
	}
	imported, err := a.hasImportedHash(snap)
	if err != nil {
		return false, ignoreDamage(err)
	}
	if !imported {
		r.hashes.native[row.ID] = row.Version
	}
	return imported, nil
}

// ignoreDamage returns nil for the error of a damaged account, for which no mechanism works anyway.
func ignoreDamage(err error) error {
	if errors.Is(err, mailstore.ErrDamaged) {
		return nil
	}
	return err
}

// HasImportedHash reports whether the account has a password hash that cannot answer SCRAM.
func (a *Account) HasImportedHash() (bool, error) {
	snap := a.reader.cfg.Directory.Read()
	defer a.reader.close(snap)
	return a.hasImportedHash(snap)
}

func (a *Account) hasImportedHash(snap *directory.Reader) (bool, error) {
	l, err := a.readLogin(snap, 0)
	if err != nil {
		return false, err
	}
	return len(l.Checkers) > len(l.Verifiers), nil
}
