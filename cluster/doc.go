// Package cluster defines the shared types of replication: identities, the log entry,
// the interfaces between a Raft group and its state, and the errors that callers test
// for. It handles opaque bytes and knows nothing about mail.
//
// Its subpackages are group (one Raft group), logstore (its log), snapshot (markers
// and installs), transport (connections between nodes), node (hosts the groups) and
// member (joining and leaving). See docs/design/replication.md.
package cluster
