package access

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/frontend/provider/token"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// These constants say how long a link is valid. A new customer may not read the invitation at once.
const (
	invitationTime = 7 * 24 * time.Hour
	resetTime      = 24 * time.Hour
)

// ErrNoLink means that a link was never valid, or no longer is.
var ErrNoLink = errors.New("this link was used or has expired; ask your provider for a new one")

// Link lets its holder choose an account's password, once.
type Link struct {
	URL     string
	Expires time.Time
	Notes   []string // for the operator: what else the user needs
}

// Renewal is what a user gets with a new password.
type Renewal struct {
	Cookie       string // of a new session
	RecoveryCode string
	User         sasl.Identity
	// AppsOnly means that mail clients cannot use the new password.
	AppsOnly bool
	// RemovedAddress is the recovery address that has ended with the former password, or "".
	RemovedAddress string
}

// CreateLink returns a link with which the user chooses a new password. The present password
// works until then. A repeated call returns the same link, while half of its time is left.
// tokenID names the API token that asks, with which the link ends, or is "" for the operator.
func (s *Service) CreateLink(ctx context.Context, address, tokenID string) (Link, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	u, err := s.findUser(ctx, address)
	if err != nil {
		return Link{}, err
	}
	return s.issueLink(ctx, u, resetTime, issuer{Token: tokenID})
}

// CreateInvitation is CreateLink for a new account. It returns the zero Link once the user has
// chosen a password. So it does for a token that has not added the account, or whose link another
// has replaced.
func (s *Service) CreateInvitation(ctx context.Context, address, tokenID string) (Link, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	u, err := s.findUser(ctx, address)
	if err != nil {
		return Link{}, err
	}
	if !u.Login.Invited {
		return Link{}, nil
	}
	if tokenID == "" {
		return s.issueLink(ctx, u, invitationTime, issuer{})
	}
	terms, err := u.Account.ReadTerms()
	if err != nil {
		return Link{}, err
	}
	isReplaced := u.record.Link != "" && u.record.Issuer.Token != tokenID
	if terms.Inviter != tokenID || isReplaced {
		return Link{}, nil
	}
	return s.issueLink(ctx, u, invitationTime, issuer{Token: tokenID, Invites: true})
}

func (s *Service) issueLink(ctx context.Context, u *User, valid time.Duration, by issuer) (link Link, err error) {
	page, err := s.Settings.FindPage()
	if err != nil {
		return link, err
	}
	theft, err := s.Domains.FindTheft()
	if err != nil {
		return link, err
	}
	var added []commit.Grant
	err = s.changeRecord(ctx, u, func(r *record) error {
		added = nil
		if r.Link == "" || r.Issuer != by || r.Theft != theft || r.Expires.Sub(s.Now()) < valid/2 {
			added = []commit.Grant{{Kind: commit.GrantLink}}
			r.Issuer = by
			r.Link = newToken(u.Account.ID())
			r.Theft = theft
			r.Expires = s.Now().Add(valid).UTC().Truncate(time.Second)
		}
		link.URL = page + "link/" + r.Link
		link.Expires = r.Expires
		return nil
	})
	if !u.Login.Revoked { // otherwise the link is the user's only way in
		s.Commit.ReportGrants(ctx, u.Account.ID(), err, added...)
	}
	if s.checkStatus(ctx, u) != nil {
		link.Notes = append(link.Notes,
			"! the link works only once the account can log in; see altmail account show and altmail cluster status")
	}
	if u.Login.Lock != nil {
		link.Notes = append(link.Notes,
			"! the mail is locked, so the user also needs the recovery code or the former password")
	}
	return link, err
}

// OpenLink returns the user of the token at the end of a link, and changes nothing. Errors are
// ErrNoLink and those of lookup.Reader.Login.
func (s *Service) OpenLink(ctx context.Context, token string) (*User, error) {
	u, err := s.openToken(ctx, token, ErrNoLink)
	if err != nil {
		return nil, err
	}
	if !isSame([]byte(u.record.Link), []byte(token)) {
		return nil, ErrNoLink
	}
	if err := s.checkLink(ctx, u); err != nil {
		return nil, err
	}
	err = s.checkStatus(ctx, u)
	if errors.Is(err, mailstore.ErrNoAccount) {
		err = ErrNoLink
	}
	return u, err
}

// checkLink returns ErrNoLink unless the user has a valid link.
func (s *Service) checkLink(ctx context.Context, u *User) error {
	theft, err := s.Domains.FindTheft()
	if err != nil {
		return err
	}
	if u.record.Link == "" || u.record.Theft != theft || !s.Now().Before(u.record.Expires) {
		return ErrNoLink
	}
	if u.record.Issuer.Token == "" {
		return nil
	}
	return s.checkIssuer(ctx, u)
}

// checkIssuer returns ErrNoLink unless the token that has made the user's link still has the right
// to it. A token's link ends with the token (H31).
func (s *Service) checkIssuer(ctx context.Context, u *User) error {
	by := u.record.Issuer
	valid, err := token.Table{Lookup: s.Lookup}.IsValid(ctx, by.Token)
	if err != nil {
		return err
	}
	terms, err := u.Account.ReadTerms()
	if err != nil {
		return err
	}
	if !valid || (by.Invites && terms.Inviter != by.Token) {
		return ErrNoLink
	}
	err = s.Addresses.CheckCustomer(ctx, u.Login.Address)
	if errors.Is(err, mailstore.ErrNotPermitted) {
		return ErrNoLink
	}
	return err
}

// CancelLink voids the user's link, if there is one.
func (s *Service) CancelLink(ctx context.Context, u *User) error {
	return s.changeRecord(ctx, u, func(r *record) error {
		r.Link = ""
		r.Expires = time.Time{}
		r.Issuer = issuer{}
		return nil
	})
}

// UseLink sets the password of a user whom OpenLink returned, and removes the app passwords, the
// recovery address and TOTP. A locked account needs its recovery code or former password as secret;
// a wrong one is sasl.ErrCredentials.
func (s *Service) UseLink(ctx context.Context, u *User, secret, password, remote string) (r Renewal, err error) {
	u.key, err = u.Login.LockKey([]byte(secret))
	if errors.Is(err, mailstore.ErrNotPermitted) {
		return r, sasl.ErrCredentials
	}
	if err != nil {
		return r, err
	}
	return s.renewPassword(ctx, u, password, remote, Kept{})
}

// UseRecoveryCode is UseLink for a user who has the recovery code. A wrong name or code is
// sasl.ErrCredentials. If the code is right but the account cannot log in, the result has only its User.
// The caller throttles the attempts.
func (s *Service) UseRecoveryCode(ctx context.Context, name, code, password, remote string, admit Admit) (Renewal, error) {
	// Why an account cannot log in is revealed only to somebody who has its code.
	l, status := s.Lookup.Login(ctx, name)
	if errors.Is(status, mailstore.ErrNoAccount) {
		return Renewal{}, sasl.ErrCredentials
	}
	if l == nil {
		return Renewal{}, status
	}
	u, err := s.readUser(ctx, l.Account)
	if err != nil {
		return Renewal{}, err
	}
	secret, ok := passwd.ParseCode(code)
	if !ok || !isSame(u.record.Code, hashSecret(secret)) {
		return Renewal{}, sasl.ErrCredentials
	}
	if status != nil {
		return Renewal{User: sasl.Identity{Account: l.Account, Address: l.Address}}, status
	}
	if err := admit(l.Account); err != nil {
		return Renewal{}, err
	}
	return s.UseLink(ctx, u, code, password, remote)
}

// ChangePassword sets the password of a user who is logged in, and ends all other logins. The
// caller has confirmed the former password.
func (s *Service) ChangePassword(ctx context.Context, u *User, password, remote string, keep Kept) (Renewal, error) {
	keep.totp = true
	return s.renewPassword(ctx, u, password, remote, keep)
}

// RenewRecoveryCode replaces the recovery code of a user whose password the caller has confirmed.
// The code of a locked account is part of its credential, so that is replaced too.
func (s *Service) RenewRecoveryCode(ctx context.Context, u *User, password, remote string) (Renewal, error) {
	return s.replacePassword(ctx, u, password, remote, Kept{Apps: true, RecoveryAddress: true, totp: true})
}

// Kept says what outlasts a change of the password.
type Kept struct{ Apps, RecoveryAddress, totp bool }

func (s *Service) renewPassword(ctx context.Context, u *User, password, remote string, keep Kept) (Renewal, error) {
	if err := passwd.CheckStrength([]byte(password), u.Login.Address); err != nil {
		return Renewal{}, err
	}
	return s.replacePassword(ctx, u, password, remote, keep)
}

// replacePassword also makes a new recovery code, because a thief may have made the last one.
func (s *Service) replacePassword(ctx context.Context, u *User, password, remote string, keep Kept) (r Renewal, err error) {
	code, secret, err := passwd.NewCode()
	if err != nil {
		return r, err
	}
	r.AppsOnly, err = u.RequiresAppPasswords()
	if err != nil {
		return r, err
	}
	var credential [16]byte
	err = s.retryOnConflict(ctx, u, func(l *lookup.Login) (err error) {
		credential, err = s.Commit.ReplacePassword(ctx, u.Account, l, commit.NewPassword{
			Password: []byte(password),
			Key:      u.key,
			Code:     secret,
			KeepApps: keep.Apps,
		})
		return err
	})
	// An unknown outcome may be a success.
	s.Directory.Disconnect(ctx, u.Account.ID())
	if err != nil {
		return r, err
	}
	next := &User{Account: u.Account, Login: &lookup.Login{Credentials: [][16]byte{credential}}, key: u.key}
	r.User = sasl.Identity{Account: u.Account.ID(), Address: u.Login.Address}
	r.Cookie, err = s.beginSession(ctx, next, remote, func(r *record) {
		r.Code = hashSecret(secret)
		if keep.RecoveryAddress {
			r.Recovery.Address = u.RecoveryAddress()
		}
		if !keep.totp {
			r.TOTP = factor{}
		}
	})
	if err != nil {
		s.Log.Warn("could not store a recovery code", "account", u.Account.ID(), "err", err)
		return Renewal{}, mailstore.NewError(mailstore.ErrConflict,
			"the new password is set, but the rest failed; log in and make a new recovery code")
	}
	r.RecoveryCode = code
	if !keep.RecoveryAddress {
		r.RemovedAddress = u.RecoveryAddress()
	}
	return r, nil
}

// LockAccount is that of provision, but the code also works on the user's page.
func (s *Service) LockAccount(ctx context.Context, address string, password []byte) (code string, messages int, err error) {
	code, messages, err = s.Accounts.LockAccount(ctx, address, password)
	if err != nil {
		return code, messages, err
	}
	if err := s.storeLockCode(ctx, address, code); err != nil { // the user must get the code anyway
		s.Log.Warn("a recovery code works only with a link from altmail account reset", "err", err)
	}
	return code, messages, nil
}

// storeLockCode makes the code of a newly locked account its recovery code on the user's page.
func (s *Service) storeLockCode(ctx context.Context, address, code string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	secret, _ := passwd.ParseCode(code)
	u, err := s.findUser(ctx, address)
	if err != nil {
		return err
	}
	if u.Login.Lock == nil {
		return nil
	}
	// This fails if the credential has been replaced again.
	if _, err := keyring.OpenLockKey(uint64(u.Account.ID()), secret, u.Login.Lock.ByCode); err != nil {
		return err
	}
	return s.changeRecord(ctx, u, func(r *record) error {
		r.Code = hashSecret(secret)
		return nil
	})
}

// ReclaimAccount takes an account away from a thief. It revokes every credential and login, and
// turns off all that the thief may have set up to keep receiving mail. It returns a link for the
// user, and notes on what it found. After an error, repeat the call. tokenID is as for CreateLink.
func (s *Service) ReclaimAccount(ctx context.Context, address, tokenID string) (link Link, notes []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	u, err := s.revokeAccess(ctx, address)
	if err != nil {
		return link, nil, err
	}
	notes = []string{"the password, app passwords, recovery address, recovery code and all logins are revoked"}
	var failures []error
	if u.HasTOTP() { // the thief may have the only copy of its key
		if err := s.DisableTOTP(ctx, u); err != nil {
			failures = append(failures, err)
		} else {
			notes = append(notes, "two-step login is off")
		}
	}
	// Each step is worth taking even if another fails.
	steps := []func(context.Context, *lookup.Account) ([]string, error){
		s.holdQueue, s.stopForwards, s.stopScript, s.stopShares, describePreferences,
	}
	for _, step := range steps {
		found, err := step(ctx, u.Account)
		notes = append(notes, found...)
		failures = append(failures, err)
	}
	if err := errors.Join(failures...); err != nil {
		return link, nil, fmt.Errorf(
			"the thief is logged out, but may still receive mail; repeat this: %w\nDone so far: %s",
			err, strings.Join(notes, "; "))
	}
	if _, err := s.Settings.FindPage(); err != nil {
		return link, append(notes, fmt.Sprintf(
			"set a new password with altmail account passwd, since there is no link: %v", err)), nil
	}
	link, err = s.issueLink(ctx, u, resetTime, issuer{Token: tokenID})
	return link, notes, err
}

// UndoIfReclaimed must follow each change that can send a user's mail elsewhere, whatever its
// outcome. ReclaimAccount has either seen that change, or revoked the password before this call.
func (s *Service) UndoIfReclaimed(ctx context.Context, u *User) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTimeout)
	defer cancel()
	if err := s.Lookup.SyncDirectory(ctx); err != nil {
		return err
	}
	login, err := s.Lookup.Credentials(u.Account)
	if err != nil {
		return err
	}
	if !login.Revoked {
		return nil
	}
	// Each step is worth taking even if another fails.
	syncErr := u.Account.Sync(ctx)
	_, forwardErr := s.stopForwards(ctx, u.Account)
	_, scriptErr := s.stopScript(ctx, u.Account)
	_, shareErr := s.stopShares(ctx, u.Account)
	return errors.Join(syncErr, forwardErr, scriptErr, shareErr, ErrNoSession)
}

// revokeAccess revokes an account's password and ends its connections. It does not give up if the
// thief changes the password meanwhile.
func (s *Service) revokeAccess(ctx context.Context, address string) (*User, error) {
	for {
		u, err := s.findUser(ctx, address)
		if err != nil {
			return nil, err
		}
		err = s.Commit.RevokePassword(ctx, u.Account, u.Login)
		if errors.Is(err, mailstore.ErrConflict) {
			continue
		}
		s.Directory.Disconnect(ctx, u.Account.ID())
		if err != nil {
			return nil, err
		}
		if err := u.Account.Sync(ctx); err != nil {
			return nil, err
		}
		return s.readUser(ctx, u.Account.ID())
	}
}

func (s *Service) holdQueue(ctx context.Context, a *lookup.Account) (notes []string, err error) {
	n, _, err := s.Commit.ChangeQueue(ctx, commit.QueueHold, lookup.QueueFilter{Account: a.ID()})
	if n > 0 {
		notes = append(notes, fmt.Sprintf(
			"queued mail is held (entries: %d); "+
				"see altmail queue list --account %s, then use queue delete or queue release", n, a.Address()))
	}
	st, serr := a.Sending(s.Now())
	if st.Frozen != mailstore.NotHeld {
		notes = append(notes, fmt.Sprintf(
			"sending is frozen until you run altmail account sending %s --resume", a.Address()))
	}
	return notes, errors.Join(err, serr)
}

func (s *Service) stopForwards(ctx context.Context, a *lookup.Account) (notes []string, err error) {
	i, err := s.Lookup.AccountByID(a.ID())
	if err != nil {
		return nil, err
	}
	visible, err := s.Directory.HidePrivate(ctx, i)
	if err != nil {
		return nil, err
	}
	for _, address := range i.Addresses {
		name := address
		if !slices.Contains(visible.Addresses, address) {
			name = "a private alias"
		}
		targets, err := a.Forwards(address)
		if err != nil {
			return notes, err
		}
		if len(targets) > 0 {
			err = s.Commit.SetForward(audit.Step(ctx, "address forward", address+" off"), address, nil)
			if err != nil {
				return notes, err
			}
			notes = append(notes, fmt.Sprintf("%s no longer forwards to %s", name, strings.Join(targets, ", ")))
		}
	}
	return notes, nil
}

func (s *Service) stopScript(ctx context.Context, a *lookup.Account) (notes []string, err error) {
	name, _, _, err := a.ActiveScript()
	if err != nil {
		return nil, err
	}
	if name == "" {
		return nil, nil
	}
	if err := s.Commit.ActivateScript(ctx, a, ""); err != nil {
		return nil, err
	}
	return []string{fmt.Sprintf("the Sieve script %q is kept, but no longer active", name)}, nil
}

func (s *Service) stopShares(ctx context.Context, a *lookup.Account) (notes []string, err error) {
	shares, err := listShareRights(ctx, s.Lookup, a)
	if err != nil {
		return nil, err
	}
	users, err := s.Lookup.SharesOf(a.ID())
	if err != nil {
		return nil, err
	}
	for _, id := range users {
		err := s.Commit.EndSharing(ctx, a, id)
		if err != nil {
			return nil, err
		}
	}
	for _, share := range shares {
		notes = append(notes, share.Description+" has ended")
	}
	return notes, nil
}

// describePreferences returns notes on the preferences that a thief may have changed. They give no
// access, so they stay.
func describePreferences(_ context.Context, a *lookup.Account) (notes []string, err error) {
	p, err := a.ReadPreferences()
	if err != nil {
		return nil, err
	}
	if len(p.Blocked) > 0 {
		notes = append(notes, fmt.Sprintf("the user should check the blocked senders (entries: %d)", len(p.Blocked)))
	}
	if p.AppPasswordsOnly {
		notes = append(notes, "mail clients still need app passwords, so the user must make new ones")
	}
	return notes, nil
}
