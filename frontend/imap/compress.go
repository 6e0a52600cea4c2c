package imap

import (
	"crypto/tls"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/frontend/imap/deflate"
	"altmail.se/altmail/frontend/imap/imapwire"
)

// cmdCompress implements RFC 4978 section 3.
func cmdCompress(c *call) error {
	c.args.SP()
	mechanism := c.args.Word()
	if err := c.args.End(); err != nil {
		return err
	}
	s := c.s
	if mechanism != "DEFLATE" {
		return bad("No such compression")
	}
	if s.isCompressed() {
		return no(codeCompressionActive, "Compression is already active")
	}
	if s.rd.Buffered() {
		// The following input is ambiguous. It was sent before the OK, so it is treated as
		// uncompressed and executed.
		return &imapwire.SyntaxError{Text: "Wait for the response to COMPRESS before sending more commands"}
	}
	s.w.Status(s.frame.Tag, goimap.StatusResponseTypeOK, "", "Compression active")
	if err := s.w.Flush(); err != nil {
		return &connError{err}
	}
	c.done = true
	s.conn = deflate.NewConn(s.conn)
	s.rd.Discard(s.conn) // the buffer is empty
	return nil
}

// isCompressed reports whether the connection is compressed.
func (s *clientSession) isCompressed() bool {
	_, ok := s.conn.(*deflate.Conn)
	return ok
}

// tlsConn returns the TLS of the connection, also below compression.
func (s *clientSession) tlsConn() (*tls.Conn, bool) {
	conn := s.conn
	if z, ok := conn.(*deflate.Conn); ok {
		conn = z.Conn
	}
	c, ok := conn.(*tls.Conn)
	return c, ok
}
