package userpage

import (
	"archive/zip"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/sieve/userscript"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// victim gives Bo something of everything, each with the word "private" in it. It returns a
// browser of his, and a form that names all of it.
func (s *site) victim() (*browser, url.Values) {
	b := s.logIn(bo)
	b.addApp("private app", "imap")
	b.makeCode()
	b.post("aliases/add", "name", "bos.alias", "domain", "example.org", "note", "private note").want(200, "is added")
	b.post("forwarding", "address", bo, "targets", "private@example.net", "password", password).want(200, "is saved")
	b.post("filter", "password", password, "name", "bos", "on", "on", "script", "# private\nkeep;").want(200, "is saved")
	b.post("vacation", "on", "on", "text", "private text").want(200, "is saved")
	b.post("blocked/add", "sender", "private.example").want(200, "is blocked")
	b.addRule("subject", "private words", "flag", "on").want(200, "is added")
	b.post("blocked/add", "sender", "pest.example").want(200, "is blocked")
	a := s.open(bo)
	testkit.NoError(s, s.Commit.ChangeTerms(s.Context(), a.ID(), func(t *lookup.Terms) error { t.Undelete = new(time.Hour); return nil }))
	s.deliver(bo, "Archive", "private mail")
	s.deliver(bo, "", "private mail")
	testkit.NoError(s, s.Commit.Delete(s.Context(), a, "Archive"))
	return b, url.Values{
		"address": {bo}, "account": {bo}, "alias": {"bos.alias@example.org"}, "name": {"bos"}, "domain": {"example.org"}, "app": {"private app"},
		"session": {testkit.Must(s.access.ResumeSession(s.Context(), b.cookie)).ListSessions()[0].ID()}, "mailbox": {"Archive"}, "search": {bo},
		"targets": {"thief@example.net"}, "scope": {"imap"}, "text": {"x"}, "script": {"discard;"}, "on": {"on"}, "off": {"on"},
		"trash": {"86400"}, "junk": {"86400"}, "inbox": {"on"},
		"zone": {"Asia/Tokyo"}, "sender": {"friend@example.net"}, "entry": {"pest.example"},
		"rule": {testkit.Must(userscript.ReadRules(a)).List[0].ID()},
		"new":  {password}, "again": {password},
	}
}

// showAll returns the text of all pages that do not change by themselves.
func (b *browser) showAll() string {
	var all strings.Builder
	for _, p := range pages {
		if !p.public && p.path != "totp" && p.path != "timezone" {
			b.get(p.path)
			fmt.Fprintln(&all, b.status, b.body)
		}
	}
	return all.String()
}

// readBody returns the last answer, unpacked if it is an archive.
func (b *browser) readBody() string {
	z, err := zip.NewReader(strings.NewReader(b.body), int64(len(b.body)))
	if err != nil {
		return b.body
	}
	var all strings.Builder
	for _, f := range z.File {
		testkit.Must(io.Copy(&all, testkit.Must(f.Open())))
	}
	return all.String()
}

// No request of a stranger or of Anna reads or changes Bo's account, and no other site can make
// Bo's browser change it.
func TestEveryRoute(t *testing.T) {
	s := newSite(t)
	owner, form := s.victim()
	_, link, _ := strings.Cut(s.makeLink(bo), "/")
	before := owner.showAll()
	if n := strings.Count(before, "private"); n < 5 || !strings.Contains(before, "Archive</b> (deleted)") {
		t.Fatalf("Bo's own pages show %d private things", n)
	}
	id := owner.cookie[:16]
	for name, attacker := range map[string]func() (b *browser, token string){
		"stranger":       func() (*browser, string) { return s.newBrowser(), id },
		"link as cookie": func() (*browser, string) { return &browser{site: s, cookie: link}, owner.cookie },
		"forged": func() (*browser, string) {
			return &browser{site: s, cookie: id + s.logIn(anna).cookie[16:]}, id + s.makeLink(anna)[len("link/")+16:]
		},
		"Anna": func() (*browser, string) { return s.logIn(anna), s.makeLink(anna)[len("link/"):] },
		"other site": func() (*browser, string) {
			return &browser{site: s, cookie: owner.cookie, header: http.Header{"Sec-Fetch-Site": {"same-site"}}}, link
		},
		"other origin": func() (*browser, string) {
			return &browser{site: s, cookie: owner.cookie, header: http.Header{"Origin": {"https://example.net"}}}, link
		},
	} {
		try := func(method, path string, extra ...string) {
			s.restartHandler() // the request limit must not be what stops the attacker
			b, token := attacker()
			form := maps.Clone(form)
			if b.cookie != "" && path != "login" { // at the login, Anna does not know Bo's password
				form.Set("password", password)
			}
			for _, field := range extra {
				form.Set(field, "yes")
			}
			b.send(method, Path+strings.Replace(path, "{token}", token, 1)+"?"+form.Encode(), form)
			if text := strings.ReplaceAll(b.readBody(), "private app", ""); b.status >= 500 || strings.Contains(text, "private") {
				t.Errorf("%s: %s %s: %d\n%s", name, method, path, b.status, text)
			}
		}
		for _, p := range pages {
			if !strings.HasPrefix(name, "other") { // that site cannot read the answer
				try(http.MethodGet, p.path)
			}
			for _, a := range p.actions {
				if try(http.MethodPost, a.path); a.path == "aliases/change" {
					try(http.MethodPost, a.path, "remove")
				}
			}
		}
		if after := owner.showAll(); after != before {
			t.Fatalf("%s has changed Bo's account:\n%s\n%s", name, before, after)
		}
	}
	// GET changes nothing, even with all that an action needs.
	form.Set("password", password)
	for _, p := range pages {
		for _, a := range p.actions {
			owner.get(strings.Replace(a.path, "{token}", link, 1) + "?" + form.Encode())
		}
	}
	if owner.showAll() != before {
		t.Error("GET has changed the account")
	}
	if owner.post("data/download", "password", password); !strings.Contains(owner.readBody(), "private mail") {
		t.Errorf("Bo's own archive: %d", owner.status)
	}
}

// The tests post to paths directly, so they would miss a form that leads nowhere.
func TestEveryFormHasAnAction(t *testing.T) {
	isKnown := map[string]bool{}
	for _, p := range pages {
		isKnown["get "+p.path] = true
		for _, a := range p.actions {
			isKnown["post "+a.path] = true
		}
	}
	form := regexp.MustCompile(`<form [^>]*action="` + Path + `([^"]*)"[^>]*>`)
	forms := 0
	for _, name := range testkit.Must(fs.Glob(files, "templates/*")) {
		for _, m := range form.FindAllStringSubmatch(string(testkit.Must(files.ReadFile(name))), -1) {
			forms++
			method := "get"
			if strings.Contains(m[0], `method="post"`) {
				method = "post"
			}
			if !isKnown[method+" "+m[1]] {
				t.Errorf("%s: the table of pages has nothing for %s", name, m[0])
			}
		}
	}
	if forms == 0 {
		t.Error("found no form")
	}
}

func TestActionsNeedPassword(t *testing.T) {
	s := newSite(t)
	b := s.logIn(anna)
	for _, path := range strings.Fields("rules/add rules/on recovery filter forwarding undelete/purge password password/code access/share apps/add totp/on totp/off totp/apps-only data/download data/close") {
		b.post(path, "password", newPassword).want(403, "Your password is wrong")
	}
}

// The browser checks the size of each page. Quotes and angle brackets grow most when escaped.
func TestPageSize(t *testing.T) {
	s := newSite(t)
	b, a, wide := s.logIn(anna), s.open(anna), func(n int) string { return strings.Repeat(`"`, n) }
	testkit.NoError(t, s.Commit.ChangeTerms(t.Context(), a.ID(), func(t *lookup.Terms) error { t.Undelete = new(time.Hour); return nil }))
	for i := range 50 {
		b.addApp(fmt.Sprint(i, wide(62)), "imap")
		alias, name := fmt.Sprint(i, strings.Repeat("&", 62), "@example.org"), fmt.Sprint(i, wide(200))
		testkit.NoError(t, s.Commit.AddAddress(t.Context(), a.ID(), alias))
		testkit.NoError(t, s.Commit.SetForward(t.Context(), alias, []string{strings.Repeat("&", 64) + "@example.net"}))
		testkit.NoError(t, s.rules.Mailboxes.BlockSender(t.Context(), a.ID(), alias))
		testkit.NoError(t, s.Commit.PutScript(t.Context(), a, name, []byte("keep;")))
		testkit.Must(s.Commit.Create(t.Context(), a, name, 0))
		s.deliver(anna, name, "x")
		testkit.NoError(t, s.Commit.Delete(t.Context(), a, name))
	}
	b.post("vacation", "on", "on", "subject", wide(userscript.MaxVacationSubject), "text", wide(userscript.MaxVacationText)).want(200, "is saved")
	b.post("filter", "password", password, "on", "on", "script", "#"+wide(maxEdited/5-1)).want(200, "textarea")
	b.post("filter", "password", password, "on", "on", "script", "#"+wide(100_000)).want(200, "too long to edit here")
	for i := range 12 {
		b.addRule("subject", fmt.Sprint(i, wide(198)), "folder", fmt.Sprint(i, wide(198))).want(200, "filter is")
	}
	b.showAll()
	for _, p := range pages {
		for _, a := range p.actions {
			if a.path != "logout" && a.path != "logins/end" {
				b.post(a.path, "address", wide(4000), "name", wide(4000), "text", wide(4000), "note", wide(4000))
			}
		}
	}
	s.restartHandler() // for a new limit of requests
	for path, row := range map[string]string{"apps": "apps/remove", "aliases": "aliases/change", "forwarding": "forwarding/stop", "blocked": "blocked/remove"} {
		rows := 0
		for more := true; more; more = strings.Contains(b.body, "Show more") {
			rows += strings.Count(b.get(fmt.Sprint(path, "?from=", rows)).body, row)
		}
		if rows < 50 || rows > 51 {
			t.Errorf("%s has %d rows on all its pages", path, rows)
		}
	}
	b.post("login", "address", wide(maxForm)).want(400, "too large")
}

func TestVacationKeepsFilter(t *testing.T) {
	s := newSite(t)
	b := s.logIn(anna)
	wantActive := func(name string, parts ...string) {
		t.Helper()
		got, src, _, err := s.open(anna).ActiveScript()
		if testkit.NoError(t, err); got != name || slices.ContainsFunc(parts, func(p string) bool { return !strings.Contains(string(src), p) }) {
			t.Fatalf("%s: %s", got, src)
		}
	}
	b.post("filter", "password", password, "on", "on", "script", "kep;").want(422, "kep;")
	b.post("filter", "password", password, "on", "on", "script", "keep;").want(200, "is saved")
	b.post("vacation", "on", "on", "text", "").want(422, "needs a text")
	b.post("vacation", "on", "on", "text", "x", "first", "2027-01-02", "last", "2027-01-01").want(422, "before the first")
	b.post("vacation", "on", "on", "subject", "a\r\nBcc: x", "text", "x").want(422, "one line")
	b.post("vacation", "on", "on", "text", "Away\r\n\"; redirect \"x@example.net\\", "last", "2199-01-01").want(200, "is saved")
	wantActive("altmail-vacation", `vacation "Away`+"\r\n"+`\"; redirect \"x@example.net\\";`, `:value "le" "date" "2199-01-01"`, `:optional "main";`)
	b.get("filter").want(200, "keep;")
	b.post("filter", "password", password, "name", "second", "on", "on", "script", "stop;").want(200, "is saved")
	wantActive("altmail-vacation", `:optional "second";`)
	testkit.NoError(t, userscript.RenameScript(t.Context(), s.Commit, s.open(anna), "second", "third"))
	wantActive("altmail-vacation", `:optional "third";`)
	b.post("filter", "password", password, "name", "altmail-vacation", "script", "stop;").want(422, "for the vacation reply")
	b.post("vacation", "text", "Later").want(200, "Later")
	wantActive("third")
	b.post("filter", "password", password, "script", "stop;").want(200, "is off")
	wantActive("")
}

func TestUndeleteLeavesOutMovedMail(t *testing.T) {
	s := newSite(t)
	a := s.open(anna)
	testkit.NoError(t, s.Commit.SetUndeleteTime(t.Context(), a, new(time.Hour)))
	s.deliver(anna, "INBOX", "moved")
	s.deliver(anna, "Archive", "moved")
	testkit.NoError(t, s.Commit.Remove(t.Context(), a, testkit.Must(a.Mailbox("INBOX")).ID, mailstore.UIDSet{{First: 1, Last: 9}}))
	b := s.logIn(anna)
	b.post("undelete", "mailbox", "INBOX").want(200, "moved mail left out: 1.")
	b.post("undelete", "all", "on").want(200, "Messages brought back: 1.")
}

func TestNoUndeleteWhileReadOnly(t *testing.T) {
	s := newSite(t)
	testkit.Must(s.rules.Terms.SetTerms(t.Context(), anna, provision.TermsChange{Step: "read-only"}))
	if b := s.logIn(anna).post("undelete"); b.status == 200 || !strings.Contains(b.body, "read-only until it is paid for") {
		t.Errorf("status %d\n%s", b.status, b.body)
	}
}
