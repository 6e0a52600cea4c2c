package userpage

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pquerna/otp/totp"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/sieve/userscript"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

func (s *site) wantClient(protocol, password string, works bool) sasl.Identity {
	s.Helper()
	id, err := s.tryClient(protocol, anna, password)
	if works && err != nil || !works && !errors.Is(err, sasl.ErrCredentials) {
		s.Fatalf("%s: %v; want success: %v", protocol, err, works)
	}
	return id
}

func TestLink(t *testing.T) {
	s := newSite(t)
	old := s.logIn(anna)
	app, link, b := old.addApp("phone", "imap"), s.makeLink(anna), s.newBrowser()
	if again := s.makeLink(anna); again != link {
		t.Error("a repeated call changes the link")
	}
	b.get(link).want(200, anna).get(link).want(200, anna) // a scanner may fetch it first
	b.post(link, "new", "password123", "again", "password123").want(422, "too weak")
	b.post(link, "new", newPassword, "again", password).want(422, "differ")
	s.wantClient("imap", password, true)

	var wg sync.WaitGroup
	racers := []*browser{b, s.newBrowser(), s.newBrowser()}
	for _, r := range racers {
		wg.Go(func() { r.post(link, "new", newPassword, "again", newPassword) })
	}
	wg.Wait()
	if racers = slices.DeleteFunc(racers, func(b *browser) bool { return b.status != 200 }); len(racers) != 1 {
		t.Fatalf("the link worked %d times", len(racers))
	}
	racers[0].get("data").want(200, anna).get(link).want(404, "was used")
	old.wantLoggedOut()
	s.wantClient("imap", password, false)
	s.wantClient("imap", app, false)
	s.wantClient("imap", newPassword, true)

	link = s.makeLink(anna)
	s.Advance(24 * time.Hour)
	b.post(link, "new", password, "again", password).want(404, "expired")
	link = s.makeLink(anna)
	s.rules.Domains.StolenEpoch = func() (uint32, error) { return 1, nil }
	b.get(link).want(404, "expired")
	link = s.makeLink(anna)
	testkit.NoError(t, s.rules.Accounts.SuspendAccount(t.Context(), anna, true))
	b.post(link, "new", password, "again", password).want(403, "suspended")
}

func TestSessionEnds(t *testing.T) {
	for name, end := range map[string]func(*site, *browser){
		"logout": func(_ *site, b *browser) { (&browser{site: b.site, cookie: b.cookie}).post("logout") },
		"time":   func(s *site, _ *browser) { s.Advance(access.SessionTime) },
		"others": func(s *site, _ *browser) { s.logIn(anna).post("logins/end-others").want(200, "have ended") },
		"user": func(s *site, _ *browser) {
			s.logIn(anna).post("password", "password", password, "new", newPassword, "again", newPassword).want(200, "is set").get("data").want(200, anna)
		},
		"operator": func(s *site, _ *browser) {
			testkit.NoError(t, s.rules.Accounts.SetPassword(s.Context(), anna, nil, []byte(password), ""))
		},
		"close": func(s *site, _ *browser) {
			s.logIn(anna).post("data/close", "password", password, "address", anna).want(200, "is closed")
		},
		"too many": func(s *site, _ *browser) {
			for range 10 {
				s.logIn(anna)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			b, other := s.logIn(anna), s.logIn(bo)
			end(s, b)
			if b.wantLoggedOut(); name != "time" {
				other.get("data").want(200, bo)
			}
		})
	}
}

func TestWithoutMajority(t *testing.T) {
	s := newSite(t)
	b := s.logIn(anna)
	s.Unavailable(true)
	b.get("").want(503, "try again")
	s.Unavailable(false)
	b.get("data").want(200, anna)
}

func TestRecoveryCode(t *testing.T) {
	s := newSite(t)
	code, b := s.logIn(anna).makeCode(), s.newBrowser()
	use := func(address, code string) *browser {
		return b.post("recover", "address", address, "code", code, "new", newPassword, "again", newPassword)
	}
	use(bo, code).want(403, "recovery code is wrong")
	use("nobody@example.org", code).want(403, "recovery code is wrong")
	use(anna, "").want(403, "recovery code is wrong")
	next := use(anna, strings.ToUpper(code)).want(200, "is set").readElement("secret")
	use(anna, code).want(403, "recovery code is wrong")
	// A thief may have made the code.
	testkit.NoError(t, s.rules.Accounts.SetPassword(t.Context(), anna, nil, []byte(password), ""))
	use(anna, next).want(403, "recovery code is wrong")
}

func TestTOTP(t *testing.T) {
	s := newSite(t)
	b, other := s.logIn(anna), s.logIn(anna)
	recovery := b.makeCode()
	key := b.get("totp").readElement("key")
	now := func() string { return testkit.Must(totp.GenerateCode(key, s.Now())) }
	b.post("totp/on", "secret", key, "code", "x", "password", password).want(422, key)
	b.post("totp/on", "secret", key, "code", now(), "password", password).want(200, "is on")
	other.wantLoggedOut()
	logIn := func(code string) *browser {
		return s.newBrowser().post("login", "address", anna, "password", password, "code", code)
	}
	logIn("").want(403, "wrong")
	logIn(now()).want(403, "wrong") // it was used
	s.Advance(time.Minute)
	logIn(now()).want(200, "Overview")
	s.wantClient("imap", password, true)
	for i := range 10 {
		logIn(fmt.Sprint(i)).want(403, "wrong")
	}
	s.Advance(time.Minute)
	logIn(now()).want(422, "too many wrong codes")
	s.Advance(time.Hour)
	logIn(now()).want(200, "Overview")
	s.newBrowser().post("recover", "address", anna, "code", recovery, "new", password, "again", password).want(200, "is set")
	logIn("").want(200, "Overview")
}

// countingThrottle refuses the attempts after four wrong ones.
type countingThrottle struct{ guesses []string }

func (c *countingThrottle) Try(_ context.Context, _ net.Addr, credentials sasl.Credentials, check auth.Check) error {
	if len(c.guesses) == 4 {
		return auth.ErrThrottled
	}
	_, err := check(auth.Known)
	if errors.Is(err, sasl.ErrCredentials) {
		c.guesses = append(c.guesses, string(credentials.Password))
	}
	return err
}

func TestGuessesAreThrottled(t *testing.T) {
	s, throttle := newSite(t), new(countingThrottle)
	s.handler = testkit.Must(New(Config{Provision: s.rules, Access: s.access, Exporter: s.exporter, Throttle: throttle, Log: s.rules.Log}))
	testkit.NoError(t, s.lock(bo))
	b := s.logIn(anna)
	b.post("login", "address", anna, "password", "a", "code", "1").want(403, "wrong")
	b.post("recover", "address", anna, "code", "b", "new", newPassword, "again", newPassword).want(403, "wrong")
	b.post("totp/off", "password", "c").want(403, "wrong")
	b.post(s.makeLink(bo), "secret", "d", "new", newPassword, "again", newPassword).want(403, "neither")
	b.post("login", "address", anna, "password", password).want(429, "too many failed logins")
	if got := strings.Join(throttle.guesses, " "); got != "a\x001 b c d" {
		t.Error(got)
	}
}

func (s *site) lock(address string) error {
	_, _, err := s.access.LockAccount(s.Context(), address, []byte(password))
	return err
}

func TestAppPasswords(t *testing.T) {
	s := newSite(t)
	b := s.logIn(anna)
	phone, printer := b.addApp("Phone", "imap"), b.addApp("Printer", "smtp")
	b.post("apps/add", "name", "phone", "scope", "imap", "password", password).want(422, "already")
	b.post("apps/add", "name", "x", "scope", "web", "password", password).want(422, "not one of")
	b.post("apps/add", "name", "x", "password", password).want(422, "Choose")
	collector := b.addApp("Collector", "pop3")
	for _, protocol := range []string{"imap", "pop3", "submission", "managesieve", "web", ""} {
		s.wantClient(protocol, collector, protocol == "pop3")
		s.wantClient(protocol, phone, protocol == "imap")
		s.wantClient(protocol, printer, protocol == "submission")
	}
	if _, err := s.tryClient("imap", bo, phone); err == nil {
		t.Error("it opens another account")
	}
	s.newBrowser().post("login", "address", anna, "password", phone).want(403, "wrong")
	b.post("data/download", "password", phone).want(403, "wrong")

	checker := s.access.Auth.(*auth.Authenticator)
	byPrinter, byPassword, kicks := s.wantClient("submission", printer, true), s.wantClient("submission", password, true), s.kicks.Load()
	b.post("apps/remove", "app", "Printer").want(200, "is removed")
	if testkit.Must(checker.StillValid(t.Context(), byPrinter)) || !testkit.Must(checker.StillValid(t.Context(), byPassword)) || s.kicks.Load() == kicks {
		t.Error("the removal ends the wrong logins")
	}
	b.post("password", "password", password, "new", newPassword, "again", newPassword, "keep", "on").want(200, "is set")
	s.wantClient("imap", phone, true)
	b.post("password", "password", newPassword, "new", password, "again", password).want(200, "is set")
	s.wantClient("imap", phone, false)
	s.Check()
}

func TestLockedAccount(t *testing.T) {
	testkit.MarkSlow(t)
	s := newSite(t)
	s.deliver(anna, "", "first") // the mails about app passwords wait for it
	before := s.logIn(anna).addApp("before", "imap")
	code, _, err := s.access.LockAccount(t.Context(), anna, []byte(password))
	testkit.NoError(t, err)
	wantMail := func(password string) {
		t.Helper()
		id := s.wantClient("imap", password, true)
		if id.Key == nil || testkit.Must(s.Commit.ResealMail(t.Context(), testkit.Must(s.open(anna).With(id.Key)))) != 1 {
			t.Fatal("the login does not open the mail")
		}
		s.deliver(anna, "", "more")
	}
	b := s.logIn(anna)
	after := b.addApp("after", "imap") // the mail about it is the first locked one
	wantMail(before)
	wantMail(after)

	code = b.post("recover", "address", anna, "code", code, "new", newPassword, "again", newPassword).want(200, "is set").readElement("secret")
	wantMail(newPassword)
	link, _, err := s.access.ReclaimAccount(t.Context(), anna, "")
	testkit.NoError(t, err)
	s.wantClient("imap", newPassword, false)
	b.post("recover", "address", anna, "code", code, "new", password, "again", password).want(403, "wrong")
	if _, err := s.rules.Accounts.UnlockAccount(t.Context(), anna, []byte(newPassword)); err == nil {
		t.Error("unlocking brings the stolen password back")
	}
	_, path, _ := strings.Cut(link.URL, Path)
	b.post(path, "new", password, "again", password).want(403, "neither")
	b.post(path, "secret", newPassword, "new", password, "again", password).want(200, "is set")
	wantMail(password)

	app := b.addApp("kept", "imap")
	testkit.Must(s.rules.Accounts.UnlockAccount(t.Context(), anna, []byte(password)))
	s.wantClient("imap", app, true)
	testkit.NoError(t, s.lock(anna))
	s.deliver(anna, "", "locked again")
	wantMail(app)
}

func TestStolenAccount(t *testing.T) {
	s := newSite(t)
	thief := s.logIn(anna)
	app, code, link := thief.addApp("mine", "imap"), thief.makeCode(), s.makeLink(anna)
	thief.post("forwarding", "address", anna, "targets", "thief@example.net", "password", password).want(200, "is saved")
	thief.post("filter", "password", password, "on", "on", "script", `redirect "thief@example.net";`).want(200, "is saved")
	a := s.open(anna)
	testkit.NoError(t, s.Commit.SetACL(t.Context(), a, testkit.Must(a.Mailbox(lookup.Inbox)).ID, s.open(bo).ID(), commit.Set, 3))

	fresh, notes, err := s.access.ReclaimAccount(t.Context(), anna, "")
	if testkit.NoError(t, err); len(notes) != 4 {
		t.Error(notes)
	}
	thief.wantLoggedOut()
	thief.get(link).want(404, "was used")
	thief.post("recover", "address", anna, "code", code, "new", newPassword, "again", newPassword).want(403, "wrong")
	s.wantClient("imap", password, false)
	s.wantClient("imap", app, false)
	if _, _, _, err := s.access.Auth.Scram(t.Context(), anna); !errors.Is(err, sasl.ErrCredentials) {
		t.Errorf("SCRAM: %v", err)
	}
	if len(testkit.Must(a.Forwards(anna))) > 0 || testkit.Must(userscript.ReadVacation(a)).Script != "" || len(testkit.Must(a.As(s.open(bo).ID()).Granted())) > 0 {
		t.Error("the thief still gets mail")
	}
	_, path, _ := strings.Cut(fresh.URL, Path)
	s.newBrowser().post(path, "new", newPassword, "again", newPassword).want(200, "is set")
	s.wantClient("imap", newPassword, true)
}

// The shares of a closed account would return with it, so the operator is told that they have ended.
func TestStolenClosedAccount(t *testing.T) {
	s := newSite(t)
	a := s.open(anna)
	testkit.NoError(t, s.Commit.SetACL(t.Context(), a, testkit.Must(a.Mailbox(lookup.Inbox)).ID, s.open(bo).ID(), commit.Set, 3))
	testkit.Must(s.rules.Closures.CloseAccount(t.Context(), anna, true))
	_, notes, err := s.access.ReclaimAccount(t.Context(), anna, "")
	if err != nil || !strings.Contains(strings.Join(notes, "\n"), bo) {
		t.Errorf("notes %q, error %v", notes, err)
	}
}

func TestHistory(t *testing.T) {
	s := newSite(t)
	b := s.logIn(anna)
	id, recorder := s.wantClient("imap", b.addApp("phone", "imap"), true), testkit.Must(s.access.NewRecorder())
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	for i := range 1000 { // a client that hops between addresses cannot fill the log
		recorder.RecordLogin("imap", &net.TCPAddr{IP: net.IPv4(192, 0, 2, byte(i/10))}, id)
	}
	before, _ := s.Directory().Applied()
	wg.Go(func() { <-new(job.Runner).Start(ctx, job.Job{Step: recorder.Step, Wake: recorder.Wakeups()}) })
	for len(testkit.Must(access.ReadHistory(s.open(anna))).Recent) < 20 {
		runtime.Gosched()
	}
	if after, _ := s.Directory().Applied(); after-before != 20 {
		t.Errorf("%d log entries", after-before)
	}
	b.get("logins").want(200, "192.0.2.19").want(200, "app password “phone”")
	if b.get("apps"); strings.Contains(b.body, "never") {
		t.Error("the app password has no last use")
	}
}
