package userpage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"mime/quotedprintable"
	"regexp"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/sieve/userscript"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
)

// readInbox returns the decoded text of each message in Anna's INBOX.
func (s *site) readInbox() (texts []string) {
	s.Helper()
	a := s.open(anna)
	v := a.Read()
	defer v.Close()
	testkit.NoError(s, v.Messages(testkit.Must(v.MailboxByName("INBOX")).ID, mailstore.UIDSet{{First: 1, Last: 1000}}, func(m *mailstore.Message) error {
		body := testkit.Must(a.OpenBody(s.Context(), testkit.Must(v.Content(m.Content))))
		defer body.Close()
		text, err := io.ReadAll(quotedprintable.NewReader(io.NewSectionReader(body, 0, body.Size())))
		texts = append(texts, string(text))
		return err
	}))
	return texts
}

// asOperator returns a context like that of a call of the admin API.
func (s *site) asOperator() context.Context {
	ctx, _ := s.rules.Directory.Audit.Begin(s.Context(), audit.Before, audit.Event{Verb: "test"})
	return ctx
}

// recordLogin gives Anna a history, as the node does after her first login.
func (s *site) recordLogin() {
	testkit.NoError(s, commit.ChangeAccountRecord(s.Context(), s.Commit, s.open(anna).ID(), "logins", func(h *access.History) error {
		h.Recent = []access.Login{{Time: s.Now()}}
		return nil
	}))
}

func TestEveryGrantIsListedAndMailed(t *testing.T) {
	s := newSite(t)
	s.recordLogin()
	b, a := s.logIn(anna), s.open(anna)
	b.get("access").want(200, "There are no app passwords")
	b.post("aliases/add", "name", "shop", "domain", "example.org").want(200, "is added")
	putScript := func(name, text string) {
		testkit.Must(userscript.PutScript(t.Context(), s.Commit, a, name, []byte(text)))
	}
	putScript("stored", `redirect "stored@example.net";`)
	steps := []struct {
		sentence string
		add      func()
	}{
		{`The filter "main" can send mail or notifications to "script@example.net".`, func() {
			b.post("filter", "password", password, "name", "main", "on", "on", "script",
				`require "include"; include :optional "later"; redirect "script@example.net"; discard;`).want(200, "is saved")
		}},
		{`The filter "later" can send mail or notifications to "pager@example.net".`, func() {
			putScript("later", `require "enotify"; notify "mailto:pager@example.net";`)
		}},
		{"Mail to anna@example.org is forwarded to main@example.net.", func() {
			b.post("forwarding", "address", anna, "targets", "main@example.net", "password", password).want(200, "is saved")
		}},
		{"Mail to shop@example.org is forwarded to alias@example.net.", func() {
			testkit.NoError(t, s.rules.Addresses.SetForward(s.asOperator(), "shop@example.org", []string{"alias@example.net"}))
		}},
		{"bo@example.org may send mail as anna@example.org.", func() { testkit.NoError(t, s.rules.Addresses.SetSenders(s.asOperator(), anna, []string{bo})) }},
		{`The folder "Archive" is shared with bo@example.org.`, func() {
			b.post("access/share", "mailbox", "Archive", "user", bo, "password", password).want(200, "is shared")
		}},
		{`The app password "phone" may use imap.`, func() { b.post("apps/add", "name", "phone", "scope", "imap", "password", password) }},
		{"Your provider has made a link", func() { testkit.Must(s.access.CreateLink(s.asOperator(), anna, "")) }},
	}
	for i, step := range steps {
		step.add()
		step.add() // a repetition adds nothing
		if inbox := s.readInbox(); len(inbox) != i+1 || !strings.Contains(inbox[i], step.sentence) || strings.Count(inbox[i], "\n- ") != 1 {
			t.Fatalf("want one new mail with only %q, got %q", step.sentence, inbox[min(i, len(inbox)):])
		}
	}
	for _, step := range steps {
		b.get("access").want(200, step.sentence)
	}
	testkit.NoError(t, userscript.DeleteScript(t.Context(), s.Commit, a, "later"))
	testkit.NoError(t, userscript.RenameScript(t.Context(), s.Commit, a, "stored", "Later.sieve"))
	testkit.NoError(t, userscript.ActivateScript(t.Context(), s.Commit, a, ""))
	testkit.NoError(t, userscript.ActivateScript(t.Context(), s.Commit, a, "Later.sieve"))
	if inbox := s.readInbox()[len(steps):]; len(inbox) != 2 || strings.Count(fmt.Sprint(inbox), "stored@example.net") != 2 {
		t.Errorf("a stored script begins to run by its new name and by its activation, and the mails are %q", inbox)
	}
	if queued := testkit.Must(a.Sending(s.Now())).Entries; queued > 0 {
		t.Errorf("%d notices go to the new targets", queued)
	}
}

func TestUserEndsShareAndLink(t *testing.T) {
	s := newSite(t)
	b, link := s.logIn(anna), s.makeLink(anna)
	b.post("access/share", "mailbox", "Nothing", "user", bo, "password", password).want(422, "no folder")
	b.post("access/share", "mailbox", "INBOX", "user", "nobody@example.org", "password", password).want(422, "No user")
	b.post("access/share", "mailbox", "INBOX", "user", bo, "write", "on", "password", password).want(200, "Rights: lrswite")
	form := regexp.MustCompile(`name="box" value="(\d+)"><input type="hidden" name="grantee" value="(\w+)"`).FindStringSubmatch(b.body)
	b.post("access/unshare", "box", form[1], "grantee", form[2]).want(200, "has ended")
	if shared := testkit.Must(s.open(anna).As(s.open(bo).ID()).Granted()); len(shared) > 0 {
		t.Errorf("Bo still has %v", shared)
	}
	b.post("access/cancel-link").want(200, "There are no app passwords")
	s.newBrowser().get(link).want(404, "expired")
}

func TestMailsAboutGrantsAreBounded(t *testing.T) {
	s := newSite(t)
	forward := func(i int) {
		testkit.NoError(t, s.rules.Addresses.SetOwnForward(t.Context(), s.open(anna).ID(), anna, []string{fmt.Sprint(i, "@example.net")}))
	}
	for i := range 25 {
		forward(i)
	}
	if inbox := s.readInbox(); len(inbox) != 20 || !strings.Contains(inbox[19], "no mail about further ones") || strings.Contains(inbox[18], "further ones") {
		t.Fatalf("%d mails, or the last does not say that it is the last", len(inbox))
	}
	s.Advance(24 * time.Hour)
	forward(25)
	if n := len(s.readInbox()); n != 21 {
		t.Errorf("%d mails on the next day", n)
	}
}

// An import refuses an account that has mail.
func TestSetupOfNewAccountIsNotMailed(t *testing.T) {
	s := newSite(t)
	testkit.NoError(t, s.rules.Addresses.SetForward(s.asOperator(), anna, []string{"anna@example.net"}))
	if inbox := s.readInbox(); len(inbox) > 0 {
		t.Error(inbox)
	}
}

func TestMailAboutAppPasswordWaitsForFirstMail(t *testing.T) {
	for way, store := range map[string]func(*site){
		"delivery": func(s *site) { s.deliver(anna, "Junk", "first") },
		"append": func(s *site) {
			a, m := s.open(anna), commit.Message{Raw: []byte("Subject: x\r\n\r\n"), HeaderLen: 14}
			testkit.Must(s.Commit.Append(s.Context(), a, testkit.Must(a.Mailbox("Sent")).ID, []commit.AppendMessage{{Message: m}}, 0))
		},
	} {
		t.Run(way, func(t *testing.T) {
			s := newSite(t)
			b := s.logIn(anna)
			for _, name := range []string{"phone", "tablet"} {
				b.post("apps/add", "name", name, "scope", "imap", "password", password)
			}
			if inbox := s.readInbox(); len(inbox) > 0 {
				t.Fatalf("an import would refuse the account: %q", inbox)
			}
			for range 2 {
				store(s)
				if inbox := s.readInbox(); len(inbox) != 1 || !strings.Contains(inbox[0], `"phone"`) || !strings.Contains(inbox[0], `"tablet"`) {
					t.Fatalf("want one mail about both app passwords, got %q", inbox)
				}
			}
			b.post("apps/add", "name", "laptop", "scope", "imap", "password", password)
			if inbox := s.readInbox(); len(inbox) != 2 {
				t.Errorf("an account with mail gets the notice at once, but has %q", inbox)
			}
		})
	}
}

func TestWaitingMailAboutAppPasswordSurvivesFailure(t *testing.T) {
	s := newSite(t)
	b := s.logIn(anna)
	b.post("apps/add", "name", "phone", "scope", "imap", "password", password)
	a := s.open(anna)
	s.Solo(a.Group()).Before(func(cluster.Proposal) error { return errors.New("seeded") })
	s.access.ReleaseNotice(a.ID())
	s.Solo(a.Group()).Before(nil)
	b.post("apps/add", "name", "tablet", "scope", "imap", "password", password) // ends the wait for the next check
	s.deliver(anna, "Junk", "first")
	if inbox := s.readInbox(); len(inbox) != 1 || !strings.Contains(inbox[0], `"phone"`) {
		t.Errorf("want one mail about the app password, got %q", inbox)
	}
}

func TestFailedAttemptsDoNotUseUpMailsAboutGrants(t *testing.T) {
	s := newSite(t)
	s.logIn(anna).post("apps/add", "name", "phone", "scope", "imap", "password", password)
	a := s.open(anna)
	// A new service does not wait for its next check.
	release := func() { access.New(s.rules, nil).ReleaseNotice(a.ID()) }
	s.Solo(a.Group()).Before(func(cluster.Proposal) error { return errors.New("seeded") })
	for range 25 {
		release()
	}
	s.Solo(a.Group()).Before(nil)
	release()
	if inbox := s.readInbox(); len(inbox) != 1 || !strings.Contains(inbox[0], `"phone"`) {
		t.Errorf("want one mail about the app password, got %q", inbox)
	}
}
