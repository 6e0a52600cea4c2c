package imap

import (
	"math"
	"regexp"
	"slices"
	"strings"
	"sync"

	"altmail.se/altmail/frontend/imap/imapwire"
)

// responseChecker checks the responses of one connection against the grammar of RFC 3501 section 9.
// It accepts the syntax of an extension only after the client has named that, and the syntax of RFC
// 9051 only after the server has enabled it. client.read passes each response through it.
type responseChecker struct {
	mu      sync.Mutex
	asked   map[string]bool // those of extensionWords that the client has sent
	enabled []string
}

// extensionWords are the words by which a client asks for responses that RFC 3501 lacks.
var extensionWords = strings.Fields(`ID ENABLE NAMESPACE RETURN ESEARCH SORT THREAD GETQUOTA GETQUOTAROOT GETACL
	LISTRIGHTS MYRIGHTS METADATA GETMETADATA NOTIFY RECURSIVEMATCH CONDSTORE QRESYNC MODSEQ HIGHESTMODSEQ CHANGEDSINCE
	UNCHANGEDSINCE BINARY EMAILID THREADID MAILBOXID SAVEDATE PREVIEW SIZE DELETED DELETED-STORAGE APPENDLIMIT`)

// recordInput notes which extensions the client asks for.
func (c *responseChecker) recordInput(input string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.asked == nil {
		c.asked = map[string]bool{}
	}
	isSeparator := func(r rune) bool { return r != '-' && (r|0x20 < 'a' || r|0x20 > 'z') }
	for word := range strings.FieldsFuncSeq(input, isSeparator) {
		for _, known := range extensionWords {
			if len(word) == len(known) && strings.EqualFold(word, known) {
				c.asked[known] = true
			}
		}
	}
}

// checkResponse checks one response, with its literals and without its last line end.
func (c *responseChecker) checkResponse(response string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := responseReader{strictReader: strictReader{s: response}, session: c}
	r.rev2 = slices.Contains(c.enabled, "IMAP4rev2")
	r.utf8 = r.rev2 || slices.Contains(c.enabled, "UTF8=ACCEPT")
	switch {
	case r.has("+ "):
		if r.s != "" { // base64 may be empty
			r.readText()
		}
	case r.has("* "):
		r.readUntagged()
	default:
		r.run("tag", func(c byte) bool { return isAstringChar(c) && c != '+' })
		r.require(r.has(" OK ") || r.has(" NO ") || r.has(" BAD "), "no status")
		r.readText()
	}
	r.require(r.s == "", "too much")
	return r.err
}

// responseReader reads one response for a responseChecker.
type responseReader struct {
	strictReader
	session *responseChecker
	rev2    bool
}

// These are parts of the patterns below.
const (
	nzPattern       = `[1-9]\d*`
	rangePattern    = nzPattern + `(:` + nzPattern + `)?`
	setPattern      = rangePattern + `(,` + rangePattern + `)*`
	objectIDPattern = `\([\w-]+\)`
)

// compilePrefix returns an expression that matches only at the beginning of a text.
func compilePrefix(pattern string) *regexp.Regexp { return regexp.MustCompile(`^(` + pattern + `)`) }

var (
	setSyntax       = compilePrefix(setPattern)
	objectIDSyntax  = compilePrefix(objectIDPattern)
	namespaceSyntax = compilePrefix(`( NIL| \((\("[ !#-~]*" "/"\))+\)){3}`)
	resourcesSyntax = compilePrefix(` \([A-Z]+ \d+ \d+( [A-Z]+ \d+ \d+)*\)`)
	searchSyntax    = compilePrefix(`( UID)?( ((MIN|MAX|MODSEQ) ` + nzPattern + `|COUNT \d+|ALL ` + setPattern +
		`|PARTIAL \(-?\d+:-?\d+ (NIL|` + setPattern + `)\)|RELEVANCY \(\d+( \d+)*\)` +
		`|(ADDTO|REMOVEFROM) \(\d+ ` + setPattern + `( \d+ ` + setPattern + `)*\)))*`)

	// codeArguments has the syntax of the codes that clients parse further.
	codeArguments = map[string]*regexp.Regexp{
		"APPENDUID":     compilePrefix(nzPattern + ` ` + setPattern),
		"BADCHARSET":    compilePrefix(`\([\w-]+( [\w-]+)*\)`),
		"COPYUID":       compilePrefix(nzPattern + ` ` + setPattern + ` ` + setPattern),
		"HIGHESTMODSEQ": compilePrefix(nzPattern),
		"INPROGRESS":    compilePrefix(`\((NIL|"[^"\]]+") \d+ \d+\)`),
		"MAILBOXID":     objectIDSyntax,
		"MODIFIED":      setSyntax,
		"NOUPDATE":      compilePrefix(`"[^"]+"`),
	}
)

func isAstringChar(c byte) bool { return isAtomChar(c) || c == ']' }

func isTextChar(c byte) bool { return c != 0 && c != '\r' && c != '\n' && c < 0x80 }

func (r *responseReader) require(ok bool, fault string) {
	if !ok {
		r.fail("%s", fault)
	}
}

// requireAsked fails unless the client has sent one of the words.
func (r *responseReader) requireAsked(words ...string) {
	if !slices.ContainsFunc(words, func(word string) bool { return r.session.asked[word] }) {
		r.fail("%s was not asked for", words[0])
	}
}

func (r *responseReader) isEnabled(name string) bool { return slices.Contains(r.session.enabled, name) }

// isNext reports whether the next byte is one of chars.
func (r *responseReader) isNext(chars string) bool {
	return r.s != "" && strings.IndexByte(chars, r.s[0]) >= 0
}

func (r *responseReader) isDigitNext() bool { return r.isNext("0123456789") }

func (r *responseReader) readPattern(syntax *regexp.Regexp) {
	match := syntax.FindStringIndex(r.s)
	if match == nil {
		r.fail("no match of %s", syntax)
		return
	}
	r.s = r.s[match[1]:]
}

// readFields reads elements with a space before each.
func (r *responseReader) readFields(fields ...func()) {
	for _, read := range fields {
		r.take(" ")
		read()
	}
}

// readList reads at least one element in parentheses.
func (r *responseReader) readList(element func()) {
	r.take("(")
	element()
	for r.has(" ") {
		element()
	}
	r.take(")")
}

func (r *responseReader) readAtom() string { return r.run("atom", isAtomChar) }

func (r *responseReader) readNumber() {
	r.require(r.number() <= math.MaxUint32, "number above 32 bits")
}

func (r *responseReader) readNZNumber() {
	r.require(!r.isNext("0"), "zero")
	r.readNumber()
}

func (r *responseReader) readModSeq() {
	r.requireAsked("CONDSTORE", "QRESYNC", "MODSEQ", "HIGHESTMODSEQ", "CHANGEDSINCE", "UNCHANGEDSINCE")
	n := r.number()
	r.require(n > 0 && n <= math.MaxInt64, "no modification sequence")
}

func (r *responseReader) readString() {
	r.require(!r.isNext("~"), "literal8")
	r.str()
}

func (r *responseReader) readNString() {
	if !r.has("NIL") {
		r.readString()
	}
}

// readNString8 reads an nstring or a literal8.
func (r *responseReader) readNString8() {
	if !r.has("NIL") {
		r.str()
	}
}

func (r *responseReader) readAstringValue() string {
	if r.isNext(`"{`) {
		return r.str()
	}
	return r.run("astring", isAstringChar)
}

func (r *responseReader) readAstring() { r.readAstringValue() }

func (r *responseReader) readMailbox() {
	name := r.readAstringValue()
	_, isUTF7 := imapwire.DecodeUTF7(name)
	r.require(r.utf8 || (isASCII(name) && isUTF7), "name is not in modified UTF-7")
}

// readFlags reads a list of flags. special is the flag that only this kind of list may have.
func (r *responseReader) readFlags(special string) {
	if r.has("()") {
		return
	}
	r.readList(func() {
		if special != "" && r.has(special) {
			return
		}
		r.require(!r.has(`\Recent`), `\Recent`)
		r.has(`\`)
		r.readAtom()
	})
}

// readText reads resp-text.
func (r *responseReader) readText() {
	if r.has("[") {
		r.readCode()
		r.take("] ")
	}
	r.run("text", isTextChar)
}

func (r *responseReader) readCode() {
	switch name := r.readAtom(); name {
	case "ALERT", "PARSE", "READ-ONLY", "READ-WRITE", "TRYCREATE":
	case "CAPABILITY":
		r.readCapabilities()
		r.session.enabled = nil // the code follows a login and UNAUTHENTICATE
	case "PERMANENTFLAGS":
		r.take(" ")
		r.readFlags(`\*`)
	case "UIDNEXT", "UIDVALIDITY", "UNSEEN":
		r.readFields(r.readNZNumber)
	default:
		if syntax := codeArguments[name]; syntax != nil {
			r.take(" ")
			r.readPattern(syntax)
		} else if r.has(" ") {
			r.run("argument", func(c byte) bool { return isTextChar(c) && c != ']' })
		}
	}
}

func (r *responseReader) readAtoms() (atoms []string) {
	for r.has(" ") {
		atoms = append(atoms, r.readAtom())
	}
	return atoms
}

func (r *responseReader) readCapabilities() {
	r.require(slices.Contains(r.readAtoms(), "IMAP4rev1"), "no IMAP4rev1")
}

func (r *responseReader) readUntagged() {
	if r.isDigitNext() {
		r.readNumbered()
		return
	}
	switch name := r.readAtom(); name {
	case "OK", "NO", "BAD", "BYE":
		r.readFields(r.readText)
	case "CAPABILITY":
		r.readCapabilities()
	case "FLAGS":
		r.take(" ")
		r.readFlags("")
	case "LIST", "LSUB":
		r.readFields(r.readMailboxList)
	case "STATUS":
		r.readFields(r.readMailbox)
		r.take(" ")
		if !r.has("()") {
			r.readList(r.readStatusItem)
		}
	case "SEARCH":
		r.readFound()
	default:
		r.readExtension(name)
	}
}

// readNumbered reads a response that begins with a number.
func (r *responseReader) readNumbered() {
	isZero := r.isNext("0")
	r.readNumber()
	switch {
	case r.has(" EXISTS"):
	case r.has(" RECENT"):
		r.require(!r.rev2, "RECENT in IMAP4rev2")
	case isZero:
		r.fail("message 0")
	case r.isEnabled("UIDONLY"):
		r.take(" UIDFETCH ")
		r.readList(r.readFetchItem)
	case r.has(" EXPUNGE"):
	default:
		r.take(" FETCH ")
		r.readList(r.readFetchItem)
	}
}

func (r *responseReader) readMailboxList() {
	if !r.has("()") {
		r.readList(func() {
			r.take(`\`)
			r.readAtom()
		})
	}
	r.take(` "/" `)
	r.readMailbox()
	if !r.has(" ") {
		return
	}
	if !r.rev2 {
		r.requireAsked("RECURSIVEMATCH", "NOTIFY")
	}
	r.readList(func() {
		r.readAstring()
		r.take(" ")
		r.readList(r.readMailbox)
	})
}

func (r *responseReader) readStatusItem() {
	name := r.readAtom()
	r.take(" ")
	switch name {
	case "MESSAGES", "RECENT", "UIDNEXT", "UIDVALIDITY", "UNSEEN":
		r.readNumber()
	case "HIGHESTMODSEQ":
		r.requireAsked(name, "NOTIFY") // RFC 5465 section 3.1
		r.number()
	case "MAILBOXID":
		r.requireAsked(name)
		r.readPattern(objectIDSyntax)
	default:
		r.requireAsked(name)
		r.number()
	}
}

// readFound reads the numbers of SEARCH or SORT.
func (r *responseReader) readFound() {
	for r.has(" ") {
		r.readNZNumber()
		if r.has(" (MODSEQ ") {
			r.readModSeq()
			r.take(")")
			return
		}
	}
}

// readExtension reads the rest of a response that RFC 3501 lacks.
func (r *responseReader) readExtension(name string) {
	switch name {
	case "ENABLED": // RFC 5161
		r.requireAsked("ENABLE")
		r.session.enabled = append(r.session.enabled, r.readAtoms()...)
	case "ID": // RFC 2971
		r.requireAsked(name)
		r.readFields(r.readParameters)
	case "NAMESPACE": // RFC 2342
		r.requireAsked(name)
		r.readPattern(namespaceSyntax)
	case "SORT": // RFC 5256
		r.requireAsked(name)
		r.readFound()
	case "THREAD":
		r.requireAsked(name)
		if r.has(" ") {
			r.readThreads(1)
		}
	case "ESEARCH":
		r.readESearch()
	case "VANISHED": // RFC 7162
		r.require(r.isEnabled("QRESYNC") || r.isEnabled("UIDONLY"), "VANISHED is not enabled")
		r.has(" (EARLIER)")
		r.take(" ")
		r.readPattern(setSyntax)
	case "QUOTA": // RFC 9208
		r.requireAsked("GETQUOTA", "GETQUOTAROOT")
		r.readFields(r.readAstring)
		r.readPattern(resourcesSyntax)
	case "QUOTAROOT":
		r.requireAsked("GETQUOTAROOT")
		r.readMailboxAndAstrings()
	case "ACL": // RFC 4314
		r.requireAsked("GETACL")
		r.require(r.readMailboxAndAstrings()%2 == 0, "identifier without rights")
	case "LISTRIGHTS":
		r.requireAsked(name)
		r.require(r.readMailboxAndAstrings() >= 2, "no rights")
	case "MYRIGHTS":
		r.requireAsked(name)
		r.readFields(r.readMailbox, r.readAstring)
	case "METADATA":
		r.readMetadata()
	default:
		r.fail("unknown response %s", name)
	}
}

// readMailboxAndAstrings returns the number of astrings behind the mailbox.
func (r *responseReader) readMailboxAndAstrings() (count int) {
	r.readFields(r.readMailbox)
	for r.has(" ") {
		r.readAstring()
		count++
	}
	return count
}

// readThreads reads at least so many of RFC 5256's thread-list.
func (r *responseReader) readThreads(least int) {
	count := 0
	for r.has("(") {
		count++
		hasBranches := true
		for hasBranches && r.isDigitNext() {
			r.readNZNumber()
			hasBranches = r.has(" ")
		}
		if hasBranches {
			r.readThreads(2)
		}
		r.take(")")
	}
	r.require(count >= least, "too few threads")
}

// readESearch follows RFC 4731, 5267, 6203, 7377 and 9394.
func (r *responseReader) readESearch() {
	if !r.rev2 {
		r.requireAsked("RETURN", "ESEARCH")
	}
	r.take(" (TAG ")
	r.readString()
	if r.has(" MAILBOX ") {
		r.requireAsked("ESEARCH")
		r.readMailbox()
		r.take(" UIDVALIDITY ")
		r.readNZNumber()
	}
	r.take(")")
	r.readPattern(searchSyntax)
}

// readMetadata follows RFC 5464 section 5.
func (r *responseReader) readMetadata() {
	r.readFields(r.readMailbox)
	r.take(" ")
	if r.isNext("(") {
		r.requireAsked("GETMETADATA", "METADATA")
		r.readList(func() {
			r.readAstring()
			r.readFields(r.readNString8)
		})
		return
	}
	r.requireAsked("NOTIFY")
	r.readAstring()
	for r.has(" ") {
		r.readAstring()
	}
}
