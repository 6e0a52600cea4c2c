package commit

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"time"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// resealAtOnce and resealOctets bound the messages of one command.
	resealAtOnce = 200
	resealOctets = 128 << 10
	// tidyEvery is how long a locked account is left alone after Tidy.
	tidyEvery = 10 * time.Minute
)

var errRevoked = fmt.Errorf("%w: the user must first choose a new password", mailstore.ErrNotPermitted)

// LockAccount locks an account's mail with its password, so that neither the cluster's
// keys nor the operator can read it while the user is logged out. It reseals existing
// messages and returns their number. The returned recovery code also opens the mail
// and is stored nowhere. A repeated call completes an interrupted one and returns a
// new code. App passwords open the lock too. A wrong password is mailstore.ErrNotPermitted.
func (w *Writer) LockAccount(
	ctx context.Context, id mailstore.AccountID, password []byte,
) (code string, n int, err error) {
	a, l, err := w.readCredentials(ctx, id)
	if err != nil {
		return "", 0, err
	}
	if l.Revoked {
		return "", 0, errRevoked
	}
	if !l.Check(password) {
		return "", 0, fmt.Errorf("%w: wrong password", mailstore.ErrNotPermitted)
	}
	k, err := chooseLockKey(a, l, password)
	if err != nil {
		return "", 0, err
	}
	code, secret, err := passwd.NewCode()
	if err != nil {
		return "", 0, err
	}
	keys, err := lockKeys(a, k)
	if err != nil {
		return "", 0, err
	}

	// Store the key before sealing any message to it.
	next := *l
	for _, p := range l.Apps {
		if err := w.putAppPassword(ctx, a, next.Version, p, k); err != nil {
			return "", 0, err
		}
		next.Version++
	}
	change := NewPassword{Password: password, Key: k, Code: secret, KeepApps: true}
	if _, err := w.ReplacePassword(ctx, a, &next, change); err != nil {
		return "", 0, err
	}
	if err := w.replaceKeys(ctx, a, keys); err != nil {
		return "", 0, err
	}
	n, err = w.resealWith(ctx, id, k)
	return code, n, err
}

// chooseLockKey returns the key that the password opens, so that an interrupted LockAccount goes on
// with it. It makes a new key if there is none, or if that key's lock has been removed.
func chooseLockKey(a *lookup.Account, l *lookup.Login, password []byte) (*keyring.LockKey, error) {
	k, err := l.LockKey(password)
	if err != nil {
		return nil, err
	}
	if k == nil || a.Keys().Opened(k) {
		return keyring.NewLockKey()
	}
	return k, nil
}

// lockKeys returns an account's keys locked with k, or as they are if they are locked already.
func lockKeys(a *lookup.Account, k *keyring.LockKey) (*keyring.Account, error) {
	if a.Locked() {
		return a.Keys().Account, nil
	}
	keys, err := a.Keys().Account.Lock(k)
	if errors.Is(err, keyring.ErrTooLarge) {
		return nil, fmt.Errorf("%w: the account was locked and unlocked too often; move its mail to a new account and lock that",
			mailstore.ErrLimit)
	}
	return keys, err
}

// UnlockAccount removes the lock from an account's mail, given its password or
// recovery code. A wrong secret or an unlocked account is mailstore.ErrNotPermitted.
func (w *Writer) UnlockAccount(ctx context.Context, id mailstore.AccountID, secret []byte) (n int, err error) {
	a, l, err := w.readCredentials(ctx, id)
	if err != nil {
		return 0, err
	}
	if l.Revoked {
		return 0, errRevoked
	}
	k, err := l.LockKey(secret)
	if err != nil {
		return 0, err
	}
	if k == nil {
		return 0, fmt.Errorf("%w: the account is not locked", mailstore.ErrNotPermitted)
	}
	keys := a.Keys().Account
	if a.Locked() {
		keys, err = keys.Unlock(k)
		if err != nil {
			return 0, err
		}
	}
	if err := w.replaceKeys(ctx, a, keys); err != nil {
		return 0, err
	}
	n, err = w.resealWith(ctx, id, k)
	if err != nil {
		return n, err
	}
	// The account's keys now open anything that other nodes still seal to the lock.
	// Remove the other means of opening it last.
	verifier := ""
	if !l.Check(secret) {
		verifier = l.Checkers[0].Encode()
	}
	cred, err := w.makeCredential(a.Keys(), secret, verifier)
	if err != nil {
		return n, err
	}
	return n, w.putPassword(ctx, l, cred, true)
}

// ChangePassword replaces a locked account's password, given the old password or the
// recovery code, which stays valid. A wrong secret is mailstore.ErrNotPermitted. For
// an unlocked account it equals SetPassword.
func (w *Writer) ChangePassword(ctx context.Context, id mailstore.AccountID, secret, password []byte) error {
	a, l, err := w.readCredentials(ctx, id)
	if err != nil {
		return err
	}
	k, err := l.LockKey(secret)
	if err != nil {
		return err
	}
	_, err = w.ReplacePassword(ctx, a, l, NewPassword{Password: password, Key: k})
	return err
}

// readCredentials returns an account and its credentials from this node's state. A change based
// on them is refused if they were stale.
func (w *Writer) readCredentials(ctx context.Context, id mailstore.AccountID) (*lookup.Account, *lookup.Login, error) {
	a, err := w.cfg.Lookup.Open(ctx, id)
	if err != nil {
		return nil, nil, err
	}
	l, err := w.cfg.Lookup.Credentials(a)
	return a, l, err
}

// makeLockCredential returns the credential of a password that opens an account's lock.
func (w *Writer) makeLockCredential(
	a *lookup.Account, k *keyring.LockKey, password, byCode []byte,
) (*commandpb.Credential, error) {
	newVerifier := passwd.NewLockVerifier
	if w.cfg.WeakLocks {
		newVerifier = passwd.NewVerifier
	}
	v, err := newVerifier(password)
	if err != nil {
		return nil, err
	}
	client, _ := v.ClientKey(password)
	defer clear(client[:])
	byPassword, err := k.Wrap(uint64(a.ID()), client[:])
	if err != nil {
		return nil, err
	}
	lock := &lookup.Lock{ByPassword: byPassword, ByCode: byCode}
	return w.sealCredential(a.Keys(), lookup.Credential(v.Encode(), lock)), nil
}

// replaceKeys replaces the keys that an account was opened with, or returns
// mailstore.ErrConflict if they have changed. It reseals even identical keys, so that
// a concurrent lock or unlock gets the conflict.
func (w *Writer) replaceKeys(ctx context.Context, a *lookup.Account, keys *keyring.Account) error {
	wrapped, err := w.cfg.Ring.WrapAccount(keys)
	if err != nil {
		return err
	}
	c := &commandpb.Reseal{Items: []*commandpb.Reseal_Item{{
		What:   commandpb.Reseal_ACCOUNT,
		Key:    binary.BigEndian.AppendUint64(nil, uint64(a.ID())),
		Old:    a.WrappedKeys(),
		Sealed: wrapped,
	}}}
	res, err := w.proposeToDirectory(ctx, &commandpb.Command{Op: &commandpb.Command_Reseal{Reseal: c}})
	if err != nil {
		return err
	}
	if res.Version == 0 {
		return mailstore.ErrConflict
	}
	return nil
}

// resealWith is ResealMail for an account whose keys have just changed.
func (w *Writer) resealWith(ctx context.Context, id mailstore.AccountID, k *keyring.LockKey) (int, error) {
	a, err := w.cfg.Lookup.Open(ctx, id)
	if err != nil {
		return 0, err
	}
	a, err = a.With(k)
	if err != nil {
		return 0, err
	}
	return w.ResealMail(ctx, a)
}

// ResealMail reseals an account's messages that are not sealed like new mail, and
// returns their number. It returns mailstore.ErrLocked if a cannot read them. It may
// take long; each command has its own timeout.
func (w *Writer) ResealMail(ctx context.Context, a *lookup.Account) (n int, err error) {
	var after mailstore.ContentID
	for {
		job.ReportProgress(ctx)
		items, err := listStale(a, after)
		if err != nil {
			return n, err
		}
		if len(items) == 0 {
			return n, nil
		}
		c := &commandpb.ResealMail{Account: uint64(a.ID())}
		for i := range items {
			it := &items[i]
			key, summary, err := a.Keys().Reseal(it.ID, it.Key, it.Summary)
			if err != nil {
				return n, err
			}
			c.Items = append(c.Items, &commandpb.ResealMail_Item{
				Content:    it.ID[:],
				OldKey:     it.Key,
				WrappedKey: key,
				Summary:    summary,
			})
		}
		one, cancel := context.WithTimeout(ctx, w.cfg.Timeout)
		cmd := &commandpb.Command{Op: &commandpb.Command_ResealMail{ResealMail: c}}
		res, err := w.propose(one, a.Group(), NewOp(), cmd, nil)
		cancel()
		if err != nil {
			return n, err
		}
		n += int(res.Version)
		after = items[len(items)-1].ID
	}
}

// listStale returns the next messages to reseal.
func listStale(a *lookup.Account, after mailstore.ContentID) ([]lookup.SealedContent, error) {
	v := a.Read()
	defer v.Close()
	return v.Stale(after, resealAtOnce, resealOctets)
}

// Tidy reseals, in the background, the mail that a locked account received while its
// user was logged out. That mail then opens a hundred times faster. Call it at every
// login, when the key is available.
func (w *Writer) Tidy(a *lookup.Account) {
	now := w.cfg.Now()
	w.touchMu.Lock()
	defer w.touchMu.Unlock()
	last, ok := w.tidied[a.ID()]
	isRecent := ok && now.Sub(last) < tidyEvery
	if w.closed || isRecent {
		return
	}
	maps.DeleteFunc(w.tidied, func(_ mailstore.AccountID, t time.Time) bool { return now.Sub(t) >= tidyEvery })
	w.tidied[a.ID()] = now
	w.background.Go(func() {
		if _, err := w.ResealMail(w.ctx, a); err != nil && !errors.Is(err, context.Canceled) {
			w.cfg.Logger.Info("could not re-encrypt the mail of a locked account; will retry at its next login",
				"account", a.ID(), "err", err)
		}
	})
}
