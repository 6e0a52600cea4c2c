package transport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/pki"
)

// TestEviction: the directory admits peers (H6). The CA's signature alone admits to nothing; an
// evicted node is cut and not let in again, in either direction.
func TestEviction(t *testing.T) {
	w := newWorld(t)
	a, b := w.pair()
	a.Handle(cluster.MethodForward, echo)
	b.Handle(cluster.MethodForward, echo)
	ctx := t.Context()
	testkit.Must(a.Call(ctx, b.id, cluster.MethodForward))
	testkit.Must(b.Call(ctx, a.id, cluster.MethodForward))
	w.evict(b.id)
	a.Disconnect(b.id)
	testkit.WaitUntil(t, time.Minute, "connections are cut", func() bool { return a.Stats().Open == 0 && b.Stats().Open == 0 })
	for range 50 {
		// The error lets the node detect its eviction.
		if _, err := b.Call(ctx, a.id, cluster.MethodForward); !errors.Is(err, ErrNotSent) || !errors.Is(err, cluster.ErrNotMember) {
			t.Fatalf("evicted node's call: %v", err)
		}
		if _, err := a.Call(ctx, b.id, cluster.MethodForward); !errors.Is(err, ErrNotSent) {
			t.Fatalf("call to an evicted node: %v", err)
		}
	}

	// The right id with another key of the same CA.
	cfg := w.config(3)
	forged, _ := identity(t, w.ca, cfg.Self)
	cfg.Certificate = func() (*tls.Certificate, error) { return forged, nil }
	c := w.start(cfg)
	if _, err := c.Call(ctx, a.id, cluster.MethodForward); !errors.Is(err, ErrNotSent) {
		t.Fatalf("call with a foreign key: %v", err)
	}
	if _, err := a.Call(ctx, c.id, cluster.MethodForward); !errors.Is(err, ErrNotSent) || !errors.Is(err, cluster.ErrNotMember) {
		t.Fatalf("call to a foreign key: %v", err)
	}
}

// TestOtherCluster: another incarnation is refused with a clear line. Each recovery starts a new
// incarnation (R23).
func TestOtherCluster(t *testing.T) {
	w := newWorld(t)
	a := w.start(w.config(1))
	old := w.config(2)
	oldCA := testkit.Must(pki.NewCA("test.0", time.Now()))
	cert, _ := identity(t, oldCA, old.Self)
	old.ClusterID = "test.0"
	old.CAs = []*x509.Certificate{oldCA.Cert()}
	old.Certificate = func() (*tls.Certificate, error) { return cert, nil }
	b := w.start(old)
	if _, err := b.Call(t.Context(), a.id, cluster.MethodPing); !errors.Is(err, pki.ErrCluster) || !errors.Is(err, ErrNotSent) {
		t.Fatalf("old node's call: %v", err)
	}
	if _, err := a.Call(t.Context(), b.id, cluster.MethodPing); !errors.Is(err, pki.ErrCluster) {
		t.Fatalf("call to an old node: %v", err)
	}
	if s := w.log.String(); !strings.Contains(s, "node refused") || !strings.Contains(s, pki.ErrCluster.Error()) {
		t.Fatalf("no clear line is logged: %s", s)
	}
}

// TestSuperseded: an old node learns that it is superseded when it calls a node of the
// newer incarnation (H18). The newer node is not notified.
func TestSuperseded(t *testing.T) {
	w := newWorld(t)
	w.ca = testkit.Must(pki.NewCA("ab.2", time.Now()))
	cfg := w.config(1)
	cfg.ClusterID = "ab.2"
	old := w.config(2)
	oldCA := testkit.Must(pki.NewCA("ab.1", time.Now()))
	proof := testkit.Must(oldCA.Succession(w.ca.Cert(), time.Now()))
	chain := testkit.Must(cfg.Certificate())
	cfg.Certificate = func() (*tls.Certificate, error) {
		c := *chain
		c.Certificate = append(c.Certificate[:len(c.Certificate):len(c.Certificate)], proof)
		return &c, nil
	}
	cfg.Superseded = func(id string) { t.Errorf("the newer one was told of %s", id) }
	cert, _ := identity(t, oldCA, old.Self)
	told := make(chan string, 16)
	old.ClusterID = "ab.1"
	old.CAs = []*x509.Certificate{oldCA.Cert()}
	old.Certificate = func() (*tls.Certificate, error) { return cert, nil }
	old.Superseded = func(id string) { told <- id }
	cfg.Join = func(context.Context, net.Conn, []byte) {}
	old.Join = cfg.Join
	a, b := w.start(cfg), w.start(old)
	if _, err := b.Call(t.Context(), a.id, cluster.MethodPing); !errors.Is(err, ErrNotSent) {
		t.Fatalf("a call to the newer incarnation: %v", err)
	}
	if id := <-told; id != "ab.2" {
		t.Fatalf("told of %s", id)
	}

	// The same, asked from outside.
	for _, c := range []struct {
		addr string
		ca   *pki.CA
		want string
	}{{b.addr, oldCA, "ab.1"}, {a.addr, oldCA, "ab.2"}, {a.addr, w.ca, "ab.2"}, {b.addr, w.ca, ""}} {
		if got, err := Who(t.Context(), c.addr, c.ca.Cert()); got != c.want || (err == nil) != (c.want != "") {
			t.Errorf("%s answers as %q, want %q: %v", c.addr, got, c.want, err)
		}
	}
}

// TestOwnID: a copy of this node's data elsewhere is not talked to.
func TestOwnID(t *testing.T) {
	w := newWorld(t)
	a := w.start(w.config(1))
	copyOf := a.cfg
	twin := testkit.Must(New(copyOf))
	defer func() { testkit.NoError(t, twin.Close()) }()
	if _, err := twin.dial(t.Context(), nodeID(2), alpnRPC); !errors.Is(err, errNoAddr) {
		t.Fatal(err)
	}
	w.setAddr(nodeID(2), a.addr)
	if _, err := twin.Call(t.Context(), nodeID(2), cluster.MethodPing); !errors.Is(err, ErrNotSent) || !errors.Is(err, ErrAddress) {
		t.Fatalf("call to a twin: %v", err)
	}
}

// TestWrongAddress: a stale address leads to no misdirected call.
func TestWrongAddress(t *testing.T) {
	w := newWorld(t)
	a, b := w.pair()
	cfg := w.config(3)
	w.setAddr(cfg.Self, b.addr)
	if _, err := a.Call(t.Context(), cfg.Self, cluster.MethodPing); !errors.Is(err, ErrAddress) || !errors.Is(err, ErrNotSent) {
		t.Fatalf("stale address: %v", err)
	}
}

func TestJoin(t *testing.T) {
	w := newWorld(t)
	cfg := w.config(1)
	tok := testkit.Must(pki.NewToken([]string{"x:1"}, pki.Fingerprint(w.ca.Cert().Raw)))
	verifier := testkit.Must(tok.Verifier())
	cfg.Join = func(ctx context.Context, conn net.Conn, exporter []byte) {
		msg := make([]byte, 32+3)
		if _, err := io.ReadFull(conn, msg); err != nil {
			t.Error(err)
			return
		}
		answer := "no"
		if pki.VerifyProof(&verifier, exporter, msg[32:], msg[:32]) {
			answer = "ok"
		}
		if _, err := conn.Write([]byte(answer)); err != nil {
			t.Error(err)
		}
	}
	a := w.start(cfg)
	dial := func(n *testNode) (*tls.Conn, error) {
		return tls.Dial("tcp", n.addr, &tls.Config{NextProtos: []string{alpnJoin}, InsecureSkipVerify: true})
	}
	jc := testkit.Must(dial(a))
	defer jc.Close()
	var shown [][]byte
	for _, c := range jc.ConnectionState().PeerCertificates {
		shown = append(shown, c.Raw)
	}
	if _, p, err := pki.VerifyPinned(shown, tok.CA, time.Now()); err != nil || p.NodeID != a.id.String() {
		t.Fatalf("joined at %v: %v", p, err)
	}
	proof := testkit.Must(tok.Prove(testkit.Must(exportJoin(jc)), []byte("csr")))
	testkit.Must(jc.Write(append(proof[:], "csr"...)))
	if got := testkit.Must(io.ReadAll(jc)); string(got) != "ok" {
		t.Fatalf("answer %q", got)
	}
	b := w.start(w.config(2))
	if c, err := dial(b); err == nil {
		c.Close()
		t.Fatal("a node without join handler took a join")
	}
}

// TestStrangers: no certificate, no TLS, a client of another protocol, and one
// that says nothing.
func TestStrangers(t *testing.T) {
	w := newWorld(t)
	a := w.start(w.config(1))
	cert, _ := identity(t, w.ca, nodeID(9))
	for name, cfg := range map[string]*tls.Config{
		"no certificate": {NextProtos: []string{alpnRPC}},
		"not a member":   {NextProtos: []string{alpnRPC}, Certificates: []tls.Certificate{*cert}},
		"TLS 1.2":        {NextProtos: []string{alpnRPC}, MaxVersion: tls.VersionTLS12},
		"other protocol": {NextProtos: []string{"h2"}},
		"no protocol":    {Certificates: []tls.Certificate{*cert}},
	} {
		cfg.InsecureSkipVerify = true
		c, err := tls.Dial("tcp", a.addr, cfg)
		if err == nil {
			_, err = c.Read(make([]byte, 1))
			c.Close()
		}
		if err == nil {
			t.Errorf("%s: was answered", name)
		}
	}
	c := testkit.Must(net.Dial("tcp", a.addr))
	testkit.Must(c.Write([]byte("GET / HTTP/1.1\r\n\r\n")))
	if _, err := io.ReadAll(c); err != nil && !errors.Is(err, net.ErrClosed) && !strings.Contains(err.Error(), "reset") {
		t.Error(err)
	}
	c.Close()
	testkit.WaitUntil(t, time.Minute, "all refusals are counted", func() bool { return a.Stats().Refused >= 6 })
	if n := a.Stats().Open; n != 0 {
		t.Errorf("%d connections stay open", n)
	}
}
