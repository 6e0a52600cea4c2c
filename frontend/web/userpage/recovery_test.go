package userpage

import (
	"fmt"
	"io"
	"mime/quotedprintable"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/pquerna/otp/totp"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/provision/provisiontest"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const spare = "anna@example.net"

// takeLinks empties the queue, and returns the paths of the links in its mail to an address.
func (s *site) takeLinks(to string) (links []string) {
	s.Helper()
	testkit.NoError(s, s.Lookup.Queue(s.Context(), lookup.QueueFilter{}, func(e *lookup.Entry) error {
		body := testkit.Must(e.Open(s.Context()))
		defer body.Close()
		text, err := io.ReadAll(quotedprintable.NewReader(io.NewSectionReader(body, 0, body.Size())))
		link := regexp.MustCompile(`(confirm|reset)/\w+`).FindString(string(text))
		if strings.HasPrefix(link, "reset") && (e.Owner.Address() == anna || fmt.Sprint(e.To[0].Notify) != "[NEVER]") {
			s.Error("a bounce or a download could reveal the link")
		}
		if e.To[0].Address == to {
			links = append(links, link)
		}
		return err
	}))
	_, _, err := s.Commit.ChangeQueue(s.Context(), commit.QueueDrop, lookup.QueueFilter{})
	testkit.NoError(s, err)
	return links
}

func (b *browser) proposeAddress(address string) *browser {
	return b.post("recovery", "recovery", address, "password", password)
}

// addSpare gives Anna a recovery address, and returns her browser.
func (s *site) addSpare() *browser {
	s.Helper()
	s.openShop()
	b := s.logIn(anna).proposeAddress(spare).want(200, "not confirmed")
	s.newBrowser().post(s.takeLinks(spare)[0], "password", password).want(200, "is now your recovery address")
	return b
}

// askForLinks sends the form for a forgotten password, and returns the links that it has mailed.
func (s *site) askForLinks(name, address string) []string {
	s.Helper()
	s.newBrowser().post("recover/mail", "address", name, "recovery", address).want(200, linkMailed)
	return s.takeLinks(address)
}

func (s *site) resetBy(link string, fields ...string) *browser {
	return s.newBrowser().post(link, append(fields, "new", newPassword, "again", newPassword)...)
}

func TestRecoveryAddress(t *testing.T) {
	s := newSite(t)
	b := s.addSpare().get("access").want(200, spare)
	rights, _, err := access.ListRights(t.Context(), s.Lookup, 0)
	testkit.NoError(t, err)
	exported := testkit.Must(s.access.DescribeAccess(s.open(anna), func(time.Time) bool { return true }))
	for _, report := range []any{rights, exported, s.readInbox()} {
		if !strings.Contains(fmt.Sprint(report), spare) {
			t.Errorf("the address is not in %v", report)
		}
	}
	first, second := s.askForLinks(anna, spare)[0], s.askForLinks(anna, spare)[0]
	s.newBrowser().get(first).want(200, "New password")
	s.resetBy(strings.Replace(first, "reset", "link", 1)).want(404, "link")
	s.resetBy(first).want(200, "password is set")
	testkit.Must(s.tryClient("imap", anna, newPassword))
	b.wantLoggedOut()
	s.resetBy(first).want(404, "was used")
	s.resetBy(second).want(404, "was used")

	late := s.askForLinks(anna, spare)[0]
	s.Advance(24 * time.Hour)
	s.resetBy(late).want(404, "has expired")
}

func TestMistypedRecoveryAddressGetsNothing(t *testing.T) {
	s := newSite(t)
	const typo = "ana@example.net"
	b := s.addSpare().proposeAddress(typo)
	link := s.takeLinks(typo)[0]
	s.newBrowser().get(link).want(200, typo).post(link, "password", "a guess").want(403, "is wrong")
	s.resetBy(strings.Replace(link, "confirm", "reset", 1)).want(404, "link")
	if links := s.askForLinks(anna, typo); links != nil {
		t.Error(links)
	}
	b.proposeAddress("other@example.net").post(link, "password", password).want(404, "replaced")
}

func TestRecoveryMailsAreBounded(t *testing.T) {
	s := newSite(t)
	b := s.addSpare()
	var links []string
	for _, name := range []string{bo, "nobody@example.org"} {
		if links := s.askForLinks(name, spare); links != nil {
			t.Error(name, links)
		}
	}
	for range 7 {
		links = append(links, s.askForLinks(anna, spare)...)
	}
	if len(links) != 5 {
		t.Fatal(links)
	}
	s.newBrowser().get(links[0]).want(200, "New password")
	for range 4 {
		b.proposeAddress("victim@example.net").want(200, "on its way")
	}
	b.post("recovery/remove", "password", password).makeCode()
	b.proposeAddress("victim@example.net").want(422, "tomorrow")
}

func TestRecoveryAddressIsElsewhere(t *testing.T) {
	s := newSite(t)
	b := s.addSpare()
	for _, address := range []string{anna, "free@EXAMPLE.org", "a@localhost", "a@[127.0.0.1]", "a>,<b@example.net", "a\r\nb@example.net"} {
		b.proposeAddress(address).want(422, "is not a")
	}
	testkit.NoError(t, s.Commit.AddDomain(t.Context(), "example.net"))
	for _, path := range []string{"recovery", "", "domains"} {
		b.get(path).want(200, "gets no links")
	}
	b.post("recover/mail", "address", anna, "recovery", spare).want(422, "another provider")
}

func TestRecoveryAddressKeepsSecondStep(t *testing.T) {
	s := newSite(t)
	b := s.addSpare()
	key := b.get("totp").readElement("key")
	b.post("totp/on", "secret", key, "code", testkit.Must(totp.GenerateCode(key, s.Now())), "password", password).want(200, "is on")
	link := s.askForLinks(anna, spare)[0]
	s.resetBy(link).want(403, "authenticator app is wrong")
	s.resetBy(link, "code", "12345").want(403, "authenticator app is wrong")
	s.Advance(time.Minute)
	s.resetBy(link, "code", testkit.Must(totp.GenerateCode(key, s.Now()))).want(200, "password is set").get("totp").want(200, "It is on")
}

func TestRecoveryAddressOpensNoClosedAccount(t *testing.T) {
	s := newSite(t)
	s.addSpare()
	s.setTerms(anna, provision.TermsChange{Plan: "basic", PaidUntil: "2020-01-01", Step: "closed"})
	link := s.askForLinks(anna, spare)[0]
	s.resetBy(link).wantPayLink(anna).wantLoggedOut()
	s.setTerms(anna, provision.TermsChange{PaidUntil: "2099-01-01"})
	testkit.NoError(t, s.rules.Accounts.SuspendAccount(t.Context(), anna, true))
	s.resetBy(link).want(403, "suspended")
}

func TestRecoveryAddressEnds(t *testing.T) {
	change := []string{"password", password, "new", password, "again", password}
	for name, end := range map[string]func(b *browser){
		"removed": func(b *browser) { b.post("recovery/remove", "password", password) },
		"erased":  func(b *browser) { testkit.Must(b.rules.Closures.EraseAccount(b.Context(), anna)) },
		"new password": func(b *browser) {
			b.post("password", append(change, "keep-recovery", "on")...).makeCode()
			b.post("password", change...).want(200, spare+" is no longer")
		},
		"reclaimed": func(b *browser) {
			_, _, err := b.access.ReclaimAccount(b.Context(), anna, "")
			testkit.NoError(t, err)
		},
		"locked": func(b *browser) {
			_, _, err := b.access.LockAccount(b.Context(), anna, []byte(password))
			testkit.NoError(t, err)
			b.logIn(anna).proposeAddress(spare).want(422, "is locked")
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			b := s.addSpare()
			link := s.askForLinks(anna, spare)[0]
			end(b)
			s.resetBy(link).want(404, "link")
			if links := s.askForLinks(anna, spare); links != nil {
				t.Error(links)
			}
		})
	}
}

func TestRecoveryAddressIsNotAtNode(t *testing.T) {
	s := newSite(t)
	b := s.addSpare()
	provisiontest.PublishProvider(t, s.rules.Domains)
	b.proposeAddress("postmaster@Node1.example.org").want(422, "is not an address at another")
	b.proposeAddress("postmaster@mx.former.example").want(422, "is not an address at another")
	b.proposeAddress("a@127.0.0.1").want(422, "not a whole address")
	b.proposeAddress("a@163.notexample.org").want(200, "on its way")
}

func TestSessionAloneRemovesNoRecoveryAddress(t *testing.T) {
	newSite(t).addSpare().post("recovery/remove").want(403, spare)
}

func TestNewPasswordLiftsLimitOfLinks(t *testing.T) {
	s := newSite(t)
	s.addSpare()
	for range 4 {
		s.askForLinks(anna, spare)
	}
	s.resetBy(s.askForLinks(anna, spare)[0]).want(200, "password is set")
	if links := s.askForLinks(anna, spare); len(links) != 1 {
		t.Errorf("the links are %v", links)
	}
}
