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
	if (at == s.at && at.index != 0) || (len(s.native) > manyAccounts && time.Since(s.ended) < rescanAfter) {
		return s.found != 0, nil
	}
	if s.native == nil || at.generation != s.at.generation {
		s.native = map[mailstore.AccountID]uint64{}
	}
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	var found mailstore.AccountID
	check := func(row *directory.AccountRow) error {
		if version, ok := s.native[row.ID]; (ok && version == row.Version) || findStatus(row) != Active {
			return nil
		}
		// openAccount would push the accounts in use out of the cache.
		a, err := r.unwrapKeys(snap, row)
		imported := false
		if err == nil {
			imported, err = a.hasImportedHash(snap)
		}
		switch {
		case imported:
			found = row.ID
			return errEnough
		case err == nil:
			s.native[row.ID] = row.Version
		case errors.Is(err, mailstore.ErrDamaged):
			return nil // no mechanism works for this account
		}
		return err
	}
	// The account that was found last usually spares the scan.
	row, ok, err := snap.Account(s.found)
	if ok && err == nil {
		err = check(&row)
	}
	if err == nil {
		err = snap.Accounts(check)
	}
	if err != nil && !errors.Is(err, errEnough) {
		return false, err
	}
	s.at = at
	s.ended = time.Now()
	s.found = found
	return found != 0, nil
}

// HasImportedHash reports whether the account has a password hash that cannot answer SCRAM.
func (a *Account) HasImportedHash() (bool, error) {
	snap := a.reader.cfg.Directory.Read()
	defer a.reader.close(snap)
	return a.hasImportedHash(snap)
}

func (a *Account) hasImportedHash(snap *directory.Reader) (bool, error) {
	l, err := a.readLogin(snap, 0)
	return err == nil && len(l.Checkers) > len(l.Verifiers), err
}
