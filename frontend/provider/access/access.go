// Package access holds the rules for getting into an account: passwords, app passwords,
// one-time links, recovery codes and addresses, and the sessions and second factor of the user's page. The
// command line, the API and the page all call it.
//
// Links, codes and sessions name the credential of the password that they were made for. A new
// password has a new credential, so it ends all of them in the same log entry.
//
// The methods read linearizably. Errors that a user can cause are sentences for that user.
package access

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// callTimeout bounds a call of the operator.
const callTimeout = 30 * time.Second

// Service applies the rules to a cluster. It is safe for concurrent use.
type Service struct {
	Lookup  *lookup.Reader
	Commit  *commit.Writer
	Domains *domain.Service
	Log     *slog.Logger

	Settings  *provision.Settings
	Directory *provision.Directory
	Notifier  *provision.Notifier
	Addresses *provision.Addresses
	Accounts  *provision.Accounts
	SignUps   *provision.SignUps

	// Auth checks passwords.
	Auth sasl.Authenticator

	heldChecked sync.Map // by account, when ReleaseNotice last looked for a notice
}

// New returns a Service for the cluster that the rules apply to.
func New(rules *provision.Rules, auth sasl.Authenticator) *Service {
	return &Service{
		Lookup:    rules.Lookup,
		Commit:    rules.Commit,
		Domains:   rules.Domains,
		Log:       rules.Log,
		Settings:  rules.Settings,
		Directory: rules.Directory,
		Notifier:  rules.Notifier,
		Addresses: rules.Addresses,
		Accounts:  rules.Accounts,
		SignUps:   rules.SignUps,
		Auth:      auth,
	}
}

// Now returns the cluster's time.
func (s *Service) Now() time.Time { return s.Lookup.ClusterTime() }

// recordName names the account's record of this package. Frozen, as is its JSON.
const recordName = "access"

type record struct {
	// Password is the credential that Link, Code, Sessions and Recovery belong to.
	Password []byte    `json:"password,omitempty"`
	Link     string    `json:"link,omitempty"`
	Expires  time.Time `json:"expires,omitzero"` // of the link
	Theft    uint32    `json:"theft,omitempty"`  // FindTheft when the link was made
	Code     []byte    `json:"code,omitempty"`   // SHA-256 of the recovery code's secret
	Sessions []Session `json:"sessions,omitempty"`
	TOTP     factor    `json:"totp,omitzero"`
	Issuer   issuer    `json:"issuer,omitzero"` // of the link
	Recovery recovery  `json:"recovery,omitzero"`
}

// issuer is the API token that has made a link. It is zero for the operator.
type issuer struct {
	Token string `json:"token"` // see token.Token.ID
	// Invites means that the token's only right to the link is that it has added the account.
	Invites bool `json:"invites,omitempty"`
}

// bindRecord drops the links, code, sessions and recovery address of another password.
func (r *record) bindRecord(password [16]byte) {
	if string(r.Password) != string(password[:]) {
		*r = record{Password: password[:], TOTP: r.TOTP, Recovery: r.Recovery}
		r.Recovery.replaceAddress("")
	}
}

// User is an account with its credentials at one moment.
type User struct {
	// Account has the key of its lock if the user is logged in.
	Account *lookup.Account
	Login   *lookup.Login
	record  record
	key     *keyring.LockKey
	session []byte // the hash of the session's secret
}

// HasTOTP reports whether the page asks for a code.
func (u *User) HasTOTP() bool { return u.record.TOTP.Secret != "" }

// HasRecoveryCode reports whether the user can recover the account without the operator.
func (u *User) HasRecoveryCode() bool { return u.record.Code != nil }

// readUser reads an account from this node's state, whatever its status.
func (s *Service) readUser(ctx context.Context, id mailstore.AccountID) (*User, error) {
	a, err := s.Lookup.Open(ctx, id)
	if err != nil {
		return nil, err
	}
	return s.loadUser(a)
}

func (s *Service) loadUser(a *lookup.Account) (u *User, err error) {
	u = &User{Account: a}
	u.Login, err = s.Lookup.Credentials(u.Account)
	if err != nil {
		return nil, err
	}
	if len(u.Login.Credentials) == 0 {
		return nil, mailstore.ErrNoAccount
	}
	u.record, _, err = lookup.ReadAccountRecord[record](u.Account, recordName)
	if err != nil {
		return nil, err
	}
	u.record.bindRecord(u.Login.Credentials[0])
	return u, nil
}

// findUser is readUser for the operator, who names the account by an address.
func (s *Service) findUser(ctx context.Context, address string) (*User, error) {
	i, err := s.Directory.Find(ctx, address)
	if err != nil {
		return nil, err
	}
	return s.readUser(ctx, i.ID)
}

// checkStatus returns the error that an IMAP login with the right password would get.
func (s *Service) checkStatus(ctx context.Context, u *User) error {
	i, err := s.Lookup.AccountByID(u.Account.ID())
	if err != nil {
		return err
	}
	if len(i.Addresses) == 0 {
		return mailstore.ErrNoAccount
	}
	l, err := s.Lookup.Login(ctx, i.Addresses[0])
	if err != nil {
		return err
	}
	if l.Account != i.ID {
		return mailstore.ErrNoAccount
	}
	return nil
}

// changeRecord edits the record of a user whose password is still the one that u has.
func (s *Service) changeRecord(ctx context.Context, u *User, edit func(*record) error) error {
	return commit.ChangeAccountRecord(ctx, s.Commit, u.Account.ID(), recordName, func(r *record) error {
		now, err := s.Lookup.Credentials(u.Account)
		if err != nil {
			return err
		}
		if !now.HasCredential(u.Login.Credentials[0]) {
			return mailstore.ErrConflict
		}
		r.bindRecord(u.Login.Credentials[0])
		return edit(r)
	})
}

// newToken returns a token for a link or cookie: the account's id and 130 random bits.
func newToken(id mailstore.AccountID) string {
	return fmt.Sprintf("%016x%s", uint64(id), strings.ToLower(rand.Text()))
}

// openToken reads the account that a token names, or returns invalid. The caller checks the secret.
func (s *Service) openToken(ctx context.Context, token string, invalid error) (*User, error) {
	const idDigits = 16
	id, err := strconv.ParseUint(token[:min(idDigits, len(token))], 16, 64)
	if err != nil {
		return nil, invalid
	}
	if err := s.Lookup.SyncDirectory(ctx); err != nil {
		return nil, err
	}
	u, err := s.readUser(ctx, mailstore.AccountID(id))
	if errors.Is(err, mailstore.ErrNoAccount) {
		return nil, invalid
	}
	return u, err
}

func hashSecret(secret []byte) []byte {
	h := sha256.Sum256(secret)
	return h[:]
}

// isSame compares two secrets in constant time. An empty one matches nothing.
func isSame(a, b []byte) bool { return len(a) > 0 && subtle.ConstantTimeCompare(a, b) == 1 }
