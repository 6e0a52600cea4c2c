package userpage

import (
	"errors"
	"testing"

	"github.com/pquerna/otp/totp"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore/lookup"
)

func (s *site) wantClients(password string, want error) {
	s.Helper()
	for _, protocol := range []string{"imap", "pop3", "submission", "managesieve"} {
		if _, err := s.tryClient(protocol, anna, password); err != want {
			s.Errorf("%s: %v, want %v", protocol, err, want)
		}
	}
}

func (s *site) countNotices() int {
	return int(testkit.Must(s.open(anna).Mailbox(lookup.Inbox)).UIDNext - 1)
}

func TestOnlyAppPasswords(t *testing.T) {
	for name, locked := range map[string]bool{"plain": false, "locked": true} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			if locked {
				_, _, err := s.access.LockAccount(t.Context(), anna, []byte(password))
				testkit.NoError(t, err)
			}
			s.deliver(anna, "", "first")
			b := s.logIn(anna)
			app := b.addApp("Phone", "imap")
			earlier := testkit.Must(s.tryClient("imap", anna, password)) // the password is now cached
			kicks := s.kicks.Load()

			b.post("totp/apps-only", "on", "on", "password", newPassword).want(403, "Your password is wrong")
			b.post("totp/apps-only", "on", "on", "password", password).want(200, "only with app passwords")
			s.wantClients(password, sasl.ErrCredentials)
			if id := testkit.Must(s.tryClient("imap", anna, app)); (id.Key != nil) != locked {
				t.Errorf("the app password gives the key %v", id.Key)
			}
			if _, _, _, err := s.access.Auth.Scram(t.Context(), anna); !errors.Is(err, sasl.ErrCredentials) {
				t.Errorf("SCRAM: %v", err)
			}
			checker := s.access.Auth.(*auth.Authenticator)
			if testkit.Must(checker.StillValid(t.Context(), earlier)) || checker.Confirm(t.Context(), earlier, s.Lookup.Now()) == nil {
				t.Error("an earlier login is still valid")
			}
			if s.kicks.Load() == kicks {
				t.Error("no connection was ended")
			}

			// A new password, by whatever way, does not lift the restriction.
			b = s.newBrowser().post(s.makeLink(anna), "secret", password, "new", newPassword, "again", newPassword)
			b.want(200, "Your mail programs need app passwords")
			s.wantClients(newPassword, sasl.ErrCredentials)

			notices := s.countNotices()
			b.post("totp/apps-only", "password", newPassword).want(200, "also log in with your password")
			s.wantClients(newPassword, nil)
			if s.countNotices() != notices+1 {
				t.Error("the user got no mail about it")
			}
		})
	}
}

func TestPasswordInWindows1252(t *testing.T) {
	s := newSite(t)
	s.logIn(anna).post("password", "password", password, "new", "en älg i trädgården", "again", "en älg i trädgården")
	s.newBrowser().post("login", "address", anna, "password", "en \xe4lg i tr\xe4dg\xe5rden").want(200, "Overview")
}

// The answer for a suspended account would confirm the password.
func TestOnlyAppPasswordsHidesSuspension(t *testing.T) {
	s := newSite(t)
	s.logIn(anna).post("totp/apps-only", "on", "on", "password", password).want(200, "only with app passwords")
	testkit.NoError(t, s.Commit.SuspendAccount(t.Context(), s.open(anna).ID()))
	s.wantClients(password, sasl.ErrCredentials)
}

func TestSupportResetsOnlyTheSecondStep(t *testing.T) {
	s := newSite(t)
	s.deliver(anna, "", "first")
	b := s.logIn(anna)
	app := b.addApp("Phone", "imap")
	b.makeCode()
	b.post("totp/apps-only", "on", "on", "password", password)
	secret := b.get("totp").readElement("key")
	b.post("totp/on", "secret", secret, "code", testkit.Must(totp.GenerateCode(secret, s.Now())), "password", password).want(200, "is on")
	s.newBrowser().post("login", "address", anna, "password", password).want(403, "is wrong")

	notices := s.countNotices()
	for _, wasOn := range []bool{true, false} {
		if got := testkit.Must(s.access.ResetTOTP(t.Context(), anna)); got != wasOn || s.countNotices() != notices+1 {
			t.Errorf("two-step login was on: %t; %d new mails", got, s.countNotices()-notices)
		}
	}
	s.logIn(anna).get("password").want(200, "You have a recovery code")
	testkit.Must(s.tryClient("imap", anna, app))
	s.wantClients(password, sasl.ErrCredentials)
}
