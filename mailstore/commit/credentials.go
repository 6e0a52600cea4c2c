package commit

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
)

// The methods of this file change the credentials that the caller has read as l. If the
// account has changed since, they return mailstore.ErrConflict.

// NewPassword describes a change of an account's password.
type NewPassword struct {
	Password []byte
	// Key is that of a locked account. The recovery code with the secret Code opens it from now
	// on, or the former one if Code is nil.
	Key  *keyring.LockKey
	Code []byte
	// KeepApps keeps the app passwords.
	KeepApps bool
}

// ReplacePassword gives an account a new password, and returns the id of its credential.
func (w *Writer) ReplacePassword(
	ctx context.Context, a *lookup.Account, l *lookup.Login, p NewPassword,
) (id [16]byte, err error) {
	cred, err := w.makeNewCredential(a, l, p)
	if err != nil {
		return id, err
	}
	return [16]byte(cred.Id), w.putPassword(ctx, l, cred, p.KeepApps)
}

// makeNewCredential returns the credential of a new password.
func (w *Writer) makeNewCredential(a *lookup.Account, l *lookup.Login, p NewPassword) (*commandpb.Credential, error) {
	if p.Key == nil {
		if l.Lock != nil {
			return nil, mailstore.ErrLocked
		}
		return w.makeCredential(a.Keys(), p.Password, "")
	}
	if p.Code == nil {
		return w.makeLockCredential(a, p.Key, p.Password, l.Lock.ByCode)
	}
	byCode, err := p.Key.Wrap(uint64(a.ID()), p.Code)
	if err != nil {
		return nil, fmt.Errorf("seal the lock's key with the recovery code: %w", err)
	}
	return w.makeLockCredential(a, p.Key, p.Password, byCode)
}

// putPassword replaces the account's password, and removes its app passwords unless keepApps is set.
func (w *Writer) putPassword(ctx context.Context, l *lookup.Login, cred *commandpb.Credential, keepApps bool) error {
	set := &commandpb.SetCredential{
		Account:     uint64(l.Account),
		Credential:  cred,
		Only:        true,
		Version:     &l.Version,
		KeepLabeled: keepApps && len(l.Apps) > 0,
	}
	c := &commandpb.Command{Op: &commandpb.Command_SetCredential{SetCredential: set}}
	_, err := w.proposeToDirectory(ctx, c)
	return err
}

// RevokePassword removes the app passwords and stops the password from logging in. That of a
// locked account still opens the lock, so that its user can choose a new one.
func (w *Writer) RevokePassword(ctx context.Context, a *lookup.Account, l *lookup.Login) (err error) {
	var cred *commandpb.Credential
	if l.Lock != nil {
		cred = w.sealCredential(a.Keys(), lookup.Credential(l.Checkers[0].Encode(), l.Lock))
	} else {
		cred, err = w.makeCredential(a.Keys(), []byte(rand.Text()), "")
		if err != nil {
			return err
		}
	}
	cred.Scope = lookup.ScopeNone
	return w.putPassword(ctx, l, cred, false)
}

// AddAppPassword creates an app password and returns it. A locked account needs its key, or
// the error is mailstore.ErrLocked.
func (w *Writer) AddAppPassword(
	ctx context.Context, a *lookup.Account, l *lookup.Login, k *keyring.LockKey, name string, scopes []string,
) (string, error) {
	if l.Lock != nil && k == nil {
		return "", mailstore.ErrLocked
	}
	password, secret, err := passwd.NewAppPassword()
	if err != nil {
		return "", err
	}
	key, err := keyring.DeriveAppKey(secret)
	if err != nil {
		return "", err
	}
	p := lookup.AppPassword{Created: w.cfg.Now(), Name: name, Scopes: scopes, Public: key.Public()}
	fillRandom(p.ID[:])
	err = w.putAppPassword(ctx, a, l.Version, p, k)
	w.ReportGrants(ctx, a.ID(), err, Grant{GrantApp, name, strings.Join(scopes, ", ")})
	return password, err
}

// putAppPassword stores an app password that opens the lock with the key k, if that is not nil.
// It raises the account's version by one.
func (w *Writer) putAppPassword(
	ctx context.Context, a *lookup.Account, version uint64, p lookup.AppPassword, k *keyring.LockKey,
) (err error) {
	if k != nil {
		p.Lock, err = k.WrapTo(uint64(a.ID()), p.Public)
		if err != nil {
			return err
		}
	}
	text, err := json.Marshal(p)
	if err != nil {
		return err
	}
	c := &commandpb.SetCredential{
		Account: uint64(a.ID()),
		Version: &version,
		Credential: &commandpb.Credential{
			Id:       p.ID[:],
			Label:    a.Keys().SealVerifier(p.ID, p.Name),
			Verifier: a.Keys().SealVerifier(p.ID, string(text)),
			Created:  uint64(max(p.Created.UnixMilli(), 0)),
		},
	}
	_, err = w.proposeToDirectory(ctx, &commandpb.Command{Op: &commandpb.Command_SetCredential{SetCredential: c}})
	return err
}

// RemoveAppPassword removes an app password, if it is still there.
func (w *Writer) RemoveAppPassword(ctx context.Context, a mailstore.AccountID, p *lookup.AppPassword) error {
	c := &commandpb.RemoveCredential{Account: uint64(a), Id: p.ID[:]}
	cmd := &commandpb.Command{Op: &commandpb.Command_RemoveCredential{RemoveCredential: c}}
	_, err := w.proposeToDirectory(ctx, cmd)
	if errors.Is(err, ErrNoSuch) {
		return nil
	}
	return err
}
