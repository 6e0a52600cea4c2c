package transport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/crypto/pki"
)

// These are the protocols of the port (RFC 7301). A change of a protocol is a new name.
const (
	alpnRaft = "altmail-raft/5"
	alpnRPC  = "altmail-rpc/5"
	alpnJoin = "altmail-join/5"
)

// baseConfig allows only TLS 1.3 and sends full records from the start. It allows no
// resumption, because each handshake must ask Admit with the peer's certificate.
func baseConfig() *tls.Config {
	return &tls.Config{
		MinVersion:                  tls.VersionTLS13,
		SessionTicketsDisabled:      true,
		DynamicRecordSizingDisabled: true,
	}
}

func (t *Transport) serverConfig() *tls.Config {
	member := baseConfig()
	member.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return t.cfg.Certificate() }
	member.NextProtos = []string{alpnRaft, alpnRPC}
	member.ClientAuth = tls.RequireAnyClientCert // checked by VerifyConnection
	member.VerifyConnection = func(cs tls.ConnectionState) error {
		_, err := t.admitPeer(cs)
		return err
	}
	join := baseConfig()
	join.GetCertificate = member.GetCertificate
	join.NextProtos = []string{alpnJoin}
	member.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if g := t.findGuest(hello.SupportedProtos...); g != nil {
			return t.guestConfig(g), nil
		}
		if !slices.Contains(hello.SupportedProtos, alpnJoin) {
			return nil, nil
		}
		if t.cfg.Join == nil {
			return nil, errors.New("this node takes no joins")
		}
		return join, nil
	}
	return member
}

// clientConfig is for a connection to one node.
func (t *Transport) clientConfig(to cluster.NodeID, proto string) *tls.Config {
	c := baseConfig()
	c.NextProtos = []string{proto}
	// VerifyConnection replaces the library's check: it verifies the node id and the
	// membership.
	c.InsecureSkipVerify = true
	c.VerifyConnection = func(cs tls.ConnectionState) error {
		id, err := t.admitPeer(cs)
		// Another node's answer, even this node's own, says nothing about anybody's membership.
		if !id.IsZero() && id != to {
			return fmt.Errorf("%w: node %s answers where %s was expected", ErrAddress, id, to)
		}
		return err
	}
	c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return t.cfg.Certificate() }
	return c
}

// ErrAddress means that another node listens at the address the resolver gave.
var ErrAddress = errors.New("wrong node at this address")

// admitPeer decides whether to accept the peer that presented these certificates.
func (t *Transport) admitPeer(cs tls.ConnectionState) (cluster.NodeID, error) {
	p, err := t.verifyPeer(cs)
	if err != nil {
		return cluster.NodeID{}, err
	}
	id, err := cluster.ParseNodeID(p.NodeID)
	if err != nil {
		return id, err
	}
	if id == t.cfg.Self {
		// A copy of this node's data directory is running elsewhere.
		return id, fmt.Errorf("%w: peer shows this node's own id", cluster.ErrNotMember)
	}
	if err := t.cfg.Admit(id, p.SPKI); err != nil {
		return id, fmt.Errorf("node %s not admitted: %w", id, err)
	}
	if p.Expired {
		t.log.warn("a member's certificate has expired or is not valid yet: check the clocks", "node", id.String(),
			"not_before", p.Cert.NotBefore, "not_after", p.Cert.NotAfter)
	}
	return id, nil
}

// classifyRefusal distinguishes a peer's rejection of our certificate from other errors. In
// TLS 1.3 the client finishes its handshake before the server checks the certificate
// (RFC 8446 section 4.4.2.4), so the alert arrives with the first read. This is how an
// evicted node learns of its removal.
func classifyRefusal(err error) error {
	var oe *net.OpError
	if errors.As(err, &oe) && oe.Op == "remote error" && oe.Err.Error() == "tls: bad certificate" {
		return fmt.Errorf("%w: %w", cluster.ErrNotMember, err)
	}
	return err
}

// listShownCertificates returns the peer's certificates in DER.
func listShownCertificates(cs tls.ConnectionState) [][]byte {
	shown := make([][]byte, len(cs.PeerCertificates))
	for i, c := range cs.PeerCertificates {
		shown[i] = c.Raw
	}
	return shown
}

// peerID reads the id that admitPeer has checked in the handshake.
func peerID(cs tls.ConnectionState) (cluster.NodeID, error) {
	if len(cs.PeerCertificates) == 0 {
		return cluster.NodeID{}, fmt.Errorf("%w: no certificate", cluster.ErrNotMember)
	}
	return cluster.ParseNodeID(cs.PeerCertificates[0].Subject.CommonName)
}

// dial opens an authenticated connection to a node, at its last good address if it has one. After a
// failure, the Locator looks for a better address.
func (t *Transport) dial(ctx context.Context, to cluster.NodeID, proto string) (*secureConn, error) {
	advertised, err := t.cfg.Resolver.Addr(to)
	if err != nil {
		return nil, fmt.Errorf("address of node %s: %w", to, err)
	}
	addr, isKnown := t.contacts.findAddress(to, advertised)
	sc, err := t.dialAddress(ctx, to, addr, proto)
	if err != nil {
		t.contacts.markLost(to)
		return nil, err
	}
	if !isKnown {
		t.contacts.putContact(cluster.Contact{Node: to, Advertised: advertised, Address: sc.RemoteAddr().String()})
	}
	return sc, nil
}

// dialAddress opens an authenticated connection to a node at one address.
func (t *Transport) dialAddress(ctx context.Context, to cluster.NodeID, addr, proto string) (*secureConn, error) {
	c, err := t.cfg.dial(ctx, addr)
	if err != nil {
		return nil, fmt.Errorf("connect to node %s: %w", to, err)
	}
	// Before the handshake, which fails if the other node is flooded too.
	t.members.reserveAddress(route{to, false}, c.RemoteAddr())
	stop := context.AfterFunc(t.ctx, func() { t.discardConn(c) })
	defer stop()
	raw := newRawConn(c)
	tc := tls.Client(raw, t.clientConfig(to, proto))
	if err := tc.HandshakeContext(ctx); err != nil {
		t.discardConn(c)
		for _, foreign := range []error{pki.ErrCluster, pki.ErrCertificate, cluster.ErrNotMember, ErrAddress} {
			if errors.Is(err, foreign) {
				t.log.warn("node refused", "node", to.String(), "err", err)
				break
			}
		}
		return nil, fmt.Errorf("handshake with node %s: %w", to, err)
	}
	state := tc.ConnectionState()
	if state.NegotiatedProtocol != proto {
		t.discardConn(c)
		return nil, fmt.Errorf("node %s does not speak %s", to, proto)
	}
	sc, err := t.registerConn(tc, raw, state, false)
	if err != nil {
		t.discardConn(c)
		return nil, err
	}
	return sc, nil
}

// serveJoin hands a connection without client certificate to the join
// handler. It remains a stranger, so joins have no limit that others could use up.
func (t *Transport) serveJoin(tc *tls.Conn, raw *rawConn, ip string) {
	defer t.discardConn(raw.Conn)
	exporter, err := exportJoin(tc)
	if err != nil {
		t.log.warn("join refused", "from", ip, "err", err)
		return
	}
	ctx, cancel := context.WithTimeout(t.ctx, joinTimeout)
	defer cancel()
	stop := context.AfterFunc(admission.Find(raw.Conn).Context(), cancel)
	defer stop()
	end, _ := ctx.Deadline()
	if err := tc.SetDeadline(end); err != nil {
		t.log.warn("join refused", "from", ip, "err", err)
		return
	}
	t.cfg.Join(ctx, &secureConn{Conn: tc, raw: raw}, exporter)
}

func exportJoin(tc *tls.Conn) ([]byte, error) {
	cs := tc.ConnectionState()
	b, err := cs.ExportKeyingMaterial(pki.ExporterLabel, nil, 32)
	if err != nil {
		return nil, fmt.Errorf("TLS exporter: %w", err)
	}
	return b, nil
}

// Who asks which incarnation of a cluster answers at an address: the one of this
// CA, or a later one that has taken over from it. It needs no membership.
func Who(ctx context.Context, addr string, ca *x509.Certificate) (clusterID string, err error) {
	cfg := baseConfig()
	cfg.NextProtos = []string{alpnJoin}
	cfg.InsecureSkipVerify = true // replaced by the proofs below
	cas := []*x509.Certificate{ca}
	cfg.VerifyConnection = func(cs tls.ConnectionState) error {
		shown := listShownCertificates(cs)
		p, err := pki.VerifyPeer(shown, cas, ca.Subject.Organization[0], time.Now())
		if err == nil {
			clusterID = p.ClusterID
			return nil
		}
		if id, ok := pki.Successor(shown, cas); ok {
			clusterID = id
			return nil
		}
		return err
	}
	d := tls.Dialer{Config: cfg}
	c, err := d.DialContext(ctx, "tcp", addr)
	if err != nil {
		return "", err
	}
	return clusterID, c.Close()
}
