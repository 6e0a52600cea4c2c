// Package search is a node's full-text index. Each account has segments that hold the
// searchable text of its messages and their words. The index either answers exactly or
// reports a message as unknown, and the caller then reads it. The index is local: it
// is in no log, digest or snapshot, and lost or damaged parts are rebuilt.
//
// See docs/design/storage.md and docs/formats/mailstore.md.
package search
