package userpage

import (
	"cmp"
	"context"
	"html"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/provider/export"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/provision/provisiontest"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

const (
	anna, bo = "anna@example.org", "bo@example.org"
	// Both users have this password, so it never is what keeps one out of the other's account.
	password    = "correct horse battery"
	newPassword = "a moose in the garden"
)

// site is the page on a store with the accounts of Anna and Bo.
type site struct {
	*testing.T
	*storetest.Stack
	rules    *provision.Rules
	access   *access.Service
	exporter *export.Exporter
	handler  http.Handler
	kicks    kickCounter
	provider provision.Provider
}

type kickCounter struct{ atomic.Int32 }

func (*kickCounter) Sessions() []session.Info { return nil }

func (k *kickCounter) Kick(func(session.Info) bool) int { k.Add(1); return 0 }

type noPeers struct{ cluster.Peers }

func (noPeers) Handle(cluster.Method, cluster.Handler) {}

func newSite(t *testing.T) *site {
	t.Parallel()
	s, log := &site{T: t, Stack: storetest.NewWith(t, storetest.Options{GiveUp: 20 * time.Millisecond})}, slog.New(slog.NewTextHandler(t.Output(), nil))
	s.provider.Name = "example.org"
	s.AddAccount(anna, password)
	s.AddAccount(bo, password)
	clients := session.NewCluster(session.ClusterConfig{Self: cluster.NodeID{1}, Server: &s.kicks, Peers: noPeers{}, Groups: s.Stack})
	cfg := provisiontest.NewConfig(s.Stack)
	cfg.Clients = clients
	cfg.Log = log
	cfg.Audit = s.Commit.NewAudit(audit.Config{Self: cluster.NodeID{1}, Ring: s.Ring})
	cfg.Settings.Policy = func() provision.Policy {
		return provision.Policy{Aliases: 5, ImportsPerDay: 2, UndoClose: time.Hour, Reservation: time.Hour, Provider: s.provider, Page: "https://example.org" + Path}
	}
	s.rules = provision.New(cfg)
	s.access = access.New(s.rules, testkit.Must(auth.New(s.Lookup, 2, nil, log)))
	s.exporter = export.New(s.rules, s.access, nil)
	s.Commit.OnGrant = s.access.AnnounceGrants
	s.Commit.OnMail = s.access.ReleaseNotice
	s.restartHandler()
	return s
}

func (s *site) restartHandler() {
	s.handler = testkit.Must(New(Config{
		Provision: s.rules, Access: s.access, Exporter: s.exporter, Throttle: noThrottle{}, Log: s.rules.Log,
		DescribeClientSettings: func() ClientSettings { return ClientSettings{Host: "mail.example.org", HasProfile: true} },
	}))
}

func (s *site) open(address string) *lookup.Account {
	return testkit.Must(s.rules.Directory.Open(s.Context(), address))
}

func (s *site) deliver(address, mailbox, text string) {
	s.Helper()
	m := &commit.Message{Raw: []byte("Subject: x\r\n\r\n" + text + "\r\n"), HeaderLen: 14}
	testkit.NoError(s, s.Commit.Deliver(s.Context(), commit.NewOp(), m, []commit.Recipient{{Account: s.open(address).ID(), Mailbox: mailbox}})[0])
}

// tryClient logs in as a mail client of a protocol.
func (s *site) tryClient(protocol, address, password string) (sasl.Identity, error) {
	return s.access.Auth.Plain(auth.WithProtocol(context.Background(), protocol), address, password)
}

func (s *site) makeLink(address string) string {
	return strings.TrimPrefix(testkit.Must(s.access.CreateLink(s.Context(), address, "")).URL, "https://example.org"+Path)
}

// browser keeps a cookie and follows redirects.
type browser struct {
	*site
	cookie string
	header http.Header
	remote string // "" for the usual address
	// The last answer.
	status int
	path   string
	target string // with the query
	body   string
}

func (s *site) newBrowser() *browser { return &browser{site: s} }

func (s *site) logIn(address string) *browser {
	s.Helper()
	return s.newBrowser().post("login", "address", address, "password", password).want(200, "Overview")
}

func (b *browser) get(path string) *browser { return b.send(http.MethodGet, Path+path, nil) }

func (b *browser) post(path string, fields ...string) *browser {
	form := url.Values{}
	for i := 0; i < len(fields); i += 2 {
		form.Add(fields[i], fields[i+1])
	}
	return b.send(http.MethodPost, Path+path, form)
}

func (b *browser) send(method, target string, form url.Values) *browser {
	r, w := httptest.NewRequest(method, "https://example.org"+target, strings.NewReader(form.Encode())), httptest.NewRecorder()
	maps.Copy(r.Header, b.header)
	r.RemoteAddr = cmp.Or(b.remote, r.RemoteAddr)
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if b.cookie != "" {
		r.AddCookie(&http.Cookie{Name: cookieName, Value: b.cookie})
	}
	b.handler.ServeHTTP(w, r)
	for _, c := range w.Result().Cookies() {
		b.cookie = c.Value
	}
	if next := w.Header().Get("Location"); next != "" {
		return b.send(http.MethodGet, next, nil)
	}
	b.target = target
	b.status, b.path, b.body = w.Code, r.URL.Path, w.Body.String()
	if strings.HasPrefix(w.Header().Get("Content-Type"), "text/html") {
		if method == http.MethodPost && w.Code == http.StatusOK {
			b.Errorf("%s does not redirect, so a reload would repeat it", target)
		}
		if n := len(b.body) + len(testkit.Must(files.ReadFile("style.css"))); n > 30_000 {
			b.Errorf("%s has %d bytes with its style sheet", target, n)
		}
		if strings.Contains(b.body, "<script") || !strings.HasPrefix(w.Header().Get("Content-Security-Policy"), "default-src 'none'") {
			b.Errorf("%s can run a script", target)
		}
	}
	return b
}

func (b *browser) want(status int, text string) *browser {
	b.Helper()
	_, main, _ := strings.Cut(b.body, "<main")
	if b.status != status || !strings.Contains(html.UnescapeString(main), text) {
		b.Fatalf("%s: want %d and %q, got %d\n%s", b.path, status, text, b.status, cmp.Or(main, b.body))
	}
	return b
}

func (b *browser) wantLoggedOut() {
	b.Helper()
	b.get("").want(200, "Forgot your password?")
}

// readElement returns the text of the element with an id.
func (b *browser) readElement(id string) string {
	b.Helper()
	m := regexp.MustCompile(`id="` + id + `">([^<]+)`).FindStringSubmatch(b.body)
	if m == nil {
		b.Fatalf("no %s in\n%s", id, b.body)
	}
	return m[1]
}

func (b *browser) addApp(name, scope string) string {
	b.Helper()
	return b.post("apps/add", "name", name, "scope", scope, "password", password).want(200, "is added").readElement("secret")
}

func (b *browser) makeCode() string {
	b.Helper()
	return b.post("password/code", "password", password).want(200, "Your recovery code").readElement("secret")
}

type noThrottle struct{}

func (noThrottle) Try(_ context.Context, _ net.Addr, _ sasl.Credentials, check auth.Check) error {
	_, err := check(auth.Known)
	return err
}
