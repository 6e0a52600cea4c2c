package access

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base32"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/pquerna/otp"
	"github.com/pquerna/otp/hotp"

	"altmail.se/altmail/frontend/message/brand"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// stepSeconds and secretSize are the values that all authenticator apps take (RFC 6238).
	stepSeconds = 30
	secretSize  = 20
	// An account takes maxTries wrong codes in triesTime, from all addresses together. Only
	// somebody who has the password can use them up. The address of the last right code has as
	// many of its own, so that such a thief cannot keep out the user.
	maxTries  = 10
	triesTime = time.Hour
)

// factor is the TOTP state of an account.
type factor struct {
	Secret string    `json:"secret"`          // base32
	Step   int64     `json:"step"`            // of the last code that was taken
	Tries  int       `json:"tries,omitempty"` // wrong codes after Since
	Since  time.Time `json:"since,omitzero"`
	// Usual is the IP address of the last right code. Its wrong codes count in UsualTries.
	Usual      string `json:"usual,omitempty"`
	UsualTries int    `json:"usual_tries,omitempty"`
}

// acceptCode takes the code of this time step or a neighbor, each once (RFC 6238 section 5.2). The
// cluster's time skips at most a day after all nodes were off (H21). It may be behind, so the wall
// clock counts too.
func (f *factor) acceptCode(code string, clusterTime time.Time) bool {
	for _, now := range []time.Time{clusterTime, time.Now()} {
		step := now.Unix() / stepSeconds
		for n := max(step-1, f.Step+1); n <= step+1; n++ {
			if hotp.Validate(strings.ReplaceAll(code, " ", ""), uint64(n), f.Secret) {
				*f = factor{Secret: f.Secret, Step: n}
				return true
			}
		}
	}
	return false
}

// checkCode commits the attempt before it answers, so parallel guesses all count.
func (s *Service) checkCode(ctx context.Context, u *User, code, remote string) error {
	if code == "" {
		return sasl.ErrCredentials
	}
	var right, wasLast bool
	err := s.changeRecord(ctx, u, func(r *record) error {
		f := &r.TOTP
		now := s.Now()
		if now.Sub(f.Since) >= triesTime {
			f.Tries = 0
			f.UsualTries = 0
			f.Since = now.UTC()
		}
		tries := &f.Tries
		if remote == f.Usual {
			tries = &f.UsualTries
		}
		if *tries >= maxTries {
			return mailstore.NewError(mailstore.ErrLimit, "there were too many wrong codes; try again in an hour")
		}
		*tries++
		wasLast = *tries == maxTries
		right = f.Secret != "" && f.acceptCode(code, now)
		if right {
			f.Usual = remote
		}
		return nil
	})
	if err != nil {
		return err
	}
	if right {
		return nil
	}
	if wasLast {
		s.reportWrongCodes(ctx, u, remote)
	}
	return sasl.ErrCredentials
}

// reportWrongCodes warns a user that somebody else may have the password.
func (s *Service) reportWrongCodes(ctx context.Context, u *User, remote string) {
	id := u.Account.ID()
	s.Log.Warn(
		"an account has reached its limit of wrong TOTP codes; somebody may have its password",
		"account", id, "limit", maxTries)
	text := fmt.Sprintf("Somebody gave %d wrong codes on your account page, last from %s,\n"+
		"together with your password or a link that was sent to your recovery address.\n\n"+
		"If that was not you, change your password now, because it also opens your mail. For up to an hour, the page\n"+
		"takes codes only from the address that you last logged in from. Your recovery code works from anywhere.\n",
		maxTries, remote)
	// The sender of the codes must not be able to prevent the mail by hanging up.
	if err := s.Notifier.NotifyUser(context.WithoutCancel(ctx), id, "Wrong codes for your account", text); err != nil {
		s.Log.Warn("could not mail a user about wrong TOTP codes", "account", id, "err", err)
	}
}

var base32Bare = base32.StdEncoding.WithPadding(base32.NoPadding)

// ProposeTOTP returns a key for the user's authenticator app. It has the given secret if that is
// valid, or else a new one. Nothing is stored before EnableTOTP.
func (s *Service) ProposeTOTP(u *User, secret string) (*otp.Key, error) {
	raw, err := base32Bare.DecodeString(secret)
	if err != nil || len(raw) != secretSize {
		raw = make([]byte, secretSize)
		rand.Read(raw) // It never fails.
	}
	addr := u.Login.Address
	name := s.Settings.DescribeBrand().ChooseName(cmp.Or(address.FindDomain(addr), brand.DefaultName))
	// The issuer is only a label in the app. In the path, it ends at the first colon.
	name = strings.ReplaceAll(name, ":", " ")
	// The URL is built here, because totp.Generate of otp v1.5.0 does not escape & and + in the issuer.
	query := url.Values{
		"secret":    {base32Bare.EncodeToString(raw)},
		"issuer":    {name},
		"algorithm": {"SHA1"},
		"digits":    {"6"},
		"period":    {"30"},
	}
	link := url.URL{
		Scheme:   "otpauth",
		Host:     "totp",
		Path:     "/" + name + ":" + addr,
		RawQuery: strings.ReplaceAll(query.Encode(), "+", "%20"), // Apps would show the plus signs.
	}
	return otp.NewKeyFromURL(link.String())
}

// EnableTOTP makes the page ask for a code, if the code shows that the user's app has the
// secret. It ends the user's other sessions.
func (s *Service) EnableTOTP(ctx context.Context, u *User, secret, code string) error {
	f := factor{Secret: secret}
	raw, err := base32Bare.DecodeString(secret)
	if err != nil || len(raw) != secretSize || !f.acceptCode(code, s.Now()) {
		return mailstore.NewError(mailstore.ErrNotPermitted,
			"the code is wrong; check the key and the clock of your device")
	}
	if i := slices.IndexFunc(u.record.Sessions, u.IsCurrent); i >= 0 {
		f.Usual = u.record.Sessions[i].Remote
	}
	return s.changeRecord(ctx, u, func(r *record) error {
		if r.TOTP.Secret != "" && r.TOTP.Secret != secret {
			return mailstore.NewError(mailstore.ErrExists, "two-step login is already on")
		}
		r.TOTP = f
		r.Sessions = u.keepCurrent(r.Sessions)
		return nil
	})
}

// HasTOTP reports whether the page asks an account's user for a code, as this node knows it.
func HasTOTP(a *lookup.Account) (bool, error) {
	r, _, err := lookup.ReadAccountRecord[record](a, recordName)
	return r.TOTP.Secret != "", err
}

// DisableTOTP makes the page ask for the password alone.
func (s *Service) DisableTOTP(ctx context.Context, u *User) error {
	return s.changeRecord(ctx, u, func(r *record) error {
		r.TOTP = factor{}
		return nil
	})
}

const totpResetText = `Your provider has turned off two-step login for your account. Your password, your app
passwords and your recovery code are unchanged.

If you asked for this, turn it on again on your account page, with your new device.
Otherwise change your password now, and write to your provider.
`

// ResetTOTP turns off two-step login for a user who has lost the device, and changes nothing else.
// It reports whether two-step login was on.
func (s *Service) ResetTOTP(ctx context.Context, address string) (wasOn bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	u, err := s.findUser(ctx, address)
	if err != nil {
		return false, err
	}
	if !u.HasTOTP() {
		return false, nil
	}
	// The mail comes first, so that no failure leaves the reset unannounced.
	err = s.Notifier.NotifyUser(ctx, u.Account.ID(), "Your mail account: two-step login was turned off", totpResetText)
	if err != nil {
		return false, fmt.Errorf("mail the user about the reset: %w", err)
	}
	return true, s.DisableTOTP(ctx, u)
}
