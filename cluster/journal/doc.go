// Package journal is the node's redo log: one append-only file for the small synced
// writes of every group. Raft entries and small bodies are written here first; all
// pending records share one write and one fdatasync. Their owners copy them to their
// own files later, in large background writes, and replay the journal after a crash.
//
// Records are opaque; their owners define and seal the content. See
// docs/formats/cluster.md for the file layout and docs/design/replication.md for the
// rationale.
package journal
