package acme

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
)

// TestCertificateRenewed: a node serves the current certificate files, and never a
// mismatched pair.
func TestCertificateRenewed(t *testing.T) {
	dir := t.TempDir()
	certFile, keyFile := filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
	write := func(path, kind string, der []byte) {
		testkit.NoError(t, os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600))
	}
	issue := func() (cert, key []byte) {
		c, err := pki.SelfSigned([]string{"mx.here.example"}, time.Now())
		testkit.NoError(t, err)
		key, err = x509.MarshalPKCS8PrivateKey(c.PrivateKey)
		testkit.NoError(t, err)
		return c.Certificate[0], key
	}
	synctest.Test(t, func(t *testing.T) {
		first, firstKey := issue()
		write(certFile, "CERTIFICATE", first)
		write(keyFile, "PRIVATE KEY", firstKey)
		c, err := NewMailCert(func() (*tls.Certificate, error) {
			pair, err := tls.LoadX509KeyPair(certFile, keyFile)
			return &pair, err
		}, slog.New(slog.DiscardHandler))
		testkit.NoError(t, err)
		hup := job.NewSignal()
		new(job.Runner).Start(t.Context(), job.Job{Step: job.NewStep(c.Reload), Every: time.Minute, Wake: hup})
		want := func(when string, der []byte) {
			t.Helper()
			time.Sleep(time.Minute + time.Second)
			synctest.Wait()
			if got := shown(t, c.TLSConfig()); string(got.Raw) != string(der) || !got.Equal(c.FindLeaf("")) {
				t.Errorf("%s: another certificate is shown", when)
			}
		}
		want("at first", first)
		second, secondKey := issue()
		write(certFile, "CERTIFICATE", second)
		want("with the key still to come", first)
		write(keyFile, "PRIVATE KEY", secondKey)
		want("renewed", second)
		third, thirdKey := issue()
		write(certFile, "CERTIFICATE", third)
		write(keyFile, "PRIVATE KEY", thirdKey)
		hup.Send()
		synctest.Wait()
		if got := shown(t, c.TLSConfig()); string(got.Raw) != string(third) {
			t.Error("a reload takes no new certificate")
		}
	})
}

// TestSessionOfFormerCertificate: a client that took up a session which began with
// the former certificate would bind its logins to that one, and be refused.
func TestSessionOfFormerCertificate(t *testing.T) {
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		c, err := NewMailCert(func() (*tls.Certificate, error) {
			return pki.SelfSigned([]string{"mx.here.example"}, time.Now())
		}, slog.New(slog.DiscardHandler))
		testkit.NoError(t, err)
		server := c.TLSConfig()
		client := &tls.Config{
			InsecureSkipVerify: true, //nolint:gosec // as in shown
			MaxVersion:         version, ClientSessionCache: tls.NewLRUClientSessionCache(1),
		}
		talk(t, server, client)
		if !talk(t, server, client).DidResume {
			t.Errorf("%s: no session is taken up", tls.VersionName(version))
		}
		next, err := c.load()
		testkit.NoError(t, err)
		c.own.Store(next)
		if !talk(t, server, client).PeerCertificates[0].Equal(c.FindLeaf("")) {
			t.Errorf("%s: client and server differ about the certificate", tls.VersionName(version))
		}
	}
}

// TestSelfSignedStays: a certificate of the node's own is not made anew at every
// look, whatever the node is called.
func TestSelfSignedStays(t *testing.T) {
	ring := newRing(t)
	defer ring.Close()
	for _, name := range []string{"mx.here.example", "192.0.2.1", "[192.0.2.2]"} {
		first, err := LoadSelfSigned(ring, []string{name})
		testkit.NoError(t, err)
		if again, err := LoadSelfSigned(ring, []string{name}); err != nil || !again.Leaf.Equal(first.Leaf) {
			t.Errorf("%s: another certificate at the next look, %v", name, err)
		}
	}
}

// shown returns the certificate that a client gets.
func shown(t *testing.T, server *tls.Config) *x509.Certificate {
	t.Helper()
	//nolint:gosec // whose it is, is what the test looks at
	return talk(t, server, &tls.Config{InsecureSkipVerify: true}).PeerCertificates[0]
}

// talk connects a client, which takes the session's ticket, too.
func talk(t *testing.T, server, client *tls.Config) tls.ConnectionState {
	t.Helper()
	a, b := net.Pipe()
	defer a.Close()
	defer b.Close()
	done := make(chan error, 1)
	go func() {
		_, err := tls.Server(a, server).Write([]byte("x"))
		done <- err
	}()
	c := tls.Client(b, client)
	if _, err := c.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	testkit.NoError(t, <-done)
	return c.ConnectionState()
}

// newRing makes a keyring of its own.
func newRing(t *testing.T) *keyring.Ring {
	t.Helper()
	ring, err := keyring.Create(filepath.Join(t.TempDir(), "keyring"), keyring.KeySource{1})
	testkit.NoError(t, err)
	return ring
}

// TestSessionOfOneName: a session lasts while the certificate of its own name does, and channel
// binding uses that certificate.
func TestSessionOfOneName(t *testing.T) {
	issue := func() (*tls.Certificate, error) { return pki.SelfSigned([]string{"here.example"}, time.Now()) }
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		c, err := NewMailCert(issue, slog.New(slog.DiscardHandler))
		testkit.NoError(t, err)
		var shared *tls.Certificate
		c.Choose = func(name string, own *tls.Certificate) *tls.Certificate {
			if name == "mail.here.example" {
				return shared
			}
			return own
		}
		server := c.TLSConfig()
		//nolint:gosec // as in shown
		client := &tls.Config{InsecureSkipVerify: true, ServerName: "mail.here.example", MaxVersion: version, ClientSessionCache: tls.NewLRUClientSessionCache(1)}
		for range 2 {
			shared, err = issue()
			testkit.NoError(t, err)
			if got := talk(t, server, client).PeerCertificates[0]; !got.Equal(shared.Leaf) || !got.Equal(c.FindLeaf(client.ServerName)) {
				t.Errorf("%s: client and server differ about the certificate", tls.VersionName(version))
			}
			if !talk(t, server, client).DidResume {
				t.Errorf("%s: the session is not resumed", tls.VersionName(version))
			}
		}
	}
}
