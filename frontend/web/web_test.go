package web

import (
	"context"
	"crypto/tls"
	"encoding/xml"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/message/brand"
)

type oneChallenge struct{}

func (oneChallenge) AnswerHTTP(_ context.Context, token string) (string, error) {
	return map[string]string{"token": "token.key"}[token], nil
}

func (oneChallenge) AnswerALPN(context.Context, string) (*tls.Certificate, error) {
	return nil, errors.New("none")
}

func newServer() *Server {
	return New(Config{
		Settings: func() Settings {
			provider := domain.Provider{Domain: "example.net", MailHost: "mail.example.net", MTASTS: "enforce"}
			return Settings{Provider: provider, HasUserPage: true}
		},
		Brand: func() brand.Provider {
			return brand.Provider{Name: `<Blåbär> & "Co" 100%s`, TermsURL: "https://example.net/terms?a=b&c='d'"}
		},
		Ports:      Ports{IMAPS: 993, IMAP: 143, Submission: 587, ManageSieve: 4190},
		Challenges: oneChallenge{}, Log: slog.New(slog.DiscardHandler),
	})
}

func fetch(s *Server, target string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	s.http.Handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, target, nil))
	return w
}

func TestDocuments(t *testing.T) {
	s := newServer()
	for _, c := range []struct{ target, mediaType, file string }{
		{"/", "text/html", "page.html"},
		{"/mail/config-v1.1.xml?emailaddress=anna@customer.example", "application/xml", "autoconfig.xml"},
		{"https://127.0.0.1:1/.well-known/autoconfig/mail/config-v1.1.xml", "application/xml", "autoconfig.xml"},
		{"/mail.mobileconfig?emailaddress=a%26b@customer.example", "application/x-apple-aspen-config", "mail.mobileconfig"},
	} {
		w := fetch(s, c.target)
		testkit.CheckGolden(t, "testdata/"+c.file, w.Body.Bytes())
		if !strings.HasPrefix(w.Header().Get("Content-Type"), c.mediaType) {
			t.Errorf("%s: %v", c.target, w.Header())
		}
	}
	policy, _ := s.cfg.Settings().Provider.FormatPolicy()
	for target, want := range map[string]string{
		"/.well-known/mta-sts.txt": policy, "/.well-known/acme-challenge/token": "token.key",
		"/.well-known/acme-challenge/other": "404 page not found\n", "/other": "404 page not found\n",
	} {
		if got := fetch(s, target).Body.String(); got != want {
			t.Errorf("%s: %q", target, got)
		}
	}
}

func TestDocumentsWithoutNameShowDomain(t *testing.T) {
	s := newServer()
	s.cfg.Brand = nil
	if page := fetch(s, "/").Body.String(); !strings.Contains(page, "for example.net</h1>") {
		t.Error(page)
	}
}

// FuzzProfile: an address is refused, or it appears as text and adds no element.
func FuzzProfile(f *testing.F) {
	for _, seed := range []string{"anna@example.org", "</string><key>x</key>@y", "å@ö.example", "a@\x00", "a@\uffff"} {
		f.Add(seed)
	}
	s := newServer()
	f.Fuzz(func(t *testing.T, address string) {
		w := fetch(s, "/mail.mobileconfig?emailaddress="+url.QueryEscape(address))
		if address = strings.TrimSpace(address); w.Code == http.StatusBadRequest || address == "" {
			return
		}
		var profile struct {
			Values []string `xml:"dict>array>dict>string"`
		}
		if err := xml.Unmarshal(w.Body.Bytes(), &profile); err != nil || len(profile.Values) != 13 || profile.Values[6] != address {
			t.Errorf("%q, %v", profile.Values, err)
		}
	})
}

func TestHandleSecure(t *testing.T) {
	for _, c := range []struct {
		proxy                             bool
		method, scheme, peer, from, proto string
		want                              string
	}{
		{false, "POST", "https", "192.0.2.1:5", "198.51.100.1", "", "200 192.0.2.1:5"},
		{false, "GET", "http", "192.0.2.1:5", "", "", "302 https://mail.example.net/account/x"},
		{false, "POST", "http", "192.0.2.1:5", "", "", "403 "},
		{false, "POST", "http", "127.0.0.1:5", "198.51.100.1", "https", "403 "},
		{true, "POST", "http", "192.0.2.1:5", "198.51.100.1", "https", "403 "},
		{true, "POST", "http", "127.0.0.1:5", "198.51.100.1", "http", "403 "},
		{true, "POST", "http", "127.0.0.1:5", "", "https", "403 "},
		{true, "POST", "http", "127.0.0.1:5", "203.0.113.9, 198.51.100.1", "https", "200 198.51.100.1:0"},
	} {
		s, seen := newServer(), ""
		s.cfg.BehindProxy = c.proxy
		s.HandleSecure("/account/", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { seen = r.RemoteAddr }))
		w, r := httptest.NewRecorder(), httptest.NewRequest(c.method, c.scheme+"://other.example/account/x", nil)
		r.RemoteAddr, r.Header = c.peer, http.Header{"X-Forwarded-For": {c.from}, "X-Forwarded-Proto": {c.proto}}
		s.mux.ServeHTTP(w, r)
		if got := fmt.Sprintf("%d %s%s", w.Code, seen, w.Header().Get("Location")); got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
		if hasHSTS := w.Header().Get("Strict-Transport-Security") == "max-age=31536000"; hasHSTS != (w.Code == http.StatusOK) {
			t.Errorf("%+v: HSTS is %t", c, hasHSTS)
		}
	}
}

// With a socket for the proxy, a local user on loopback cannot choose the client's address.
func TestProxySocket(t *testing.T) {
	s := newServer()
	s.cfg.BehindProxy, s.cfg.ProxySocket = true, true
	for local, want := range map[net.Addr]bool{&net.UnixAddr{}: true, &net.TCPAddr{}: false} {
		ctx := context.WithValue(t.Context(), http.LocalAddrContextKey, local)
		r := httptest.NewRequestWithContext(ctx, "GET", "/", nil)
		r.RemoteAddr, r.Header = "127.0.0.1:5", http.Header{"X-Forwarded-For": {"198.51.100.1"}}
		if _, trusted := s.findForwardedClient(r); trusted != want {
			t.Errorf("%T: trusted is %t", local, trusted)
		}
	}
}
