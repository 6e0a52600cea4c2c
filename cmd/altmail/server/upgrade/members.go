package upgrade

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/transport"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
)

// fetchLevels returns the feature level that each other member supports, if it answers. It calls them
// as a stopped node, which does not listen.
func fetchLevels(ring *keyring.Ring, id member.Identity) ([]uint32, error) {
	ca, err := pki.ParseCACert(id.CA)
	if err != nil {
		return nil, fmt.Errorf("read the cluster's CA: %w", err)
	}
	keyDER, cert, ok := ring.Identity()
	if !ok {
		return nil, errors.New("the node has no certificate")
	}
	key, err := x509.ParsePKCS8PrivateKey(keyDER)
	if err != nil {
		return nil, fmt.Errorf("parse the node's key: %w", err)
	}
	chain := &tls.Certificate{Certificate: [][]byte{cert, id.CA}, PrivateKey: key}
	members := savedMembers(id.Peers)
	port, err := transport.New(transport.Config{
		Self:        id.Node,
		ClusterID:   id.Cluster,
		Certificate: func() (*tls.Certificate, error) { return chain, nil },
		CAs:         []*x509.Certificate{ca},
		Resolver:    members,
		Contacts:    id.Contacts,
		Admit:       members.admitNode,
		Log:         slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return nil, err
	}
	levels := member.FetchLevels(context.Background(), port, id.Peers)
	return levels, port.Close()
}

// savedMembers are the members as the keyring lists them.
type savedMembers []member.Node

// Addr implements transport.Resolver.
func (s savedMembers) Addr(id cluster.NodeID) (string, error) {
	i := slices.IndexFunc(s, func(n member.Node) bool { return n.ID == id })
	if i < 0 {
		return "", cluster.ErrNotMember
	}
	return s[i].Address, nil
}

func (s savedMembers) admitNode(id cluster.NodeID, publicKey []byte) error {
	hasKey := func(n member.Node) bool { return n.ID == id && bytes.Equal(n.PublicKey, publicKey) }
	if !slices.ContainsFunc(s, hasKey) {
		return cluster.ErrNotMember
	}
	return nil
}
