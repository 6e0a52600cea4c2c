// Package smtp receives mail from other servers (MX), from users' mail clients
// (submission, RFC 6409) and from local programs (LMTP, RFC 2033). A 250 after the
// data means that the message is on the disks of a majority.
//
// The protocol engine is emersion/go-smtp. A link sits between it and the client and
// frames the input. The engine gets one command line at a time and chunks by their
// announced size; the session reads DATA directly from the link. So message data can
// never become a command, and this package controls TLS, timeouts, line limits and
// reply batching. docs/design/receiving.md gives the reasons.
package smtp
