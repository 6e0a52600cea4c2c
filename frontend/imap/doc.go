// Package imap serves IMAP4rev1 (RFC 3501), IMAP4rev2 (RFC 9051) and the extensions
// listed in docs/imap.md, from any node. It accesses mail only through the read API
// (lookup), the write API (commit) and the change feed.
//
// A connection is one goroutine, and a second one that only waits for input
// while the first is in IDLE or searches. Commands are executed one after the
// other. One file holds each family of commands; table.go names them all.
//
// A view records the client's knowledge of the selected mailbox: its sequence numbers,
// and the modification sequence up to which all changes were announced. The feed only
// hints that something changed. The change itself is always read from the state, so a
// lost or late hint costs only time.
package imap
