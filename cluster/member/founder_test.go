package member

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
)

// newRing makes a keyring as a node has it before init or join.
func newRing(t *testing.T) *keyring.Ring {
	t.Helper()
	dir := t.TempDir()
	testkit.NoError(t, keyring.CreateFileKey(filepath.Join(dir, "key")))
	r, err := keyring.Create(filepath.Join(dir, "keyring"), keyring.FileSource{Path: filepath.Join(dir, "key")})
	testkit.NoError(t, err)
	t.Cleanup(r.Close)
	return r
}

// founder is a begun cluster of one node that lets others join on a real
// TLS port.
type founder struct {
	*fakeNode
	ring *keyring.Ring
	id   Identity
	addr string
}

func found(t *testing.T) (*world, *founder) {
	t.Helper()
	ring := newRing(t)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(t, err)
	t.Cleanup(func() {
		if err := ln.Close(); err != nil {
			t.Error(err)
		}
	})
	id, err := Init(ring, "first", ln.Addr().String(), 2, 1)
	testkit.NoError(t, err)
	w := newWorld(t)
	w.now = time.Now()
	f := w.node(1, false)
	local, ok, err := LoadLocal(ring)
	if err != nil || !ok {
		t.Fatalf("identity after init: %v %v", ok, err)
	}
	f.id, f.local, f.m.Local, f.m.Self, f.m.Ring = id.Node, local, local, id.Node, ring
	w.on = map[cluster.NodeID]*fakeNode{id.Node: f}
	w.conf[0].leader = id.Node
	w.conf[0].servers = []Server{{ID: id.Node.String() + ".1", Node: id.Node, Voter: true}}
	testkit.NoError(t, f.step())
	keyDER, cert, ok := ring.Identity()
	if !ok {
		t.Fatal("no certificate after init")
	}
	key, err := x509.ParsePKCS8PrivateKey(keyDER)
	testkit.NoError(t, err)
	conf := &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{JoinALPN},
		Certificates: []tls.Certificate{{Certificate: [][]byte{cert, id.CA}, PrivateKey: key}},
	}
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return // closed at the end of the test
			}
			wg.Go(func() {
				tc := tls.Server(c, conf)
				if err := tc.HandshakeContext(t.Context()); err != nil {
					c.Close()
					return
				}
				state := tc.ConnectionState()
				exp, err := state.ExportKeyingMaterial(pki.ExporterLabel, nil, 32)
				if err != nil {
					t.Error(err)
				}
				f.m.ServeJoin(context.Background(), tc, exp)
			})
		}
	}()
	return w, &founder{f, ring, id, ln.Addr().String()}
}

func (f *founder) token(t *testing.T, ttl time.Duration) *pki.Token {
	t.Helper()
	tok, _, err := f.m.NewToken(t.Context(), ttl)
	testkit.NoError(t, err)
	// It goes through its text, as it does between operators.
	tok, err = pki.ParseToken(tok.Text())
	testkit.NoError(t, err)
	return tok
}

const joinerAddr = "192.0.2.2:7000"
