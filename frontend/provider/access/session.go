package access

import (
	"context"
	"encoding/hex"
	"errors"
	"slices"
	"time"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// SessionTime is how long a login to the page lasts.
const SessionTime = 12 * time.Hour

// maxSessions bounds the sessions of an account; a further one ends the oldest.
const maxSessions = 10

// ErrNoSession means that a cookie belongs to no session, or no longer does.
var ErrNoSession = errors.New("you are not logged in")

// Session is a login to the user's page. All nodes know it.
type Session struct {
	Hash   []byte    `json:"hash"` // SHA-256 of the cookie
	Began  time.Time `json:"began"`
	Remote string    `json:"remote"`
	// Lock is the key of a locked account, sealed under the cookie, which only the browser has.
	Lock []byte `json:"lock,omitempty"`
}

// ID names the session for EndSession. It does not give access.
func (s Session) ID() string { return hex.EncodeToString(s.Hash[:8]) }

func (s *Service) dropExpired(sessions []Session) []Session {
	return slices.DeleteFunc(sessions, func(x Session) bool { return s.Now().Sub(x.Began) >= SessionTime })
}

// Admit is called once a secret has proved right, before any work for the account. Its error ends
// the attempt.
type Admit func(mailstore.AccountID) error

// LogIn checks a password, and the code if the account has TOTP, and begins a session. It
// returns the session's cookie. A wrong name, password or code is sasl.ErrCredentials. The
// caller throttles the attempts. App passwords are not valid here.
func (s *Service) LogIn(
	ctx context.Context, name, password, code, remote string, admit Admit,
) (cookie string, id sasl.Identity, err error) {
	id, err = s.Auth.Plain(ctx, name, password)
	if err != nil {
		return "", id, err
	}
	u, err := s.readUser(ctx, id.Account)
	if err != nil {
		return "", id, err
	}
	if !slices.Equal(id.Credentials, u.Login.Credentials) {
		return "", id, sasl.ErrCredentials
	}
	u.key = id.Key
	if u.HasTOTP() {
		if err := s.checkCode(ctx, u, code, remote); err != nil {
			return "", id, err
		}
	}
	if err := admit(id.Account); err != nil {
		return "", id, err
	}
	cookie, err = s.beginSession(ctx, u, remote, func(*record) {})
	return cookie, id, err
}

// beginSession stores a new session together with the changes of edit.
func (s *Service) beginSession(ctx context.Context, u *User, remote string, edit func(*record)) (cookie string, err error) {
	cookie = newToken(u.Account.ID())
	session := Session{Hash: hashSecret([]byte(cookie)), Began: s.Now().UTC().Truncate(time.Second), Remote: remote}
	if u.key != nil {
		session.Lock, err = u.key.Wrap(uint64(u.Account.ID()), []byte(cookie))
		if err != nil {
			return "", err
		}
	}
	return cookie, s.changeRecord(ctx, u, func(r *record) error {
		edit(r)
		r.Sessions = append(s.dropExpired(r.Sessions), session)
		r.Sessions = r.Sessions[max(0, len(r.Sessions)-maxSessions):]
		return nil
	})
}

// ResumeSession returns the user of a cookie. Errors are ErrNoSession and those of
// lookup.Reader.Login.
func (s *Service) ResumeSession(ctx context.Context, cookie string) (*User, error) {
	u, err := s.openToken(ctx, cookie, ErrNoSession)
	if err != nil {
		return nil, err
	}
	u.session = hashSecret([]byte(cookie))
	u.record.Sessions = s.dropExpired(u.record.Sessions)
	i := slices.IndexFunc(u.record.Sessions, u.IsCurrent)
	if i < 0 {
		return nil, ErrNoSession
	}
	err = s.checkStatus(ctx, u)
	if _, closed := errors.AsType[*mailstore.ClosedError](err); closed || errors.Is(err, mailstore.ErrNoAccount) {
		return nil, ErrNoSession
	}
	if err != nil {
		return nil, err
	}
	if lock := u.record.Sessions[i].Lock; lock != nil {
		u.key, err = keyring.OpenLockKey(uint64(u.Account.ID()), []byte(cookie), lock)
		if err != nil {
			return nil, err
		}
		u.Account, err = u.Account.With(u.key)
		if err != nil {
			return nil, err
		}
	}
	return u, nil
}

// ListSessions returns the user's logins to the page, oldest first.
func (u *User) ListSessions() []Session { return u.record.Sessions }

// IsCurrent reports whether u was resumed from a session.
func (u *User) IsCurrent(s Session) bool { return isSame(s.Hash, u.session) }

func (u *User) keepCurrent(all []Session) []Session {
	return slices.DeleteFunc(all, func(s Session) bool { return !u.IsCurrent(s) })
}

// EndSession ends the user's session with the given ID, or the current one for "".
func (s *Service) EndSession(ctx context.Context, u *User, id string) error {
	return s.changeRecord(ctx, u, func(r *record) error {
		r.Sessions = slices.DeleteFunc(r.Sessions, func(x Session) bool {
			return x.ID() == id || (id == "" && u.IsCurrent(x))
		})
		return nil
	})
}

// EndOtherSessions ends the user's other sessions, and the connections of all mail clients.
func (s *Service) EndOtherSessions(ctx context.Context, u *User) error {
	defer s.Directory.Disconnect(ctx, u.Account.ID())
	return s.changeRecord(ctx, u, func(r *record) error {
		r.Sessions = u.keepCurrent(r.Sessions)
		return nil
	})
}

// ConfirmPassword returns sasl.ErrCredentials unless password is the user's. The caller
// throttles the attempts.
func (s *Service) ConfirmPassword(ctx context.Context, u *User, password string) error {
	id, err := s.Auth.Plain(ctx, u.Login.Address, password)
	if err != nil {
		return err
	}
	if id.Account != u.Account.ID() {
		return sasl.ErrCredentials
	}
	return nil
}

// retryOnConflict runs change with the account's latest credentials until nothing else has
// changed the account in between. A new password in between is mailstore.ErrConflict.
func (s *Service) retryOnConflict(ctx context.Context, u *User, change func(*lookup.Login) error) error {
	l := u.Login
	for {
		err := change(l)
		if !errors.Is(err, mailstore.ErrConflict) || ctx.Err() != nil {
			return err
		}
		err = s.Lookup.SyncDirectory(ctx)
		if err != nil {
			return err
		}
		l, err = s.Lookup.Credentials(u.Account)
		if err != nil {
			return err
		}
		if !l.HasCredential(u.Login.Credentials[0]) {
			return mailstore.NewError(mailstore.ErrConflict, "the password was changed meanwhile")
		}
	}
}
