package lookup

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/rowseal"
	"altmail.se/altmail/mailstore/state/directory"
)

// The scopes of a password that logs in nowhere. Frozen.
const (
	ScopeNone    = "none"    // it was revoked
	ScopeInvited = "invited" // the account has never had one
)

// AppPassword is a further credential of an account, for some protocols only. Its row has the
// name as its label, and the JSON as its verifier. Frozen.
type AppPassword struct {
	ID      [16]byte  `json:"-"`
	Created time.Time `json:"-"`
	Name    string    `json:"-"`
	Scopes  []string  `json:"scopes"`
	// Public is that of the keyring.AppKey, and Lock the account's lock key sealed to it.
	Public []byte `json:"public"`
	Lock   []byte `json:"lock,omitempty"`
}

func (a *Account) openAppPassword(c *directory.CredentialRow) (AppPassword, error) {
	name, err := a.keys.OpenVerifier(c.ID[:], c.Label)
	if err != nil {
		return AppPassword{}, err
	}
	text, err := a.keys.OpenVerifier(c.ID[:], c.Verifier)
	if err != nil {
		return AppPassword{}, err
	}
	p := AppPassword{ID: c.ID, Created: time.UnixMilli(int64(c.Created)), Name: name}
	if err := json.Unmarshal([]byte(text), &p); err != nil {
		return AppPassword{}, rowseal.Damaged("an app password", err)
	}
	return p, nil
}

// FindAppPassword returns the app password that was typed, if it has the scope, or nil. For a
// locked account it also returns the key of the lock.
func (l *Login) FindAppPassword(typed, scope string) (*AppPassword, *keyring.LockKey, error) {
	secret, ok := passwd.ParseAppPassword(typed)
	if !ok {
		return nil, nil, nil
	}
	key, err := keyring.DeriveAppKey(secret)
	if err != nil {
		return nil, nil, err
	}
	public := key.Public()
	i := slices.IndexFunc(l.Apps, func(p AppPassword) bool {
		return bytes.Equal(p.Public, public) && slices.Contains(p.Scopes, scope)
	})
	if i < 0 {
		return nil, nil, nil
	}
	if l.Lock == nil {
		return &l.Apps[i], nil, nil
	}
	lock, err := key.OpenLockKey(uint64(l.Account), l.Apps[i].Lock)
	return &l.Apps[i], lock, err
}

// WithAppPassword returns the account for a session that has logged in with an app password.
func (a *Account) WithAppPassword() *Account {
	limited := *a
	limited.byApp = true
	return &limited
}

// CheckMayGrant returns mailstore.ErrAppPassword unless the acting user may give others access to
// mail, or a copy of it. Such a right would outlive an app password, and a weak credential leaves
// no right behind (H31).
func (a *Account) CheckMayGrant() error {
	if a.byApp {
		return mailstore.ErrAppPassword
	}
	return nil
}

// HasCredential reports whether an account still has a password or app password, as this node
// knows it. It opens no keys.
func (r *Reader) HasCredential(account mailstore.AccountID, id [16]byte) (bool, error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	rows, err := snap.Credentials(account)
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(rows, func(row directory.CredentialRow) bool { return row.ID == id }), nil
}

// RequiresAppPassword reports whether mail clients may log in to an account only with app passwords,
// as this node knows it. It is false for an account that is being erased, which has no logins.
func (r *Reader) RequiresAppPassword(id mailstore.AccountID) (bool, error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	row, found, err := snap.Account(id)
	if err != nil {
		return false, err
	}
	if !found || Status(row.Status) >= Closing {
		return false, nil
	}
	a, err := r.openAccount(snap, &row)
	if err != nil {
		return false, err
	}
	preferences, err := a.ReadPreferences()
	return preferences.AppPasswordsOnly, err
}

// FindAppName returns the index in Apps of a name in any case, or -1.
func (l *Login) FindAppName(name string) int {
	return slices.IndexFunc(l.Apps, func(p AppPassword) bool { return strings.EqualFold(p.Name, name) })
}

// HasCredential reports whether an id is that of the password or of an app password.
func (l *Login) HasCredential(id [16]byte) bool {
	if slices.Contains(l.Credentials, id) {
		return true
	}
	return slices.ContainsFunc(l.Apps, func(p AppPassword) bool { return p.ID == id })
}
