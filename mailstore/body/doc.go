// Package body keeps the sealed bytes of messages on one node's disk and moves
// them between the nodes of a group.
//
// A body is ciphertext named by its SHA-256; this package never decrypts one. Bodies are
// stored in append-only segments, one folder per group (see docs/formats/mailstore.md),
// and written by group commit: concurrent writers share one write and one fdatasync. Body
// locations are local to the node, are rebuilt when the store opens, and are never part
// of the replicated state.
//
// Store implements cluster.Gate: a log entry is acknowledged only together
// with its bodies, which arrive by push (Distribute) or are pulled from the
// other members. Missing bodies of committed entries are backfilled, damaged
// ones are found by Scrub and healed, dead ones leave the disk by Reclaim.
// docs/design/bodies.md says why it is done this way.
package body
