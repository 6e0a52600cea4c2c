// Package client implements SMTP, LMTP and IMAP clients for the fault harness. It uses
// no protocol library, so it knows exactly which bytes were sent and received, and
// whether a failure proves that nothing happened. Every wait has a deadline.
package client
