package server

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/transport"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/mailstore/members"
)

// renewCertificate replaces this node's certificate between nodes when it is due.
func (n *Node) renewCertificate(context.Context) error {
	cert, err := n.members.Renew(time.Now())
	if err == nil && cert != nil {
		n.log.Info("the node's certificate was renewed")
	}
	return err
}

// serveJoin answers a node that wants to join.
func (n *Node) serveJoin(ctx context.Context, conn net.Conn, exporter []byte) {
	n.members.ServeJoin(ctx, conn, exporter)
}

// createPort creates the port between nodes. It neither listens nor dials yet, so its callbacks
// may use parts that are created later.
func (n *Node) createPort() error {
	id := n.local.Identity()
	ca, err := pki.ParseCACert(id.CA)
	if err != nil {
		return fmt.Errorf("read the cluster's CA: %w", err)
	}
	n.port, err = transport.New(transport.Config{
		Self:        id.Node,
		ClusterID:   id.Cluster,
		Log:         n.log,
		Certificate: func() (*tls.Certificate, error) { return n.loadNodeCertificate(id.CA) },
		CAs:         []*x509.Certificate{ca},
		Resolver:    resolver{n},
		Contacts:    id.Contacts,
		Admit:       func(node cluster.NodeID, spki []byte) error { return n.members.Admit(node, spki) },
		Join:        n.serveJoin,
		Guests:      []*transport.Guest{n.backupGuest(), n.escrowGuest()},
		Superseded:  n.stopSuperseded,
	})
	if err != nil {
		return err
	}
	n.locator = &transport.Locator{Transport: n.port, Save: n.saveContacts}
	return nil
}

// locateMembers keeps the addresses of the other members current. It needs no majority.
func (n *Node) locateMembers(ctx context.Context) error {
	// The advertised addresses are tried even if the host names cannot be read.
	nodes, _, hostsErr := n.domains.ReadNodes()
	var others []transport.Member
	for _, p := range n.local.Identity().Peers {
		if p.ID != n.port.Self() {
			others = append(others, transport.Member{ID: p.ID, Name: p.Name, Host: nodes[p.ID.String()].Host})
		}
	}
	return errors.Join(hostsErr, n.locator.LocateMembers(ctx, others))
}

func (n *Node) saveContacts(contacts []cluster.Contact) error {
	return n.local.Update(func(i *member.Identity) { i.Contacts = contacts })
}

// loadNodeCertificate returns the chain that this node shows to other nodes: its certificate, the
// CA's, and the proofs that this incarnation of the cluster took over from others.
func (n *Node) loadNodeCertificate(ca []byte) (*tls.Certificate, error) {
	keyDER, cert, ok := n.ring.Identity()
	if !ok {
		return nil, errors.New("the node has no certificate")
	}
	key, err := x509.ParsePKCS8PrivateKey(keyDER)
	if err != nil {
		return nil, fmt.Errorf("parse the node's key: %w", err)
	}
	proofs, err := n.successionProofs()
	if err != nil {
		return nil, fmt.Errorf("read the proofs of succession: %w", err)
	}
	chain := append([][]byte{cert, ca}, proofs...)
	return &tls.Certificate{Certificate: chain, PrivateKey: key}, nil
}

// successionProofs returns the proofs that this incarnation of the cluster took over
// from others, for their nodes to see.
func (n *Node) successionProofs() (proofs [][]byte, err error) {
	b, err := n.lookup.ReadSealedRecord(members.RecordSuccession)
	if err != nil {
		return nil, err
	}
	certs, err := x509.ParseCertificates(b)
	if err != nil {
		return nil, err
	}
	for _, c := range certs {
		proofs = append(proofs, c.Raw)
	}
	return proofs, nil
}

// stopSuperseded ends the node because a later incarnation has taken over. It acts at
// once, because any change that the node still acknowledged would be lost.
func (n *Node) stopSuperseded(by string) {
	if err := n.local.Update(func(i *member.Identity) { i.Superseded = by }); err != nil {
		n.log.Error("could not record that another cluster has taken over", "err", err)
	}
	n.log.Error("another incarnation of this cluster has taken over: this node stops", "cluster", by, "advice", SupersededAdvice)
	os.Exit(exit.NotAllowed)
}

// heardWithin is a little more than the time between two pings of the transport.
const heardWithin = 4 * time.Second

// hearsMajority reports whether this node and those that it has just heard include most of the voters.
func (n *Node) hearsMajority() bool {
	return n.node.Voters(cluster.Directory).HasMajority(true, func(id cluster.NodeID) bool {
		return time.Since(n.port.Peer(id).LastContact) < heardWithin
	})
}

// isPeerAbsent reports whether a call failed because the other node is down or behind.
func isPeerAbsent(err error) bool {
	absences := []error{
		transport.ErrNotSent, transport.ErrUnknown,
		cluster.ErrUnavailable, cluster.ErrStopped, context.DeadlineExceeded, context.Canceled,
	}
	return slices.ContainsFunc(absences, func(absence error) bool { return errors.Is(err, absence) })
}

// resolver finds members' addresses. Membership is created after the port.
type resolver struct{ n *Node }

// Addr implements transport.Resolver.
func (r resolver) Addr(id cluster.NodeID) (string, error) {
	return r.n.members.Addr(id)
}
