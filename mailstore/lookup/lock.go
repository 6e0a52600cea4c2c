package lookup

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/rowseal"
	"altmail.se/altmail/mailstore/state"
)

// Lock holds the key of a password-locked account, sealed once for the password and
// once for a recovery code.
type Lock struct {
	account mailstore.AccountID
	// ByPassword and ByCode are the key as keyring.LockKey.Wrap seals it.
	ByPassword, ByCode []byte
}

// Open returns the key of an account's lock for the ClientKey that its password
// derives (RFC 5802 section 3). With another it is keyring.ErrWrongKey.
func (l *Lock) Open(client *[32]byte) (*keyring.LockKey, error) {
	return keyring.OpenLockKey(uint64(l.account), client[:], l.ByPassword)
}

// lockLine begins the second line of a credential, behind the verifier;
// docs/formats/mailstore.md describes it. Frozen.
const lockLine = "\nlock "

// Credential returns the text that SealVerifier seals for a password that opens a
// lock, or for one that opens none (nil).
func Credential(verifier string, l *Lock) string {
	if l == nil {
		return verifier
	}
	b64 := base64.StdEncoding.EncodeToString
	return verifier + lockLine + b64(l.ByPassword) + " " + b64(l.ByCode)
}

// parseCredential reads what Credential wrote.
func parseCredential(account mailstore.AccountID, text string) (passwd.Checker, *Lock, error) {
	verifier, wraps, locked := strings.Cut(text, lockLine)
	check, err := passwd.ParseChecker(verifier)
	if err != nil || !locked {
		return check, nil, err
	}
	l := &Lock{account: account}
	byPassword, byCode, ok := strings.Cut(wraps, " ")
	if !ok {
		return nil, nil, fmt.Errorf("%w: lock", passwd.ErrFormat)
	}
	l.ByPassword, err = base64.StdEncoding.Strict().DecodeString(byPassword)
	if err != nil {
		return nil, nil, fmt.Errorf("decode the lock for the password: %w", err)
	}
	l.ByCode, err = base64.StdEncoding.Strict().DecodeString(byCode)
	if err != nil {
		return nil, nil, fmt.Errorf("decode the lock for the recovery code: %w", err)
	}
	return check, l, nil
}

// LockKey returns the key of the account's lock for a password of the account or
// its recovery code, or nil if there is no lock. A secret that is neither is
// mailstore.ErrNotPermitted. It may take a second.
func (l *Login) LockKey(secret []byte) (*keyring.LockKey, error) {
	if l.Lock == nil {
		return nil, nil
	}
	for _, v := range l.Verifiers {
		if client, ok := v.ClientKey(secret); ok {
			defer clear(client[:])
			return l.Lock.Open(&client)
		}
	}
	if code, ok := passwd.ParseCode(string(secret)); ok {
		k, err := keyring.OpenLockKey(uint64(l.Account), code, l.Lock.ByCode)
		if !errors.Is(err, keyring.ErrWrongKey) {
			return k, err
		}
	}
	return nil, fmt.Errorf("%w: neither the password nor the recovery code", mailstore.ErrNotPermitted)
}

// With returns the account with its lock key, which makes locked mail readable.
func (a *Account) With(k *keyring.LockKey) (*Account, error) {
	keys, err := a.keys.Account.With(k)
	if err != nil {
		return nil, rowseal.Damaged("an account's keys", err)
	}
	return &Account{opened: a.opened, actor: a.actor, keys: rowseal.Keys{Account: keys}, byApp: a.byApp}, nil
}

// Locked reports whether the account's mail is sealed to a lock: without its user's
// key, reading it is mailstore.ErrLocked.
func (a *Account) Locked() bool { return a.keys.Locked() }

// WrappedKeys returns the account's keys as the directory had them when it was
// opened.
func (a *Account) WrappedKeys() []byte { return a.wrapped }

// SealedContent is the key and the summary of a message as the state holds them.
type SealedContent struct {
	ID           mailstore.ContentID
	Key, Summary []byte
}

// Stale returns messages that are not sealed the way new mail is, in the order of
// their ids, starting behind after. It stops at limit messages, or once a command
// that reseals them (old key, new key, summary) would have about size bytes.
func (v *View) Stale(after mailstore.ContentID, limit, size int) (out []SealedContent, err error) {
	if _, err := v.readAccountRow(); err != nil {
		return nil, err
	}
	k := v.a.keys
	err = v.r.ContentsAfter(v.a.id, after, func(row *state.ContentRow) error {
		if k.Fresh(row.WrappedKey) && k.Fresh(row.Summary) {
			return nil
		}
		if len(out) == limit || size <= 0 {
			return errEnough
		}
		out = append(out, SealedContent{row.ID, bytes.Clone(row.WrappedKey), bytes.Clone(row.Summary)})
		size -= 2*len(row.WrappedKey) + len(row.Summary)
		return nil
	})
	if errors.Is(err, errEnough) {
		err = nil
	}
	return out, err
}

// LacksKeys reports whether a message, a name, a script, an annotation or an access list is sealed
// under a key that the account got after it was opened. It reads all of the account's content rows.
func (v *View) LacksKeys() (bool, error) {
	keys := v.a.keys
	for _, list := range []func() ([][]byte, error){v.listSealedNames, v.listSealedMailboxes, v.listSealedScripts} {
		sealed, err := list()
		if err != nil {
			return false, err
		}
		if slices.ContainsFunc(sealed, keys.Predates) {
			return true, nil
		}
	}
	err := v.r.ContentsAfter(v.a.id, mailstore.ContentID{}, func(row *state.ContentRow) error {
		if keys.Predates(row.WrappedKey) || keys.Predates(row.Summary) {
			return errEnough
		}
		return nil
	})
	if errors.Is(err, errEnough) {
		return true, nil
	}
	return false, err
}

// listSealedNames returns the names of the account's subscriptions and keywords.
func (v *View) listSealedNames() (sealed [][]byte, err error) {
	subscriptions, err := v.r.Subscriptions(v.a.id)
	if err != nil {
		return nil, err
	}
	for _, name := range subscriptions {
		sealed = append(sealed, name.Sealed)
	}
	keywords, err := v.r.Keywords(v.a.id)
	if err != nil {
		return nil, err
	}
	for _, keyword := range keywords {
		sealed = append(sealed, keyword.Sealed)
	}
	return sealed, nil
}

// listSealedMailboxes returns the names, annotations and access lists of the account's mailboxes.
func (v *View) listSealedMailboxes() (sealed [][]byte, err error) {
	boxes, err := v.r.Mailboxes(v.a.id)
	if err != nil {
		return nil, err
	}
	ids := []mailstore.MailboxID{0} // it has the account's own annotations
	for _, box := range boxes {
		sealed = append(sealed, box.Sealed)
		ids = append(ids, box.ID)
	}
	for _, id := range ids {
		annotations, err := v.r.Metadata(v.a.id, id)
		if err != nil {
			return nil, err
		}
		for _, row := range annotations {
			sealed = append(sealed, row.Sealed)
		}
		grants, err := v.r.ACL(v.a.id, id)
		if err != nil {
			return nil, err
		}
		for _, row := range grants {
			sealed = append(sealed, row.Sealed)
		}
	}
	return sealed, nil
}

// listSealedScripts returns the names and the current texts of the account's Sieve scripts.
func (v *View) listSealedScripts() (sealed [][]byte, err error) {
	row, err := v.r.Scripts(v.a.id)
	if err != nil {
		return nil, err
	}
	for _, script := range row.Scripts {
		text, err := v.r.ScriptText(v.a.id, script.Current().Text)
		if err != nil {
			return nil, err
		}
		sealed = append(sealed, script.Name, text)
	}
	return sealed, nil
}
