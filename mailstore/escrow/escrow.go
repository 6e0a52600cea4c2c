package escrow

import (
	"bytes"
	"errors"
	"slices"

	"altmail.se/altmail/cluster"
)

// Record names the cluster's record that holds the list of deposits.
const Record = "key/escrow"

// ErrUnknown means that no key is stored for the requesting node.
var ErrUnknown = errors.New("no unlock key is stored for this node")

// Deposit is a node's unlock key as stored by all members.
type Deposit struct {
	Node cluster.NodeID `json:"node"`
	// Guest is the public key that the node shows to get its own back
	// (SubjectPublicKeyInfo).
	Guest   []byte `json:"guest"`
	Unlock  []byte `json:"unlock"`
	Created int64  `json:"created"` // ms
}

// Put returns the list with h in place of what it had for the same node.
func Put(list []Deposit, h Deposit) []Deposit {
	return append(Remove(list, func(id cluster.NodeID) bool { return id == h.Node }), h)
}

// Remove returns the list without the nodes that gone names.
func Remove(list []Deposit, gone func(cluster.NodeID) bool) []Deposit {
	return slices.DeleteFunc(slices.Clone(list), func(h Deposit) bool { return gone(h.Node) })
}

// Of returns the key held for a node.
func Of(list []Deposit, id cluster.NodeID) (Deposit, bool) {
	i := slices.IndexFunc(list, func(h Deposit) bool { return h.Node == id })
	if i < 0 {
		return Deposit{}, false
	}
	return list[i], true
}

// findByGuest finds the entry with a guest's public key.
func findByGuest(list []Deposit, spki []byte) (Deposit, error) {
	for _, h := range list {
		if bytes.Equal(h.Guest, spki) {
			return h, nil
		}
	}
	return Deposit{}, ErrUnknown
}
