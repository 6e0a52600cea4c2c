package lookup

import (
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/rowseal"
	"altmail.se/altmail/mailstore/state/directory"
)

// HasImportedHashes reports whether an account that may log in has a password hash that cannot
// answer SCRAM, as this node knows it. It does not wait while the account table loads many accounts,
// but repeats its former answer. After a start, that is true.
func (r *Reader) HasImportedHashes() (bool, error) {
	t := r.table
	if !t.isBehind.Load() {
		if _, err := r.advanceTable(t.findNextRound()); err != nil {
			return false, err
		}
	}
	return !t.allScram.Load(), nil
}

// HasImportedHash reports whether the account has a password hash that cannot answer SCRAM.
func (a *Account) HasImportedHash() (bool, error) {
	snap := a.reader.cfg.Directory.Read()
	defer a.reader.close(snap)
	return hasImportedHash(snap, a.keys)
}

func hasImportedHash(snap *directory.Reader, keys rowseal.Keys) (bool, error) {
	a := &Account{opened: &opened{id: mailstore.AccountID(keys.ID())}, keys: keys}
	l, err := a.readLogin(snap, 0)
	if err != nil {
		return false, err
	}
	return len(l.Checkers) > len(l.Verifiers), nil
}
