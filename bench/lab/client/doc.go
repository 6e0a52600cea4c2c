// Package client implements the SMTP, LMTP and IMAP clients of the fault harness and
// the load generator. It uses no protocol library, so it knows exactly which bytes were
// sent and received, and whether a failure proves that nothing happened. Every wait has
// a deadline. A connection is for one goroutine at a time.
package client
