package sasl

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"net"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

func TestTLSBinding(t *testing.T) {
	cfg := testkit.NewTLSConfig()
	leaf := cfg.Certificates[0].Leaf
	a, b := net.Pipe()
	server := tls.Server(a, cfg)
	client := tls.Client(b, &tls.Config{InsecureSkipVerify: true})
	done := make(chan error, 1)
	go func() { done <- client.Handshake() }()
	testkit.NoError(t, server.Handshake())
	testkit.NoError(t, <-done)
	s := TLSBinding(server.ConnectionState(), leaf)
	c := TLSBinding(client.ConnectionState(), client.ConnectionState().PeerCertificates[0])
	for _, name := range []string{"tls-exporter", "tls-server-end-point"} {
		x, ok1 := s(name)
		y, ok2 := c(name)
		if !ok1 || !ok2 || len(x) != 32 || !bytes.Equal(x, y) {
			t.Errorf("%s: %x %v, %x %v", name, x, ok1, y, ok2)
		}
	}
	if x, _ := s("tls-server-end-point"); !bytes.Equal(x, func() []byte { h := sha256.Sum256(leaf.Raw); return h[:] }()) {
		t.Error("end point is not the hash of the certificate")
	}
	if _, ok := s("tls-unique"); ok {
		t.Error("tls-unique does not exist in TLS 1.3")
	}
	if _, ok := TLSBinding(server.ConnectionState(), nil)("tls-server-end-point"); ok {
		t.Error("an end point without a certificate")
	}
}
