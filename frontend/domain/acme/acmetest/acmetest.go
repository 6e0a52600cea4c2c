// Package acmetest runs Pebble, Let's Encrypt's certificate authority for tests, in the test's
// process. Only tests import it.
package acmetest

import (
	"crypto/x509"
	"encoding/pem"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"testing"

	"github.com/letsencrypt/pebble/v2/ca"
	"github.com/letsencrypt/pebble/v2/db"
	"github.com/letsencrypt/pebble/v2/va"
	"github.com/letsencrypt/pebble/v2/wfe"
)

// Parts of the paths of Pebble's requests.
const (
	NewOrder  = "/order-plz"
	Challenge = "/chalZ/"
	Finalize  = "/finalize-order/"
	Download  = "/certZ/"
)

// Authority is a running Pebble. Only its profile "classic" gives a common name.
type Authority struct {
	Directory string // its URL
	// Roots trusts its HTTPS server and its certificates. RootFile has the same in PEM, the
	// issuing root first.
	Roots    *x509.CertPool
	RootFile string
	DB       *db.MemoryStore

	mu    sync.Mutex
	hook  func(http.ResponseWriter, *http.Request) bool
	paths []string
}

// Start runs an authority until the test ends. It asks the DNS server at resolver, and validates
// every order anew at the given ports. The test must not be parallel.
func Start(t *testing.T, resolver string, httpPort, tlsPort int) *Authority {
	t.Helper()
	t.Setenv("PEBBLE_VA_NOSLEEP", "1")
	t.Setenv("PEBBLE_WFE_NONCEREJECT", "0")
	quiet := log.New(io.Discard, "", 0)
	a := &Authority{
		DB:       db.NewMemoryStore(),
		Roots:    x509.NewCertPool(),
		RootFile: filepath.Join(t.TempDir(), "roots.pem"),
	}
	const life = 90 * 24 * 3600
	issuer := ca.New(quiet, a.DB, "", "ecdsa", 0, 1, map[string]ca.Profile{
		"classic": {ValidityPeriod: life, PromoteCommonName: true}, "tlsserver": {ValidityPeriod: life},
	})
	front := wfe.New(quiet, a.DB, va.New(quiet, httpPort, tlsPort, false, resolver, a.DB), issuer,
		[]string{"ca.example"}, false, false, 0, 0)
	// PEBBLE_AUTHZREUSE=0 still reuses an authorization in one order of 100, and the variable
	// takes no negative value (findings/pebble-reuses-authorizations.sh).
	reuse := reflect.ValueOf(&front).Elem().FieldByName("authzReusePercent")
	reflect.NewAt(reuse.Type(), reuse.Addr().UnsafePointer()).Elem().SetInt(-1)
	handler := front.Handler()
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		a.mu.Lock()
		hook := a.hook
		a.paths = append(a.paths, r.URL.Path)
		a.mu.Unlock()
		if hook == nil || !hook(w, r) {
			handler.ServeHTTP(w, r)
		}
	}))
	s.Config.ErrorLog = quiet
	s.StartTLS()
	t.Cleanup(s.Close)
	a.Directory = s.URL + wfe.DirectoryPath
	var text []byte
	for _, root := range []*x509.Certificate{issuer.GetRootCert(0).Cert, s.Certificate()} {
		a.Roots.AddCert(root)
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Raw})...)
	}
	if err := os.WriteFile(a.RootFile, text, 0o644); err != nil {
		t.Fatal(err)
	}
	return a
}

// Intercept sets a function that sees each request first and reports whether it has answered.
func (a *Authority) Intercept(hook func(http.ResponseWriter, *http.Request) bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.hook = hook
}

// Refuse makes the authority answer every request with a rate limit, until Intercept.
func (a *Authority) Refuse(retryAfter string) {
	a.Intercept(func(w http.ResponseWriter, _ *http.Request) bool {
		w.Header().Set("Content-Type", "application/problem+json")
		w.Header().Set("Retry-After", retryAfter)
		w.WriteHeader(http.StatusTooManyRequests)
		_, _ = io.WriteString(w, `{"type":"urn:ietf:params:acme:error:rateLimited","detail":"come back later"}`) // the client may be gone
		return true
	})
}

// Count returns the number of requests so far whose path begins with prefix.
func (a *Authority) Count(prefix string) (n int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, path := range a.paths {
		if strings.HasPrefix(path, prefix) {
			n++
		}
	}
	return n
}
