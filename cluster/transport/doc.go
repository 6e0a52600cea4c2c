// Package transport is the one TLS 1.3 port between nodes.
//
// Both sides present a certificate of the cluster's CA and call Admit to check that
// the peer and its key belong to a current member. ALPN selects one of three uses:
// Raft connections (one per group, in hashicorp/raft's protocol), RPC connections (our
// frames, many calls in flight), and the join call of a node that has no certificate
// yet.
//
// A failed Call returns ErrNotSent if the request was certainly not sent, and ErrUnknown
// if it may have been executed and must not be retried blindly. See
// docs/formats/cluster.md for the wire format and docs/design/replication.md for the
// rationale.
package transport
