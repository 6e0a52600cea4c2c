// Package imapwire implements the syntax of IMAP (RFC 9051, RFC 3501 and extensions).
// It frames commands, parses their arguments and writes responses. It does not access
// mailboxes.
//
// A command is framed completely before it runs. A Reader collects its lines and
// literals within limits and consults a LiteralPolicy before each literal; a refused literal is
// either never sent or discarded. No byte of a command, however malformed, is ever
// parsed as the start of another. A Scanner then parses the arguments. A Writer builds
// responses from valid elements and sends them in batches.
//
// A Reader, Scanner or Writer belongs to one goroutine at a time.
package imapwire
