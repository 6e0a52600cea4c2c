package imapwire

import (
	"strings"
	"unicode"
	"unicode/utf8"

	goimap "github.com/emersion/go-imap/v2"
)

// SetACL holds the arguments of SETACL (RFC 4314 section 3.1).
type SetACL struct {
	Mailbox, Identifier string
	Mode                goimap.StoreFlagsOp
	// Rights are the letters, without their sign.
	Rights string
}

// maxIdentifier exceeds the length of any identifier, in bytes.
const maxIdentifier = 1000

// readIdentifier reads an identifier. It rejects one that is empty or fails string
// preparation (section 3).
func (s *Scanner) readIdentifier() string {
	id := string(s.Astring())
	switch {
	case !s.ok():
	case id == "":
		s.Fail("expected an identifier")
	case len(id) > maxIdentifier, !utf8.ValidString(id), strings.ContainsFunc(id, unicode.IsControl):
		s.Fail("invalid identifier")
	}
	return id
}

// ACLName reads the mailbox and the identifier of DELETEACL and LISTRIGHTS.
func (s *Scanner) ACLName() (mailbox, identifier string) {
	s.SP()
	mailbox = s.Mailbox()
	s.SP()
	return mailbox, s.readIdentifier()
}

// SetACL reads the arguments of SETACL. It does not check which rights exist.
func (s *Scanner) SetACL() (a SetACL) {
	a.Mailbox, a.Identifier = s.ACLName()
	s.SP()
	a.Rights = string(s.Astring())
	switch {
	case strings.HasPrefix(a.Rights, "+"):
		a.Mode = goimap.StoreFlagsAdd
		a.Rights = a.Rights[1:]
	case strings.HasPrefix(a.Rights, "-"):
		a.Mode = goimap.StoreFlagsDel
		a.Rights = a.Rights[1:]
	}
	return a
}
