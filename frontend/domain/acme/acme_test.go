package acme

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	wire "github.com/mholt/acmez/v3/acme"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/dns/dnstest"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/domain/acme/acmetest"
	"altmail.se/altmail/frontend/web"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

const mailHost = "mail.example.net"

var ownNames = []string{"autoconfig.example.net", mailHost, "mta-sts.example.net", "node1.example.net"}

// world is one node, its authority and DNS.
type world struct {
	*testing.T
	*Manager
	stack     *storetest.Stack
	dns       *dnstest.Server
	ca        *acmetest.Authority
	ports     [2]int
	directory atomic.Value
	stolen    atomic.Uint32
	pending   atomic.Int32 // how often IsTLSAPending still returns true
	file      atomic.Bool
	running   atomic.Bool
	extra     atomic.Value // []string
}

// newWorld starts a node that does not lead yet. Without plain, its port 80 refuses connections.
func newWorld(t *testing.T, plain bool) *world {
	w := &world{T: t, stack: storetest.New(t), dns: dnstest.Start(t, "")}
	var listeners [2]net.Listener
	for i := range listeners {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		testkit.NoError(t, err)
		listeners[i], w.ports[i] = l, l.Addr().(*net.TCPAddr).Port
	}
	w.ca = acmetest.Start(t, w.dns.Addr, w.ports[0], w.ports[1])
	w.directory.Store(w.ca.Directory)
	roots := w.ca.Roots // the HTTPS servers of all test authorities have the same certificate
	log := slog.New(slog.NewTextHandler(t.Output(), nil))
	var err error
	w.Manager, err = New(Config{
		Lookup: w.stack.Lookup, Commit: w.stack.Commit, Ring: w.stack.Ring, Log: log, Self: "a",
		Groups: &storetest.Neighbors{Groups: w.stack, Leads: w.running.Load},
		Settings: func() Settings {
			extra, _ := w.extra.Load().([]string)
			return Settings{
				Directory: w.directory.Load().(string), Contact: "you@example.org",
				Domain: "example.net", MailHost: mailHost, ExtraHosts: extra,
			}
		},
		Describe: func() Node {
			n := Node{Host: "node1.example.net", Addresses: []netip.Addr{netip.MustParseAddr("127.0.0.1")}, HTTP: true, ALPN: true}
			if w.file.Load() {
				n.FileKey = make([]byte, sha256.Size)
			}
			return n
		},
		Members:       func() (map[string]bool, error) { return map[string]bool{"a": true}, nil },
		IsTLSAPending: func(context.Context, []byte) (bool, error) { return w.pending.Add(-1) >= 0, nil },
		Domains: &domain.Service{
			StolenEpoch: func() (uint32, error) { return w.stolen.Load(), nil },
			Resolver:    func() (*dns.Resolver, error) { return dns.New(w.dns.Addr) },
			DNS: func() domain.DNSSettings {
				return domain.DNSSettings{Forbidden: func(a netip.Addr) bool { return !a.IsLoopback() }}
			},
		},
		Dial: new(net.Dialer).DialContext, Roots: func() (*x509.CertPool, error) { return roots, nil },
	})
	testkit.NoError(t, err)
	server := web.New(web.Config{Settings: func() web.Settings { return web.Settings{} }, TLS: &tls.Config{}, Challenges: w.Manager, Log: log})
	var wg sync.WaitGroup
	if plain {
		wg.Go(func() { _ = server.ServePlain(listeners[0]) }) // a failure fails the orders
	} else {
		listeners[0].Close()
	}
	wg.Go(func() { _ = server.ServeTLS(listeners[1]) })
	runner := job.Runner{Log: log}
	orders := job.Job{Step: w.Step, Reset: w.StopOrders, Wake: w.Wakeups(), Gap: 100 * time.Millisecond}
	wg.Go(func() { <-runner.Start(t.Context(), orders) })
	t.Cleanup(func() {
		testkit.NoError(t, server.Shutdown(context.Background()))
		wg.Wait()
	})
	return w
}

func (w *world) publish(names ...string) {
	for _, name := range names {
		w.dns.Add(name + " A 127.0.0.1")
	}
}

func (w *world) await(what string, cond func() bool) {
	w.Helper()
	tick, limit := time.NewTicker(20*time.Millisecond), time.After(time.Minute)
	defer tick.Stop()
	for !cond() {
		w.Notify()
		select {
		case <-tick.C:
		case <-limit:
			rows, err := w.List()
			w.Fatalf("timed out: %s: %+v %v %q", what, rows, err, w.ListWarnings())
		}
	}
}

func (w *world) awaitProblem(name, text string) {
	w.Helper()
	w.await(name+": "+text, func() bool {
		rows, err := w.List()
		return err == nil && slices.ContainsFunc(rows, func(r Status) bool { return r.Name == name && strings.Contains(r.Problem, text) })
	})
}

// awaitValid waits until each name has a certificate of the current authority.
func (w *world) awaitValid(names ...string) {
	w.Helper()
	for _, name := range names {
		w.await("a certificate for "+name, func() bool {
			c := w.FindCertificate(name)
			return c != nil && w.ca.DB.GetCertificateByDER(c.Leaf.Raw) != nil && c.Leaf.Subject.CommonName == name
		})
	}
}

func (w *world) listKeys() [][sha256.Size]byte {
	w.Helper()
	c, err := w.DescribeForDNS(w.Context())
	testkit.NoError(w, err)
	return c.Keys
}

func digestKey(c *tls.Certificate) [sha256.Size]byte {
	return sha256.Sum256(c.Leaf.RawSubjectPublicKeyInfo)
}

func TestFromSetupToAnotherAuthority(t *testing.T) {
	testkit.MarkSlow(t)
	w := newWorld(t, true)
	for _, domain := range []string{"good.example", "silent.example", "elsewhere.example", "blocked.example"} {
		w.stack.AddAccount("anna@"+domain, "secret")
	}
	forDNS, err := w.DescribeForDNS(t.Context())
	testkit.NoError(t, err)
	standIn, err := w.MakeStandIn(ownNames)
	testkit.NoError(t, err)
	if len(forDNS.Keys) != 1 || forDNS.Keys[0] != digestKey(standIn) || !slices.Equal(forDNS.Issuers, []string{"ca.example"}) {
		t.Fatalf("before any order: %+v", forDNS)
	}
	w.standIn.Store(nil)
	if again, err := w.MakeStandIn(ownNames); err != nil || !again.Leaf.Equal(standIn.Leaf) {
		t.Errorf("a restart changes the stand-in: %v", err)
	}

	w.dns.Add(mailHost + " A 192.0.2.1\nmta-sts.elsewhere.example A 192.0.2.1")
	w.running.Store(true)
	w.awaitProblem(mailHost, "not among the addresses")
	w.awaitProblem("node1.example.net", "DNS has no address")
	if n := w.ca.Count(acmetest.NewOrder); n != 0 || len(w.ListWarnings()) != len(ownNames) {
		t.Errorf("before publication: %d orders, warnings %q", n, w.ListWarnings())
	}

	testkit.NoError(t, w.ca.DB.AddBlockedDomain("blocked.example"))
	w.dns.Remove(mailHost)
	w.publish(append(ownNames, "mta-sts.blocked.example")...)
	w.dns.Add("mta-sts.good.example CNAME " + mailHost)
	w.awaitValid(append(ownNames, "mta-sts.good.example")...)
	w.awaitProblem("mta-sts.blocked.example", "rejectedIdentifier")
	w.await("a warning about the blocked name alone", func() bool {
		_, err := w.Renew(t.Context(), "")
		lines := w.ListWarnings()
		return err == nil && len(lines) == 1 && strings.Contains(lines[0].Text, "no certificate: 1;")
	})
	if rows, err := w.List(); err != nil || len(rows) != len(ownNames)+2 {
		t.Errorf("unpublished names are listed: %+v, %v", rows, err)
	}

	// A new leader asks the authority, which wants an early renewal.
	before, err := w.readName(mailHost)
	testkit.NoError(t, err)
	testkit.NoError(t, w.ca.DB.SetARIResponse(w.FindCertificate(mailHost).Leaf.SerialNumber, `{"suggestedWindow":{"start":"2020-01-01T00:00:00Z","end":"2020-01-02T00:00:00Z"}}`))
	w.directory.Store("")
	w.await("no orders", func() bool { return w.FindCertificate(mailHost) != nil && len(w.ListWarnings()) == 0 })
	testkit.NoError(t, w.changeState(t.Context(), func(st *state) { _, st.AccountKey, err = generateKeys() }))
	w.directory.Store(w.ca.Directory)
	w.await("an early renewal", func() bool {
		r, err := w.readName(mailHost)
		return err == nil && r.RenewAt.Equal(before.Current.Obtained.Add(time.Hour))
	})

	w.ca = acmetest.Start(t, w.dns.Addr, w.ports[0], w.ports[1])
	w.directory.Store(w.ca.Directory)
	w.awaitValid(ownNames...)
	if !slices.Equal(w.listKeys(), forDNS.Keys) || digestKey(w.FindCertificate(mailHost)) != forDNS.Keys[0] {
		t.Error("another authority changed the key")
	}

	w.ca.Refuse("3600")
	_, err = w.Renew(t.Context(), mailHost)
	testkit.NoError(t, err)
	w.awaitProblem(mailHost, "come back later")
	r, err := w.readName(mailHost)
	testkit.NoError(t, err)
	if r.Failure.RetryAt.Sub(r.Current.Obtained) < time.Hour || w.FindCertificate(mailHost) == nil {
		t.Errorf("after a rate limit: %+v", r.Failure)
	}
	for days, want := range map[int]bool{20: true, 40: false} {
		lines, err := w.listWarnings(w.cfg.Settings(), r.Current.Expires.AddDate(0, 0, -days))
		if got := strings.Contains(strings.Join(condition.ListTexts(lines), "\n"), mailHost+" is not being renewed"); got != want || err != nil {
			t.Errorf("%d days before expiry: %q, %v", days, lines, err)
		}
	}
	if w.file.Store(true); w.listKeys() != nil {
		t.Error("TLSA records are offered although a file has another key")
	}
}

func TestExtraHostsFailAlone(t *testing.T) {
	testkit.MarkSlow(t)
	const good, absent, refused = "imap.example.org", "pop.example.net", "smtp.blocked.example"
	w := newWorld(t, true)
	testkit.NoError(t, w.ca.DB.AddBlockedDomain("blocked.example"))
	w.extra.Store([]string{good, absent, refused, mailHost})
	w.publish(slices.Concat(ownNames, []string{good, refused})...)
	w.running.Store(true)
	w.awaitValid(slices.Concat(ownNames, []string{good})...)
	w.awaitProblem(absent, "DNS has no address")
	w.await("repeated refusals", func() bool {
		_, err := w.Renew(t.Context(), refused)
		testkit.NoError(t, err)
		r, err := w.readName(refused)
		return err == nil && r.Failure.Count > warnAfter
	})
	const help = " has no certificate yet; altmail certificate list shows why"
	if got := condition.ListTexts(w.ListWarnings()); !slices.Equal(got, []string{absent + help, refused + help}) {
		t.Errorf("warnings: %q", got)
	}

	// A name that has left DNS keeps its certificate, and the mail host is renewed without it.
	w.dns.Remove(good)
	old := w.FindCertificate(mailHost)
	for _, name := range []string{good, mailHost} {
		_, err := w.Renew(t.Context(), name)
		testkit.NoError(t, err)
	}
	w.awaitProblem(good, "DNS has no address")
	w.await("a renewal", func() bool { return !w.FindCertificate(mailHost).Leaf.Equal(old.Leaf) })
	w.awaitValid(good)
	for _, name := range []string{good, absent} {
		if r, err := w.readName(name); err != nil || r.Failure.Count > 0 {
			t.Errorf("%s was ordered although DNS lacks it: %+v, %v", name, r.Failure, err)
		}
	}

	w.extra.Store([]string{})
	if got := w.ListWarnings(); len(got) > 0 {
		t.Errorf("warnings without extra hosts: %q", got)
	}
}

func TestFallbackAndTheft(t *testing.T) {
	testkit.MarkSlow(t)
	w := newWorld(t, false)
	w.publish(ownNames...)
	w.running.Store(true)
	w.awaitProblem(mailHost, "http-01: ")
	w.awaitValid(ownNames...)
	old := w.FindCertificate(mailHost)
	before, err := w.readState()
	testkit.NoError(t, err)
	oldAccount, err := parseKey(before.AccountKey)
	testkit.NoError(t, err)
	w.dns.Add(fmt.Sprintf("_25._tcp.%s TLSA 3 1 1 %x", mailHost, digestKey(old)))

	w.stolen.Store(uint32(w.stack.Ring.CurrentRoot()))
	if len(w.listKeys()) != 1 {
		t.Error("a new key is sealed under the stolen root key")
	}
	epoch, err := w.stack.Ring.NewRoot()
	testkit.NoError(t, errors.Join(err, w.stack.Ring.UseRoot(epoch)))
	w.await("the end of the old account", func() bool {
		a, err := w.ca.DB.GetAccountByKey(oldAccount.signer.Public())
		return err == nil && a.Status == wire.StatusDeactivated
	})
	w.awaitProblem(mailHost, "waits for its TLSA record")
	// The old certificate belongs to the old account, so this order cannot name it.
	_, err = w.Renew(t.Context(), mailHost)
	testkit.NoError(t, err)
	w.await("a renewal", func() bool { return !w.FindCertificate(mailHost).Leaf.Equal(old.Leaf) })
	keys, renewed := w.listKeys(), w.FindCertificate(mailHost)
	if len(keys) != 2 || keys[0] != digestKey(old) || digestKey(renewed) != keys[0] || !strings.Contains(w.ListWarnings()[0].Text, "publish the TLSA") {
		t.Fatalf("while DNS has only the old key: %x, %q", keys, w.ListWarnings())
	}

	w.pending.Store(4) // it outlasts the TTL
	w.dns.Add(fmt.Sprintf("_25._tcp.%s 1 TLSA 3 1 1 %x", mailHost, keys[1]))
	w.await("the end of the warnings", func() bool {
		if c := w.FindCertificate(mailHost); c == nil || w.ca.DB.GetRevokedCertificateByDER(c.Leaf.Raw) != nil {
			t.Fatal("no valid certificate is served")
		}
		return len(w.ListWarnings()) == 0
	})
	if w.pending.Load() >= 0 {
		t.Error("the key was changed while its TLSA record was pending")
	}
	if !slices.Equal(w.listKeys(), keys[1:]) || digestKey(w.FindCertificate(mailHost)) != keys[1] {
		t.Error("the stolen key is still in use")
	}
	if w.ca.DB.GetRevokedCertificateByDER(old.Leaf.Raw) == nil || w.ca.DB.GetRevokedCertificateByDER(renewed.Leaf.Raw) == nil {
		t.Error("a certificate of the stolen key is not revoked")
	}
}

// Let's Encrypt issues five certificates for a name in a week, so a failed download must not
// lead to a new order.
func TestOrderOutlastsAnOutage(t *testing.T) {
	testkit.MarkSlow(t)
	w := newWorld(t, true)
	w.publish(mailHost)
	w.ca.Intercept(func(reply http.ResponseWriter, r *http.Request) bool {
		download := strings.HasPrefix(r.URL.Path, acmetest.Download)
		if download {
			http.Error(reply, "maintenance", http.StatusBadGateway)
		}
		return download
	})
	w.running.Store(true)
	w.awaitProblem(mailHost, "maintenance")
	w.ca.Intercept(nil)
	w.awaitValid(mailHost)
	w.await("no open order", func() bool { orders, err := w.readOrders(); return err == nil && len(orders) == 0 })
	if n := w.ca.Count(acmetest.Finalize); n != 1 {
		t.Errorf("%d certificates were issued", n)
	}

	// A mistyped directory shows long before the certificate expires.
	w.directory.Store(w.ca.Directory + "x")
	w.await("a warning", func() bool {
		_, err := w.Renew(t.Context(), "")
		return err == nil && strings.Contains(strings.Join(condition.ListTexts(w.ListWarnings()), "\n"), mailHost+" is not being renewed")
	})
}

// A backup from before a theft has an account that was deactivated since, and a revoked key.
func TestRestoreOfStolenKeys(t *testing.T) {
	testkit.MarkSlow(t)
	w := newWorld(t, true)
	w.publish(mailHost)
	w.running.Store(true)
	w.awaitValid(mailHost)
	old := w.FindCertificate(mailHost)
	st, err := w.readState()
	testkit.NoError(t, err)
	testkit.NoError(t, (&leader{Manager: w.Manager, ctx: t.Context()}).closeAccount(w.ca.Directory, st.AccountKey))
	w.await("a certificate with a new key", func() bool {
		if st, err := w.readState(); err != nil || st.SwitchAt.IsZero() {
			_, err = w.Renew(t.Context(), mailHost)
			testkit.NoError(t, err)
		}
		return digestKey(w.FindCertificate(mailHost)) != digestKey(old)
	})
}

func TestAtMostFiveFailedValidationsAnHour(t *testing.T) {
	var r nameRecord
	times := []time.Time{time.Unix(0, 0)}
	for i := range 200 {
		r.noteFailure("d", &proofError{r.Challenge, errors.New("refused")}, time.Time{}, times[i])
		if times = append(times, r.Failure.RetryAt); i >= 5 && times[i].Sub(times[i-5]) <= time.Hour {
			t.Fatalf("six failures from %v to %v", times[i-5], times[i])
		}
	}
}

func TestRecordBytes(t *testing.T) {
	at, b := time.Unix(1800000000, 0).UTC(), []byte{1}
	cert := issued{"d", [][]byte{b}, b, at, at}
	const when, certText = `"2027-01-15T08:00:00Z"`, `{"directory":"d","chain":["AQ=="],"key":"AQ==","obtained":"2027-01-15T08:00:00Z","expires":"2027-01-15T08:00:00Z"}`
	for want, value := range map[string]any{
		`{"key":"AQ==","account_key":"AQ==","directory":"d","issuers":["i"],"requests":["n"],"failing":1,"stolen_epoch":2,"next_key":"AQ==","switch_at":` + when +
			`,"stolen_keys":["AQ=="],"stolen_accounts":["AQ=="]}`: state{b, b, "d", []string{"i"}, []string{"n"}, 1, 2, b, at, [][]byte{b}, [][]byte{b}},
		`{"host":"h","addresses":["::1"],"http":true,"alpn":true,"file_key":"AQ=="}`: Node{"h", []netip.Addr{netip.IPv6Loopback()}, true, true, b},
		`{"directory":"d","url":"u","challenge":"c","token":"t","answer":"a"}`:       openOrder{"d", "u", "c", "t", "a"},
		`{"name":"n","current":` + certText + `,"renew_at":` + when + `,"former":[` + certText + `],"challenge":"c","obstacle":"o",` +
			`"failure":{"directory":"d","reason":"r","count":2,"validations":1,"retry_at":` + when + `}}`: nameRecord{"n", cert, at, []issued{cert}, "c", "o", failure{"d", "r", 2, 1, at}},
	} {
		if got, err := json.Marshal(value); err != nil || string(got) != want {
			t.Errorf("got  %s\nwant %s\n%v", got, want, err)
		}
	}
}

func FuzzParseChain(f *testing.F) {
	now := time.Unix(1800000000, 0)
	c, err := pki.SelfSigned([]string{mailHost}, now)
	testkit.NoError(f, err)
	key, text := digestKey(c), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Leaf.Raw})
	f.Add(text, mailHost)
	f.Add(text, "other.example")
	f.Add([]byte("no"), mailHost)
	f.Fuzz(func(t *testing.T, text []byte, name string) {
		cert, err := parseChain(text, name, key[:], now)
		if err != nil {
			return
		}
		if leaf, err := x509.ParseCertificate(cert.Chain[0]); err != nil || leaf.VerifyHostname(name) != nil || !bytes.Equal(leaf.RawSubjectPublicKeyInfo, c.Leaf.RawSubjectPublicKeyInfo) {
			t.Errorf("accepted a certificate that cannot be served: %v", err)
		}
	})
}

func TestOwnedDomainGetsNoCertificate(t *testing.T) {
	testkit.MarkSlow(t)
	w := newWorld(t, true)
	owner := w.stack.AddAccount("anna@good.example", "secret")
	testkit.NoError(t, w.stack.Commit.ChangeDomainSettings(t.Context(), "own.example", func(s *lookup.DomainSettings) error {
		*s = lookup.DomainSettings{Owner: owner, Name: "own.example"}
		return nil
	}))
	w.publish("mta-sts.own.example", "autoconfig.own.example", "mta-sts.good.example")
	w.running.Store(true)
	w.awaitValid("mta-sts.good.example")
	if n := w.ca.Count(acmetest.NewOrder); n != 1 {
		t.Errorf("%d orders, want only that for the operator's domain", n)
	}
	if _, err := w.Renew(t.Context(), "own.example"); err == nil {
		t.Error("the domain's certificates can be asked for")
	}
}
