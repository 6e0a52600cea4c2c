package access

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	maxApps    = 50
	maxAppName = 64 // characters
)

// App describes an app password.
type App struct {
	Name    string    `json:"name"`
	Scopes  []string  `json:"scopes"`
	Created time.Time `json:"created"`
	// LastUse is exact to an hour, and zero if there was none.
	LastUse time.Time `json:"last_use,omitzero"`
}

// WithUser runs f for the operator on the account of an address. The audit record names the
// app, if there is one. The password or recovery code of a locked account, if given, opens its lock.
func (s *Service) WithUser(
	ctx context.Context, address, app string, secret []byte, f func(context.Context, *User) error,
) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	u, err := s.findUser(ctx, address)
	if err != nil {
		return err
	}
	if app != "" {
		if err := audit.About(ctx, u.Account.ID(), address+" "+app); err != nil {
			return err
		}
	}
	if len(secret) > 0 {
		u.key, err = u.Login.LockKey(secret)
		if err != nil {
			return err
		}
	}
	return f(ctx, u)
}

// AddApp creates an app password and returns it; it cannot be shown again. Without scopes it has
// all. Errors are mailstore.ErrBadName, ErrExists, ErrLimit and ErrLocked.
func (s *Service) AddApp(ctx context.Context, u *User, name string, scopes []string) (password string, app App, err error) {
	name = strings.TrimSpace(name)
	n := utf8.RuneCountInString(name)
	isPrintable := utf8.ValidString(name) && !strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsPrint(r) })
	if n == 0 || n > maxAppName || !isPrintable {
		return "", app, mailstore.NewError(mailstore.ErrBadName,
			"the name of an app password has 1 to %d printable characters", maxAppName)
	}
	known := auth.ListScopes()
	scopes = slices.Compact(slices.Sorted(slices.Values(scopes)))
	if len(scopes) == 0 {
		scopes = known
	}
	for _, scope := range scopes {
		if !slices.Contains(known, scope) {
			return "", app, mailstore.NewError(mailstore.ErrBadName,
				"%.20q is not one of the scopes %s", scope, strings.Join(known, ", "))
		}
	}
	err = s.retryOnConflict(ctx, u, func(l *lookup.Login) (err error) {
		switch {
		case l.FindAppName(name) >= 0:
			return mailstore.NewError(mailstore.ErrExists,
				"there is already an app password named %q; remove it, or choose another name", name)
		case len(l.Apps) >= maxApps:
			return mailstore.NewError(mailstore.ErrLimit, "an account has at most %d app passwords", maxApps)
		}
		password, err = s.Commit.AddAppPassword(ctx, u.Account, l, u.key, name, scopes)
		return err
	})
	if errors.Is(err, mailstore.ErrLocked) {
		err = mailstore.NewError(err, "the mail is locked, so an app password needs the password or the recovery code")
	}
	return password, App{Name: name, Scopes: scopes, Created: s.Now()}, err
}

// RemoveApp removes an app password, and reports whether there was one. It ends all connections
// of the account; the other clients log in again.
func (s *Service) RemoveApp(ctx context.Context, u *User, name string) (bool, error) {
	i := u.Login.FindAppName(name)
	if i < 0 {
		return false, nil
	}
	defer s.Directory.Disconnect(ctx, u.Account.ID())
	return true, s.Commit.RemoveAppPassword(ctx, u.Account.ID(), &u.Login.Apps[i])
}

// RequireAppPasswords sets whether mail clients may log in only with app passwords. Turning that on
// ends all connections of the account; clients with app passwords log in again. Turning it off is
// mailed to the user. No change of the password alters it.
func (s *Service) RequireAppPasswords(ctx context.Context, u *User, on bool) error {
	var wasOn bool
	err := s.Commit.ChangePreferences(ctx, u.Account.ID(), func(p *lookup.Preferences) error {
		wasOn = p.AppPasswordsOnly
		p.AppPasswordsOnly = on
		return nil
	})
	// An unknown outcome may be a success.
	if on {
		s.Directory.Disconnect(ctx, u.Account.ID())
	} else if wasOn {
		s.Commit.ReportGrants(ctx, u.Account.ID(), err, commit.Grant{Kind: commit.GrantPassword})
	}
	return err
}

// RequiresAppPasswords reports whether the user's mail clients may log in only with app passwords.
func (u *User) RequiresAppPasswords() (bool, error) {
	preferences, err := u.Account.ReadPreferences()
	return preferences.AppPasswordsOnly, err
}

// ListApps returns an account's app passwords as this node knows them, by name.
func (s *Service) ListApps(a *lookup.Account) ([]App, error) {
	l, err := s.Lookup.Credentials(a)
	if err != nil {
		return nil, err
	}
	h, err := ReadHistory(a)
	apps := []App{}
	for _, p := range l.Apps {
		apps = append(apps, App{Name: p.Name, Scopes: p.Scopes, Created: p.Created.UTC(), LastUse: h.Apps[formatAppID(p.ID)]})
	}
	slices.SortFunc(apps, func(a, b App) int { return strings.Compare(a.Name, b.Name) })
	return apps, err
}
