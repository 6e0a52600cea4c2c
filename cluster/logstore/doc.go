// Package logstore keeps the Raft log and the vote of one group in one
// raft-boltdb file, sealed under a node-local log key.
//
// Entries are plaintext in memory and on the (TLS) wire and ciphertext on the
// disk. The store is monotonic: entries are contiguous, and after an install it
// is emptied. A failed write is never retried on the same file: it is reported
// once and the process is expected to end.
//
// See docs/formats/cluster.md for the file layout and docs/design/replication.md for the
// rationale.
package logstore
