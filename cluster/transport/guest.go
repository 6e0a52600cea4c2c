package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/pki"
)

// Guest is a protocol on the cluster port for clients that are not members. They
// present their own certificate and are admitted by its public key.
type Guest struct {
	Proto string // ALPN (RFC 7301)
	// Admit returns an error unless the holder of this public key
	// (SubjectPublicKeyInfo) may talk to this node now.
	Admit func(spki []byte) error
	// Serve serves a connection until the client is done with it. The
	// connection is closed when it returns.
	Serve func(ctx context.Context, conn net.Conn, spki []byte)
}

// maxGuests bounds the connections of guests at a time.
const maxGuests = 32

// findGuest returns the Guest that serves one of protos, or nil.
func (t *Transport) findGuest(protos ...string) *Guest {
	for _, g := range t.cfg.Guests {
		if slices.Contains(protos, g.Proto) {
			return g
		}
	}
	return nil
}

func (t *Transport) guestConfig(g *Guest) *tls.Config {
	c := baseConfig()
	c.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return t.cfg.Certificate() }
	c.NextProtos = []string{g.Proto}
	c.ClientAuth = tls.RequireAnyClientCert // only its key is checked
	c.VerifyConnection = func(cs tls.ConnectionState) error {
		if len(cs.PeerCertificates) == 0 {
			return fmt.Errorf("%w: no certificate", cluster.ErrNotMember)
		}
		return g.Admit(cs.PeerCertificates[0].RawSubjectPublicKeyInfo)
	}
	return c
}

// serveGuest hands the connection of a guest to its protocol.
func (t *Transport) serveGuest(g *Guest, tc *tls.Conn, raw *rawConn, ip string) {
	defer t.discardConn(raw.Conn)
	defer t.guests.Add(-1)
	if t.guests.Add(1) > maxGuests {
		t.refused.Add(1)
		t.log.warn("guest refused: too many at once", "from", ip)
		return
	}
	t.accepted.Add(1)
	raw.paceWrites()
	g.Serve(t.ctx, &secureConn{Conn: tc, raw: raw}, tc.ConnectionState().PeerCertificates[0].RawSubjectPublicKeyInfo)
}

// GuestConn is a guest's connection to a node.
type GuestConn struct {
	net.Conn
	Node    cluster.NodeID // the node that answered
	Cluster string         // the cluster's id
	raw     *rawConn
}

// Read returns cluster.ErrNotMember if the node refused the guest's key.
func (c *GuestConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	return n, classifyRefusal(err)
}

// Moved returns how many bytes went over the network in both directions.
func (c *GuestConn) Moved() int64 { return int64(c.raw.in.Load() + c.raw.out.Load()) }

// DialGuest connects to a node as a guest with a certificate. The node must
// show the CA with the given fingerprint. ctx ends the handshake.
func DialGuest(ctx context.Context, addr, proto string, fingerprint [32]byte, cert *tls.Certificate) (*GuestConn, error) {
	d := &net.Dialer{KeepAliveConfig: keepAlive}
	c, err := d.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	gc := &GuestConn{raw: newRawConn(c)}
	cfg := baseConfig()
	cfg.NextProtos = []string{proto}
	cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return cert, nil }
	cfg.InsecureSkipVerify = true // replaced by the pin below
	cfg.VerifyConnection = func(cs tls.ConnectionState) error {
		shown := listShownCertificates(cs)
		ca, p, err := pki.VerifyPinned(shown, fingerprint, cs.PeerCertificates[0].NotBefore)
		if err != nil {
			return err
		}
		gc.Cluster = ca.Subject.Organization[0]
		gc.Node, err = cluster.ParseNodeID(p.NodeID)
		return err
	}
	tc := tls.Client(gc.raw, cfg)
	err = tc.HandshakeContext(ctx)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("handshake: %w", classifyRefusal(err)), c.Close())
	}
	if tc.ConnectionState().NegotiatedProtocol != proto {
		return nil, errors.Join(errors.New("handshake: the node does not support this protocol"), c.Close())
	}
	gc.Conn = &secureConn{Conn: tc, raw: gc.raw}
	return gc, nil
}
