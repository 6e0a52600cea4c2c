package imapwire

import (
	"strconv"

	goimap "github.com/emersion/go-imap/v2"
)

// FetchItem is one thing FETCH asks for.
type FetchItem uint8

// The items of RFC 9051 section 6.4.5 and of extensions.
const (
	FetchFlags FetchItem = iota + 1
	FetchUID
	FetchInternalDate
	FetchSize // RFC822.SIZE
	FetchModSeq
	FetchEmailID
	FetchThreadID
	FetchSaveDate
	FetchEnvelope
	FetchBody          // BODY without a section
	FetchBodyStructure // BODYSTRUCTURE
	FetchSection       // BODY[...], and the RFC822 items
	FetchBinary        // BINARY[...]
	FetchBinarySize    // BINARY.SIZE[...]
	FetchPreview       // RFC 8970
	FetchPreviewLazy   // PREVIEW (LAZY)
)

// Section is what FetchSection and FetchBinary ask for.
type Section struct {
	// Name is the item's name in the response, with section and origin.
	Name string
	Path []int
	Text goimap.PartSpecifier
	// Fields are the names of HEADER.FIELDS and HEADER.FIELDS.NOT.
	Fields []string
	Peek   bool
	// Partial requests only Length bytes from Offset.
	Partial        bool
	Offset, Length uint64
}

// Part specifiers for which go-imap has no constant (RFC 9051 section 6.4.5.1).
const (
	PartSpecifierHeaderFields    goimap.PartSpecifier = "HEADER.FIELDS"
	PartSpecifierHeaderFieldsNot goimap.PartSpecifier = "HEADER.FIELDS.NOT"
)

// FetchAtt is one item with its section.
type FetchAtt struct {
	Item    FetchItem
	Section *Section
}

// Fetch holds the arguments of FETCH.
type Fetch struct {
	Set  NumSet
	Atts []FetchAtt
	// ChangedSince and Vanished are of RFC 7162.
	ChangedSince *uint64
	Vanished     bool
	// Partial selects positions among the messages of Set (RFC 9394 section 3.3).
	Partial *Partial
}

// fetchWords maps the plain items. Extensions add theirs here.
var fetchWords = map[string]FetchItem{
	"FLAGS":         FetchFlags,
	"UID":           FetchUID,
	"INTERNALDATE":  FetchInternalDate,
	"RFC822.SIZE":   FetchSize,
	"MODSEQ":        FetchModSeq,   // RFC 7162 section 3.1.5
	"EMAILID":       FetchEmailID,  // RFC 8474 section 5.1
	"THREADID":      FetchThreadID, // RFC 8474 section 5.2
	"SAVEDATE":      FetchSaveDate, // RFC 8514 section 4.2
	"ENVELOPE":      FetchEnvelope,
	"BODYSTRUCTURE": FetchBodyStructure,
}

// The macros of RFC 9051 section 6.4.5.
var fetchMacros = map[string][]FetchItem{
	"ALL":  {FetchFlags, FetchInternalDate, FetchSize, FetchEnvelope},
	"FAST": {FetchFlags, FetchInternalDate, FetchSize},
	"FULL": {FetchFlags, FetchInternalDate, FetchSize, FetchEnvelope, FetchBody},
}

const maxAtts = 200

// Fetch reads the arguments of FETCH.
func (s *Scanner) Fetch() (f Fetch) {
	s.SP()
	f.Set = s.NumSet()
	s.SP()
	f.readItems(s)
	if !s.ok() || !s.Peek(' ') {
		return f
	}
	s.SP()
	if !s.AtEnd() {
		s.List(func() { f.readModifier(s) })
	}
	return f
}

// readItems reads a list of items, a macro or a single item.
func (f *Fetch) readItems(s *Scanner) {
	if s.Peek('(') {
		s.List(func() { f.readItem(s) })
		if len(f.Atts) == 0 {
			s.Fail("expected fetch items")
		}
		return
	}
	macro, ok := fetchMacros[s.PeekWord()]
	if !ok {
		f.readItem(s)
		return
	}
	s.Atom()
	for _, item := range macro {
		f.Atts = append(f.Atts, FetchAtt{Item: item})
	}
}

// readModifier reads one element of the list that follows the items.
func (f *Fetch) readModifier(s *Scanner) {
	switch s.Word() {
	case "CHANGEDSINCE":
		s.SP()
		since := s.Number64()
		if f.ChangedSince != nil {
			s.Fail("a fetch modifier is given twice")
		}
		f.ChangedSince = &since
	case "VANISHED":
		f.Vanished = true
	case "PARTIAL":
		s.SP()
		partial := s.Partial()
		if f.Partial != nil {
			s.Fail("a fetch modifier is given twice")
		}
		f.Partial = &partial
	default:
		s.Fail("unknown fetch modifier")
	}
}

func (f *Fetch) readItem(s *Scanner) {
	if len(f.Atts) >= maxAtts {
		s.Fail("too many fetch items")
		return
	}
	word := s.Letters()
	if it, ok := fetchWords[word]; ok {
		f.Atts = append(f.Atts, FetchAtt{Item: it})
		return
	}
	switch word {
	case "BODY":
		if !s.Peek('[') {
			f.Atts = append(f.Atts, FetchAtt{Item: FetchBody})
			return
		}
		f.readSection(s, FetchSection, false)
	case "BODY.PEEK":
		f.readSection(s, FetchSection, true)
	case "BINARY":
		f.readSection(s, FetchBinary, false)
	case "BINARY.PEEK":
		f.readSection(s, FetchBinary, true)
	case "BINARY.SIZE":
		f.readSection(s, FetchBinarySize, true)
	case "PREVIEW":
		f.Atts = append(f.Atts, FetchAtt{Item: s.readPreviewModifiers()})
	// RFC 3501 section 6.4.5. RFC 9051 removed it, but clients still send it.
	case "RFC822":
		f.Atts = append(f.Atts, FetchAtt{FetchSection, &Section{Name: "RFC822"}})
	case "RFC822.HEADER":
		f.Atts = append(f.Atts, FetchAtt{FetchSection, &Section{
			Name: "RFC822.HEADER",
			Text: goimap.PartSpecifierHeader,
			Peek: true,
		}})
	case "RFC822.TEXT":
		f.Atts = append(f.Atts, FetchAtt{FetchSection, &Section{Name: "RFC822.TEXT", Text: goimap.PartSpecifierText}})
	default:
		s.Fail("unknown fetch item")
	}
}

// readPreviewModifiers reads the modifiers of PREVIEW (RFC 8970 section 6). Any other list that
// follows holds modifiers of FETCH.
func (s *Scanner) readPreviewModifiers() FetchItem {
	at := s.pos
	if !s.Take(' ') || !s.takeOpening() || s.PeekWord() != "LAZY" {
		if s.ok() {
			s.pos = at
		}
		return FetchPreview
	}
	s.pos = at
	s.SP()
	s.List(func() {
		if s.Word() != "LAZY" {
			s.Fail("unknown preview modifier")
		}
	})
	return FetchPreviewLazy
}

const (
	maxPath   = 200
	maxFields = 200
)

func (f *Fetch) readSection(s *Scanner, item FetchItem, peek bool) {
	sec := &Section{Peek: peek}
	s.Need('[')
	for c := s.peek(); c >= '1' && c <= '9'; c = s.peek() {
		sec.Path = append(sec.Path, int(min(s.NZNumber(), 1<<30)))
		if len(sec.Path) > maxPath {
			s.Fail("section nested too deeply")
			return
		}
		if !s.Take('.') {
			break
		}
		if s.Peek(']') {
			s.Fail("malformed section")
		}
	}
	if item == FetchSection && !s.Peek(']') && s.ok() {
		if n := len(sec.Path); n > 0 && s.b[s.pos-1] != '.' {
			s.Fail("malformed section")
		}
		sec.readSpecifier(s)
	}
	s.Need(']')
	if item != FetchBinarySize && s.Take('<') {
		sec.Partial = true
		sec.Offset = s.Number64()
		s.Need('.')
		sec.Length = s.Number64()
		if sec.Length == 0 {
			s.Fail("a partial fetch has at least one octet")
		}
		s.Need('>')
	}
	if !s.ok() {
		return
	}
	sec.Name = sec.responseName(item)
	f.Atts = append(f.Atts, FetchAtt{item, sec})
}

func (sec *Section) readSpecifier(s *Scanner) {
	sec.Text = goimap.PartSpecifier(s.Letters())
	switch sec.Text {
	case goimap.PartSpecifierHeader, goimap.PartSpecifierText:
	case goimap.PartSpecifierMIME:
		if len(sec.Path) == 0 {
			s.Fail("MIME needs a part number")
		}
	case PartSpecifierHeaderFields, PartSpecifierHeaderFieldsNot:
		s.SP()
		s.List(func() {
			sec.Fields = append(sec.Fields, string(s.Astring()))
			if len(sec.Fields) > maxFields {
				s.Fail("too many header fields")
			}
		})
		if len(sec.Fields) == 0 {
			s.Fail("expected header fields")
		}
	default:
		s.Fail("unknown section")
	}
}

// responseName formats the section for the response (RFC 9051 section 7.5.2).
func (sec *Section) responseName(item FetchItem) string {
	var b []byte
	switch item {
	case FetchSection:
		b = append(b, "BODY["...)
	case FetchBinary:
		b = append(b, "BINARY["...)
	case FetchBinarySize:
		b = append(b, "BINARY.SIZE["...)
	}
	for i, n := range sec.Path {
		if i > 0 {
			b = append(b, '.')
		}
		b = strconv.AppendInt(b, int64(n), 10)
	}
	if sec.Text != goimap.PartSpecifierNone && len(sec.Path) > 0 {
		b = append(b, '.')
	}
	b = append(b, sec.Text...)
	if len(sec.Fields) > 0 {
		b = append(b, ' ', '(')
		for i, n := range sec.Fields {
			if i > 0 {
				b = append(b, ' ')
			}
			if IsAtom(n) {
				b = append(b, n...)
			} else {
				b = AppendString(b, n, false)
			}
		}
		b = append(b, ')')
	}
	b = append(b, ']')
	if sec.Partial {
		b = append(b, '<')
		b = strconv.AppendUint(b, sec.Offset, 10)
		b = append(b, '>')
	}
	return string(b)
}
