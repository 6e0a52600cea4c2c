package userpage

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"html/template"
	"image/png"
	"strings"

	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore"
)

var (
	errLogin  = errors.New("the address, the password or the code is wrong")
	errCode   = errors.New("the address or the recovery code is wrong")
	errSecret = errors.New("that is neither your recovery code nor your former password")
	// errInput is the kind of the errors that this package finds in a form.
	errInput = errors.New("wrong input")
)

// maxName is the longest user name that SASL takes.
const maxName = 1024

func (q *request) readField(name string) string { return strings.TrimSpace(q.r.PostFormValue(name)) }

func (q *request) readName() string {
	name := q.readField("address")
	return strings.ToValidUTF8(name[:min(len(name), maxName)], "?")
}

func (q *request) readNewPassword() (string, error) {
	password := q.r.PostFormValue("new")
	if password != q.r.PostFormValue("again") {
		return "", mailstore.NewError(errInput, "the two new passwords differ")
	}
	return password, nil
}

// rewordRefusal replaces sasl.ErrCredentials with an error that names the fields of the form.
func rewordRefusal(err, with error) error {
	if errors.Is(err, sasl.ErrCredentials) {
		return with
	}
	return err
}

func logIn(q *request) error {
	name := q.readName()
	password := q.r.PostFormValue("password")
	code := q.readField("code")
	var cookie string
	var id sasl.Identity
	// The throttle counts a repeated guess once, so the code is part of the guess. Without the
	// separator, which no password has, all prefixes of a text could be tried as one guess.
	err := q.throttleGuess(name, password+"\x00"+code, func(ctx context.Context) (err error) {
		cookie, id, err = q.Access.LogIn(ctx, name, password, code, q.remote.IP.String(), q.admitRequest)
		return err
	})
	q.recordLogin(name, id, err)
	// The password was right. No session begins, because the links for paying need none.
	if _, closed := errors.AsType[*mailstore.ClosedError](err); closed {
		return q.showPayment(id.Account, err)
	}
	if err != nil {
		return rewordRefusal(err, errLogin)
	}
	q.setCookie(cookie)
	q.redirectTo("")
	return nil
}

func logOut(q *request) error {
	if err := q.Access.EndSession(q.ctx, q.User, ""); err != nil {
		return err
	}
	q.setCookie("")
	q.redirectTo("login?done=logout")
	return nil
}

// showRenewal moves the browser to its new session and shows the recovery code.
func (q *request) showRenewal(r access.Renewal, err error) error {
	if err != nil {
		return err
	}
	q.setCookie(r.Cookie)
	q.Secret = newCodeSecret(r.RecoveryCode)
	return nil
}

func newCodeSecret(code string) *secret {
	return &secret{"Your recovery code", code,
		"Write it down and keep it safe. If you forget your password or lose your phone, " +
			"it lets you choose a new password. You cannot look it up later."}
}

// showNewPassword is showRenewal after the user has chosen another password.
func (q *request) showNewPassword(r access.Renewal, err error) error {
	if err != nil {
		return err
	}
	if r.AppsOnly {
		q.Notice = changedAppsOnly
	}
	if r.RemovedAddress != "" {
		q.Warning = r.RemovedAddress + " is no longer your recovery address. If it is yours, add it again."
	}
	return q.showRenewal(r, nil)
}

// recoverAccount runs use, which tests a guess and sets the new password of the form.
func (q *request) recoverAccount(
	name, guess string, use func(ctx context.Context, password string) (access.Renewal, error),
) error {
	password, err := q.readNewPassword()
	if err != nil {
		return err
	}
	var r access.Renewal
	err = q.throttleGuess(name, guess, func(ctx context.Context) (err error) {
		r, err = use(ctx, password)
		return err
	})
	if !errors.Is(err, passwd.ErrWeak) && !errors.Is(err, passwd.ErrPassword) {
		q.recordLogin(name, r.User, err)
	}
	// Somebody who has forgotten the password must be able to pay, because only then can it be replaced.
	if _, closed := errors.AsType[*mailstore.ClosedError](err); closed && r.User.Account != 0 {
		return q.showPayment(r.User.Account, err)
	}
	return q.showNewPassword(r, err)
}

func useRecoveryCode(q *request) error {
	name, code := q.readName(), q.readField("code")
	err := q.recoverAccount(name, code, func(ctx context.Context, password string) (access.Renewal, error) {
		return q.Access.UseRecoveryCode(ctx, name, code, password, q.remote.IP.String(), q.admitRequest)
	})
	return rewordRefusal(err, errCode)
}

func loadLink(q *request) (any, error) { return q.Access.OpenLink(q.ctx, q.r.PathValue("token")) }

func useLink(q *request) error {
	u, err := q.Access.OpenLink(q.ctx, q.r.PathValue("token"))
	if err != nil {
		return err
	}
	if err := q.admitRequest(u.Account.ID()); err != nil {
		return err
	}
	former := q.r.PostFormValue("secret")
	err = q.recoverAccount(u.Login.Address, former, func(ctx context.Context, password string) (access.Renewal, error) {
		return q.Access.UseLink(ctx, u, former, password, q.remote.IP.String())
	})
	return rewordRefusal(err, errSecret)
}

func changePassword(q *request) error {
	password, err := q.readNewPassword()
	if err != nil {
		return err
	}
	keep := access.Kept{Apps: q.r.PostForm.Has("keep"), RecoveryAddress: q.r.PostForm.Has("keep-recovery")}
	return q.showNewPassword(q.Access.ChangePassword(q.ctx, q.User, password, q.remote.IP.String(), keep))
}

func renewRecoveryCode(q *request) error {
	return q.showRenewal(q.Access.RenewRecoveryCode(q.ctx, q.User, q.r.PostFormValue("password"), q.remote.IP.String()))
}

func loadApps(q *request) (any, error) {
	apps, err := q.Access.ListApps(q.User.Account)
	if err != nil {
		return nil, err
	}
	return struct {
		Apps   []access.App
		Scopes []string
	}{apps, auth.ListScopes()}, nil
}

func addApp(q *request) error {
	scopes := q.r.PostForm["scope"]
	if len(scopes) == 0 {
		return mailstore.NewError(errInput, "choose what the app may do")
	}
	password, app, err := q.Access.AddApp(q.ctx, q.User, q.readField("name"), scopes)
	if err != nil {
		return err
	}
	q.Secret = &secret{"The password for " + app.Name, password,
		"Enter it in the app, with your address as the user name and “normal password” (PLAIN or LOGIN) as the " +
			"method. You cannot look it up later."}
	return nil
}

func removeApp(q *request) error {
	_, err := q.Access.RemoveApp(q.ctx, q.User, q.readField("app"))
	return err
}

func loadTOTP(q *request) (any, error) {
	if q.User.HasTOTP() {
		return nil, nil
	}
	key, err := q.Access.ProposeTOTP(q.User, q.readField("secret"))
	if err != nil {
		return nil, err
	}
	picture, err := key.Image(228, 228)
	if err != nil {
		return nil, err
	}
	var b bytes.Buffer
	if err := png.Encode(&b, picture); err != nil {
		return nil, err
	}
	uri := "data:image/png;base64," + base64.StdEncoding.EncodeToString(b.Bytes())
	return struct {
		Secret string
		QR     template.URL
	}{key.Secret(), template.URL(uri)}, nil
}

func enableTOTP(q *request) error {
	return q.Access.EnableTOTP(q.ctx, q.User, q.readField("secret"), q.readField("code"))
}

func disableTOTP(q *request) error { return q.Access.DisableTOTP(q.ctx, q.User) }

func requireAppPasswords(q *request) error {
	on := q.r.PostForm.Has("on")
	if on && len(q.User.Login.Apps) == 0 {
		q.Warning = "No mail program can log in now, because you have no app password. Make one for each."
	}
	return q.Access.RequireAppPasswords(q.ctx, q.User, on)
}

func loadLogins(q *request) (any, error) {
	history, err := access.ReadHistory(q.User.Account)
	if err != nil {
		return nil, err
	}
	_, connections, _, err := q.Provision.Directory.Clients.List(q.ctx, session.Filter{Account: q.User.Account.ID()})
	if err != nil {
		return nil, err
	}
	return struct {
		Recent      []access.Login
		Connections int
	}{history.Recent, connections}, nil
}

func endSession(q *request) error { return q.Access.EndSession(q.ctx, q.User, q.readField("session")) }

func endOtherSessions(q *request) error { return q.Access.EndOtherSessions(q.ctx, q.User) }
