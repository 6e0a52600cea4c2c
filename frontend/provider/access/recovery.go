package access

// This file holds the recovery address, to which a user can have a link for a new password sent. Like
// the recovery code, it belongs to one password, so whatever revokes that also removes it.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
)

// maxMailedLinks bounds the links of one purpose that an account has mailed within resetTime.
const maxMailedLinks = 5

// Purpose says what a mailed link does. It is stored, and is a part of the link's path. Frozen.
type Purpose string

// The purposes of mailed links.
const (
	ToConfirm Purpose = "confirm" // makes its recipient the recovery address
	ToReset   Purpose = "reset"   // sets a new password
)

// ErrNoMailedLink means that a mailed link was never valid, or no longer is.
var ErrNoMailedLink = mailstore.NewError(ErrNoLink, "this link was used, replaced or has expired; you can ask for a new one")

var errTooManyLinks = mailstore.NewError(mailstore.ErrLimit,
	"%d such mails have been sent within a day; try again tomorrow", maxMailedLinks)

// recovery is the part of a record that concerns the recovery address.
type recovery struct {
	Address     string       `json:"address,omitempty"`
	Unconfirmed string       `json:"unconfirmed,omitempty"`
	Links       []mailedLink `json:"links,omitempty"`
}

// mailedLink is a link that was sent. A void one has no hash, and counts until it expires or is dropped.
type mailedLink struct {
	Purpose Purpose   `json:"purpose"`
	Hash    []byte    `json:"hash,omitempty"` // SHA-256 of the token
	Expires time.Time `json:"expires"`
	Theft   uint32    `json:"theft,omitempty"` // FindTheft when it was made
}

func (r *recovery) voidConfirmations() {
	for i := range r.Links {
		if r.Links[i].Purpose == ToConfirm {
			r.Links[i].Hash = nil
		}
	}
}

// replaceAddress sets or removes the address, and voids all links. Those of ToReset no longer count, or
// the user could be left without any. Only an address that has agreed gets them.
func (r *recovery) replaceAddress(address string) {
	r.Address = address
	r.Unconfirmed = ""
	r.voidConfirmations()
	r.Links = slices.DeleteFunc(r.Links, func(l mailedLink) bool { return l.Purpose == ToReset })
}

// addLink adds a link within the limit, and drops those that have expired.
func (r *recovery) addLink(link mailedLink, now time.Time) error {
	r.Links = slices.DeleteFunc(r.Links, func(l mailedLink) bool { return !now.Before(l.Expires) })
	count := 0
	for _, l := range r.Links {
		if l.Purpose == link.Purpose {
			count++
		}
	}
	if count >= maxMailedLinks {
		return errTooManyLinks
	}
	r.Links = append(r.Links, link)
	return nil
}

// RecoveryAddress returns the confirmed recovery address, or "".
func (u *User) RecoveryAddress() string { return u.record.Recovery.Address }

// UnconfirmedAddress returns the address that was last asked to become the recovery address, or "".
func (u *User) UnconfirmedAddress() string { return u.record.Recovery.Unconfirmed }

// checkRecoveryAddress returns mailstore.ErrBadName unless an address is at another provider.
func (s *Service) checkRecoveryAddress(ctx context.Context, addr string) error {
	hosts, err := s.Domains.ListProviderHosts()
	if err != nil {
		return err
	}
	return s.Lookup.CheckOutsideAddress(ctx, addr, hosts)
}

// HasUselessRecoveryAddress reports whether the domain of the user's recovery address has come here
// since it was confirmed. Such an address gets no links.
func (s *Service) HasUselessRecoveryAddress(ctx context.Context, u *User) (bool, error) {
	if u.RecoveryAddress() == "" {
		return false, nil
	}
	err := s.checkRecoveryAddress(ctx, u.RecoveryAddress())
	if errors.Is(err, mailstore.ErrBadName) {
		return true, nil
	}
	return false, err
}

// mailLink stores a new link together with the changes of edit, and calls send with its URL.
func (s *Service) mailLink(
	ctx context.Context, u *User, purpose Purpose, edit func(*recovery) error, send func(url string) error,
) error {
	page, err := s.Settings.FindPage()
	if err != nil {
		return err
	}
	theft, err := s.Domains.FindTheft()
	if err != nil {
		return err
	}
	token := newToken(u.Account.ID())
	link := mailedLink{purpose, hashSecret([]byte(token)), s.Now().Add(resetTime).UTC().Truncate(time.Second), theft}
	err = s.changeRecord(ctx, u, func(r *record) error {
		if err := edit(&r.Recovery); err != nil {
			return err
		}
		return r.Recovery.addLink(link, s.Now())
	})
	if err != nil {
		return err
	}
	return send(page + string(purpose) + "/" + token)
}

const confirmText = `The user of %s wants this address to receive links for a new password.

If that is you, open this link within a day, and enter the password of that account:
%s

Otherwise there is nothing to do.
`

// ProposeRecoveryAddress mails a link that makes an address the user's recovery address. Any former
// one stays until then. The caller has confirmed the password, or is the operator.
func (s *Service) ProposeRecoveryAddress(ctx context.Context, u *User, text string) error {
	if err := s.checkMayPropose(u); err != nil {
		return err
	}
	addr, err := address.ParseTyped(text)
	if err != nil {
		return err
	}
	// An address here may deliver into this very account, or get another holder.
	if err := s.checkRecoveryAddress(ctx, addr); err != nil {
		return err
	}
	propose := func(r *recovery) error {
		if r.Unconfirmed != addr {
			r.voidConfirmations()
		}
		r.Unconfirmed = addr
		return nil
	}
	return s.mailLink(ctx, u, ToConfirm, propose, func(url string) error {
		text := fmt.Sprintf(confirmText, u.Login.Address, url)
		return s.Notifier.MailOutside(ctx, u.Account, addr, "Confirm your recovery address", text)
	})
}

func (s *Service) checkMayPropose(u *User) error {
	if u.Login.Lock != nil {
		return mailstore.NewError(mailstore.ErrNotPermitted,
			"the mail is locked, so only the password or the recovery code can open it")
	}
	sending, err := u.Account.Sending(s.Now())
	if err != nil {
		return err
	}
	if sending.Frozen != mailstore.NotHeld {
		return mailstore.NewError(mailstore.ErrNotPermitted, "the account's outgoing mail is held, so no link can be sent")
	}
	return u.Account.CheckWritable()
}

// OpenMailedLink returns the user of the token at the end of a mailed link, or ErrNoMailedLink. It
// changes nothing, because mail scanners open links.
func (s *Service) OpenMailedLink(ctx context.Context, purpose Purpose, token string) (*User, error) {
	u, err := s.openToken(ctx, token, ErrNoMailedLink)
	if err != nil {
		return nil, err
	}
	theft, err := s.Domains.FindTheft()
	if err != nil {
		return nil, err
	}
	isValid := slices.ContainsFunc(u.record.Recovery.Links, func(l mailedLink) bool {
		return isSame(l.Hash, hashSecret([]byte(token))) && l.Purpose == purpose && l.Theft == theft && s.Now().Before(l.Expires)
	})
	if !isValid || u.Login.Lock != nil || errors.Is(s.checkStatus(ctx, u), mailstore.ErrNoAccount) {
		return nil, ErrNoMailedLink
	}
	return u, nil
}

// ConfirmRecoveryAddress uses a link of ToConfirm. It needs the password too, or the holder of a
// mistyped address could take the account. The caller throttles the attempts.
func (s *Service) ConfirmRecoveryAddress(ctx context.Context, u *User, password string) error {
	if err := s.ConfirmPassword(ctx, u, password); err != nil {
		return err
	}
	address := u.UnconfirmedAddress()
	err := s.changeRecord(ctx, u, func(r *record) error {
		if r.Recovery.Unconfirmed != address {
			return ErrNoMailedLink
		}
		r.Recovery.replaceAddress(address)
		return nil
	})
	s.Commit.ReportGrants(ctx, u.Account.ID(), err, commit.Grant{Kind: commit.GrantRecovery, To: address})
	return err
}

// RemoveRecoveryAddress removes the confirmed and the unconfirmed address, and voids their links.
func (s *Service) RemoveRecoveryAddress(ctx context.Context, u *User) error {
	return s.changeRecord(ctx, u, func(r *record) error {
		r.Recovery.replaceAddress("")
		return nil
	})
}

const resetText = `Somebody has asked for a new password for %s.

If that was you, open this link within a day. It works once:
%s

Otherwise there is nothing to do. Your password still works.
`

// MailResetLink sends a link of ToReset if text is the recovery address of the account with a login
// name. Otherwise it does nothing, and also returns nil. Earlier links stay valid, so whoever uses
// up the limit has sent the user a link. The caller throttles the attempts.
func (s *Service) MailResetLink(ctx context.Context, name, text string) error {
	addr, _, err := address.Parse(text) // it names a stored address
	if err != nil {
		return mailstore.NewNameError(text, err)
	}
	// This also refuses an address whose domain has come here since, perhaps with another owner.
	if err := s.checkRecoveryAddress(ctx, addr); err != nil {
		return err
	}
	l, status := s.Lookup.Login(ctx, name)
	if errors.Is(status, mailstore.ErrNoAccount) {
		return nil
	}
	if l == nil {
		return status
	}
	u, err := s.readUser(ctx, l.Account)
	if err != nil {
		return err
	}
	to := u.RecoveryAddress()
	if !isSame([]byte(strings.ToLower(to)), []byte(strings.ToLower(addr))) {
		return nil
	}
	// A client that hangs up must not use up the limit without sending a mail.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTimeout)
	defer cancel()
	checkAddress := func(r *recovery) error {
		if r.Address != to {
			return mailstore.ErrConflict
		}
		return nil
	}
	err = s.mailLink(ctx, u, ToReset, checkAddress, func(url string) error {
		return s.Notifier.MailSecretOutside(ctx, to, "Choose a new password", fmt.Sprintf(resetText, u.Login.Address, url))
	})
	if err == nil || errors.Is(err, errTooManyLinks) {
		return nil
	}
	// The cause is for the operator, so the error has no kind that the page would show.
	return fmt.Errorf("mail a password link for account %s: %v", l.Account, err)
}

// UseResetLink sets the password of a user whose link of ToReset was opened, and removes the app
// passwords. Two-step login stays on, and needs its code; a wrong one is sasl.ErrCredentials. If the
// account cannot log in, the result has only its User. The caller throttles the attempts.
func (s *Service) UseResetLink(ctx context.Context, u *User, code, password, remote string) (Renewal, error) {
	// A weak password must not use up the code.
	if err := passwd.CheckStrength([]byte(password), u.Login.Address); err != nil {
		return Renewal{}, err
	}
	if u.HasTOTP() {
		if err := s.checkCode(ctx, u, code, remote); err != nil {
			return Renewal{}, err
		}
	}
	if err := s.checkStatus(ctx, u); err != nil {
		return Renewal{User: sasl.Identity{Account: u.Account.ID(), Address: u.Login.Address}}, err
	}
	return s.replacePassword(ctx, u, password, remote, Kept{RecoveryAddress: true, totp: true})
}
