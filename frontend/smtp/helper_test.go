package smtp

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
)

var testTime = time.Date(2026, 11, 23, 21, 20, 0, 0, time.FixedZone("", 3600))

// world is the directory, the store and the users of a test.
type world struct {
	mu    sync.Mutex
	route map[string]error // by address; nil is account 1
	store func(to []commit.Recipient) []error
	mails []mail
	// suspended is account 1.
	suspended bool
	refreshes chan struct{} // nil, or gets a value from each Refresh
}

func (w *world) Refresh(ctx context.Context) error {
	if w.refreshes != nil {
		select {
		case w.refreshes <- struct{}{}:
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

type mail struct {
	raw      string
	msg      commit.Message
	prefixes []string
}

func (w *world) Route(ctx context.Context, local, domain string, size int64) (Recipient, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	user, _, _ := strings.Cut(local, "+")
	for i, name := range []string{"anna", "bo", "c d", "postmaster", "søren"} {
		if user == name && domain == "here.example" {
			return Recipient{Account: mailstore.AccountID(i + 1), Group: 1}, w.route[user]
		}
	}
	if err, ok := w.route[local+"@"+domain]; ok {
		return Recipient{}, err
	}
	if domain != "here.example" {
		return Recipient{}, ErrNotLocal
	}
	return Recipient{}, mailstore.ErrNoAddress
}

func (w *world) Owns(_ context.Context, a mailstore.AccountID, address string) (bool, error) {
	if address == "down@here.example" {
		return false, cluster.ErrUnavailable
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if a == 1 && w.suspended {
		return false, mailstore.ErrSuspended
	}
	return a == 1 && (address == "anna@here.example" || address == "alias@here.example"), nil
}

func (w *world) Deliver(_ context.Context, _ cluster.OpID, m *commit.Message, to []commit.Recipient) []error {
	w.mu.Lock()
	defer w.mu.Unlock()
	got := mail{raw: string(m.Raw), msg: *m}
	got.msg.Raw = nil
	for _, r := range to {
		got.prefixes = append(got.prefixes, string(r.Prefix))
	}
	errs := make([]error, len(to))
	if w.store != nil {
		errs = w.store(to)
	}
	for _, err := range errs {
		if err == nil {
			w.mails = append(w.mails, got)
			break
		}
	}
	return errs
}

func (w *world) got() []mail {
	w.mu.Lock()
	defer w.mu.Unlock()
	return append([]mail(nil), w.mails...)
}

var verifier = sync.OnceValue(func() *passwd.Verifier {
	v, err := passwd.NewVerifier([]byte("secret"))
	if err != nil {
		panic(err)
	}
	return v
})

func (w *world) Plain(_ context.Context, user, password string) (sasl.Identity, error) {
	switch {
	case user == "down":
		return sasl.Identity{}, cluster.ErrUnavailable
	case user == "suspended":
		return sasl.Identity{}, mailstore.ErrSuspended
	case user != "anna" || password != "secret":
		return sasl.Identity{}, sasl.ErrCredentials
	}
	return sasl.Identity{Account: 1, Address: "anna@here.example"}, nil
}

func (w *world) Scram(_ context.Context, user string) (*passwd.Verifier, sasl.Lock, sasl.Identity, error) {
	if user != "anna" {
		return nil, nil, sasl.Identity{}, sasl.ErrCredentials
	}
	return verifier(), nil, sasl.Identity{Account: 1, Address: "anna@here.example"}, nil
}

var testCert = sync.OnceValue(func() tls.Certificate { return testkit.NewCertificate("mx.here.example") })

func serverTLS() *tls.Config { return &tls.Config{Certificates: []tls.Certificate{testCert()}} }

func clientTLS() *tls.Config {
	pool := x509.NewCertPool()
	pool.AddCert(testCert().Leaf)
	return &tls.Config{RootCAs: pool, ServerName: "mx.here.example"}
}

// start serves a role for one test.
func start(t testing.TB, w *world, role Role, change func(*Config)) (*Server, string) {
	t.Helper()
	return startOn(t, w, role, change, func(l net.Listener) net.Listener { return l })
}

// startOn starts a server on a listener that wrap has changed.
func startOn(t testing.TB, w *world, role Role, change func(*Config), wrap func(net.Listener) net.Listener) (*Server, string) {
	t.Helper()
	cfg := Config{Role: role, Hostname: "mx.here.example", Directory: w, Deliverer: w, PostmasterDomain: "here.example",
		now: func() time.Time { return testTime }}
	if role == Submission {
		cfg.TLS = serverTLS()
		cfg.Auth = &sasl.Options{Auth: w}
		cfg.InsecureAuth = true
	}
	if change != nil {
		change(&cfg)
	}
	s, err := New(cfg)
	testkit.NoError(t, err)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(t, err)
	served := make(chan error, 1)
	go func() { served <- s.Serve(wrap(ln)) }()
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := s.Shutdown(ctx); err != nil {
			t.Errorf("Shutdown: %v", err)
		}
		if err := <-served; !errors.Is(err, ErrClosed) {
			t.Errorf("Serve: %v", err)
		}
		// A BDAT whose client is gone ends beside its connection.
		testkit.WaitUntil(t, 20*time.Second, "memory is given back", func() bool { return s.Stats().Memory.Used == 0 })
	})
	return s, ln.Addr().String()
}

// traced is how a message stands behind the end of its trace fields.
func traced(message string) string {
	if lacksHeader([]byte(message)) {
		message = "\r\n" + message
	}
	return "+0100\r\n" + message
}

// client is one conversation.
type client struct {
	t  testing.TB
	nc net.Conn
	r  *bufio.Reader
}

func dial(t testing.TB, addr string) *client {
	t.Helper()
	nc, err := net.Dial("tcp", addr)
	testkit.NoError(t, err)
	c := &client{t: t}
	c.use(nc)
	t.Cleanup(func() { nc.Close() })
	return c
}

func (c *client) use(nc net.Conn) {
	c.nc, c.r = nc, bufio.NewReader(nc)
	testkit.NoError(c.t, nc.SetDeadline(time.Now().Add(time.Minute)))
}

func (c *client) send(s string) {
	c.t.Helper()
	if _, err := c.nc.Write([]byte(s)); err != nil {
		c.t.Fatalf("write: %v", err)
	}
}

// reply reads one reply, all its lines.
func (c *client) reply() string {
	c.t.Helper()
	var b strings.Builder
	for {
		line, err := c.r.ReadString('\n')
		if err != nil {
			return b.String() + "EOF"
		}
		b.WriteString(line)
		if len(line) < 4 || line[3] != '-' {
			return b.String()
		}
	}
}

// want reads one reply for each prefix.
func (c *client) want(prefixes ...string) {
	c.t.Helper()
	for _, p := range prefixes {
		if got := c.reply(); !strings.HasPrefix(got, p) {
			c.t.Fatalf("got %q, want %q", got, p)
		}
	}
}

// talk runs a script: "C: " lines are sent, "S: " lines are prefixes of
// replies. "\n" within a C line is CRLF.
func (c *client) talk(script string) {
	c.t.Helper()
	for _, line := range strings.Split(strings.TrimSpace(script), "\n") {
		line = strings.TrimSpace(line)
		switch {
		case strings.HasPrefix(line, "C: "):
			c.send(strings.ReplaceAll(line[3:], `\n`, "\r\n") + "\r\n")
		case line == "C:":
			c.send("\r\n")
		case strings.HasPrefix(line, "S: "):
			if got := c.reply(); !strings.HasPrefix(got, line[3:]) {
				c.t.Fatalf("got %q, want %q", got, line)
			}
		}
	}
}

func (c *client) startTLS() tls.ConnectionState {
	c.t.Helper()
	c.talk("C: STARTTLS\nS: 220 2.0.0")
	tc := tls.Client(c.nc, clientTLS())
	testkit.NoError(c.t, tc.Handshake())
	c.use(tc)
	return tc.ConnectionState()
}

func (*world) CheckReserve(context.Context, cluster.GroupID, mailstore.AccountID) error { return nil }

// discard stores nothing.
type discard struct{ *world }

func (d discard) Deliver(_ context.Context, _ cluster.OpID, _ *commit.Message, to []commit.Recipient) []error {
	return make([]error, len(to))
}
