package imapwire

// GetMetadata holds the arguments of GETMETADATA.
type GetMetadata struct {
	Mailbox string // "": the server
	MaxSize *uint32
	Depth   int // levels below; -1: all
	Entries []string
}

// MetadataValue is one annotation of SETMETADATA; a nil Value removes it.
type MetadataValue struct {
	Entry string
	Value []byte
}

// maxEntries bounds the annotations of one command.
const maxEntries = 100

// GetMetadata reads the arguments of GETMETADATA (RFC 5464 section 5). It accepts
// options both before the mailbox, as in the RFC's grammar, and after it, as in the
// examples.
func (s *Scanner) GetMetadata() (g GetMetadata) {
	s.SP()
	options := s.Peek('(')
	if options {
		s.readMetadataOptions(&g)
		s.SP()
	}
	g.Mailbox = s.Mailbox()
	s.SP()
	if !options && s.Peek('(') {
		at := s.pos
		s.openList()
		w := s.PeekWord()
		s.pos = at
		if w == "MAXSIZE" || w == "DEPTH" {
			s.readMetadataOptions(&g)
			s.SP()
		}
	}
	g.Entries = s.readEntries()
	return g
}

func (s *Scanner) readMetadataOptions(g *GetMetadata) {
	seen := map[string]bool{}
	s.List(func() {
		w := s.Word()
		if seen[w] {
			s.Fail("an option is given twice")
		}
		seen[w] = true
		s.SP()
		switch w {
		case "MAXSIZE":
			n := s.Number()
			g.MaxSize = &n
		case "DEPTH":
			switch s.Word() {
			case "0":
			case "1":
				g.Depth = 1
			case "INFINITY":
				g.Depth = -1
			default:
				s.Fail("unknown depth")
			}
		default:
			s.Fail("unknown option")
		}
	})
	if len(seen) == 0 {
		s.Fail("expected options")
	}
}

// readEntries reads the names of annotations.
func (s *Scanner) readEntries() (names []string) {
	if !s.Peek('(') {
		return []string{string(s.Astring())}
	}
	s.List(func() {
		names = append(names, string(s.Astring()))
		if len(names) > maxEntries {
			s.Fail("too many entries")
		}
	})
	if len(names) == 0 {
		s.Fail("expected entries")
	}
	return names
}

// SetMetadata reads the arguments of SETMETADATA (RFC 5464 section 5).
func (s *Scanner) SetMetadata() (mailbox string, values []MetadataValue) {
	s.SP()
	mailbox = s.Mailbox()
	s.SP()
	s.List(func() {
		v := MetadataValue{Entry: string(s.Astring())}
		s.SP()
		switch c := s.peek(); {
		case c == '~':
			if l := s.Literal(); l != nil {
				v.Value = append([]byte{}, l.Data...)
			}
		case c == '"' || c == '{':
			v.Value = append([]byte{}, s.Octets()...)
		case s.Word() != "NIL":
			s.Fail("expected a string or NIL")
		}
		values = append(values, v)
		if len(values) > maxEntries {
			s.Fail("too many entries")
		}
	})
	if len(values) == 0 {
		s.Fail("expected entries")
	}
	return mailbox, values
}
