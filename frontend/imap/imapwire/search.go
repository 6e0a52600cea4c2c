package imapwire

import (
	"strconv"
	"strings"
	"time"

	goimap "github.com/emersion/go-imap/v2"
)

// SearchOp is the kind of a search key.
type SearchOp uint8

// The search keys of RFC 9051 section 6.4.4 and of extensions.
const (
	SearchAll  SearchOp = iota + 1
	SearchAnd           // Kids
	SearchOr            // two Kids
	SearchNot           // one Kid
	SearchSeq           // Set of sequence numbers
	SearchUID           // Set of UIDs
	SearchFlag          // Text: a system flag with backslash, or a keyword
	SearchRecent
	SearchBefore // Time, internal date, disregarding zone
	SearchOn
	SearchSince
	SearchSentBefore
	SearchSentOn
	SearchSentSince
	SearchSavedBefore // RFC 8514 section 4.3
	SearchSavedOn
	SearchSavedSince
	SearchSaveDateSupported
	SearchYounger // Number of seconds, RFC 5032
	SearchOlder
	SearchLarger // Number of bytes
	SearchSmaller
	SearchModSeq   // Number, RFC 7162 section 3.1.5
	SearchHeader   // Field, Text
	SearchBody     // Text
	SearchText     // Text
	SearchEmailID  // Text, RFC 8474 section 7
	SearchThreadID // Text
	SearchFuzzy    // one Kid, RFC 6203 section 3
)

// SearchKey is a node of a search program.
type SearchKey struct {
	Op     SearchOp
	Kids   []SearchKey
	Set    NumSet
	Field  string // in upper case
	Text   string // as sent, in the charset of the search
	Number uint64
	Time   time.Time
}

// SearchReturn are the result options of RFC 4731, RFC 5182, RFC 5267 and RFC
// 9394 as bits.
type SearchReturn uint16

// The result options.
const (
	ReturnMin SearchReturn = 1 << iota
	ReturnMax
	ReturnAll
	ReturnCount
	ReturnSave
	ReturnPartial // Search.Partial
	ReturnUpdate
	ReturnContext
	ReturnRelevancy // RFC 6203 section 4
)

// Partial is a partial-range of RFC 9394 section 4: places in a result, from 1.
type Partial struct {
	First, Last uint32 // as they were sent, in any order
	FromEnd     bool   // they count from the end
}

// Of returns the selected positions in a result of n items as a zero-based, half-open
// range, which may be empty.
func (p Partial) Of(n int) (from, to int) {
	a := int64(min(p.First, p.Last))
	b := int64(max(p.First, p.Last))
	if p.FromEnd {
		a, b = int64(n)+1-b, int64(n)+1-a
	}
	a, b = max(a, 1), min(b, int64(n))
	if a > b {
		return 0, 0
	}
	return int(a - 1), int(b)
}

// Append appends the range in wire form.
func (p Partial) Append(dst []byte) []byte {
	sign := func() {
		if p.FromEnd {
			dst = append(dst, '-')
		}
	}
	sign()
	dst = append(strconv.AppendUint(dst, uint64(p.First), 10), ':')
	sign()
	return strconv.AppendUint(dst, uint64(p.Last), 10)
}

// Partial reads a partial-range.
func (s *Scanner) Partial() (p Partial) {
	p.FromEnd = s.Take('-')
	p.First = s.NZNumber()
	s.Need(':')
	if p.FromEnd {
		s.Need('-')
	}
	p.Last = s.NZNumber()
	return p
}

// Search holds the arguments of SEARCH.
type Search struct {
	// Extended is set when RETURN was given: the answer is ESEARCH.
	Extended bool
	Return   SearchReturn
	Partial  Partial
	// UpdateAtts lists the fetch items to send for new messages in an UPDATE result.
	UpdateAtts []FetchAtt
	Charset    string // in upper case; empty when not given
	Key        SearchKey
	// Fuzzy is set if a FUZZY key occurs. Relevancy is set if scores are requested.
	Fuzzy, Relevancy bool
	// ModSeq is set when a MODSEQ key occurs.
	ModSeq bool
	// Numbered is set when a set of sequence numbers occurs, Saved when the
	// result of another search does.
	Numbered, Saved bool

	keys int
}

// maxKeys bounds the keys of a search, so that its memory is bounded.
const maxKeys = 5000

// searchPlain are the keys without arguments.
var searchPlain = map[string]SearchKey{
	"ALL":               {Op: SearchAll},
	"ANSWERED":          hasFlag(goimap.FlagAnswered),
	"DELETED":           hasFlag(goimap.FlagDeleted),
	"DRAFT":             hasFlag(goimap.FlagDraft),
	"FLAGGED":           hasFlag(goimap.FlagFlagged),
	"SEEN":              hasFlag(goimap.FlagSeen),
	"RECENT":            {Op: SearchRecent},
	"SAVEDATESUPPORTED": {Op: SearchSaveDateSupported},
	"UNANSWERED":        not(hasFlag(goimap.FlagAnswered)),
	"UNDELETED":         not(hasFlag(goimap.FlagDeleted)),
	"UNDRAFT":           not(hasFlag(goimap.FlagDraft)),
	"UNFLAGGED":         not(hasFlag(goimap.FlagFlagged)),
	"UNSEEN":            not(hasFlag(goimap.FlagSeen)),
	"OLD":               not(SearchKey{Op: SearchRecent}),
	"NEW": {Op: SearchAnd, Kids: []SearchKey{
		{Op: SearchRecent}, not(hasFlag(goimap.FlagSeen))}},
}

func not(k SearchKey) SearchKey { return SearchKey{Op: SearchNot, Kids: []SearchKey{k}} }

// searchArg are the keys with one argument; the function reads it.
var searchArg = map[string]struct {
	op  SearchOp
	arg func(s *Scanner, k *SearchKey)
}{
	"BCC":         {SearchHeader, readHeaderKey},
	"CC":          {SearchHeader, readHeaderKey},
	"FROM":        {SearchHeader, readHeaderKey},
	"SUBJECT":     {SearchHeader, readHeaderKey},
	"TO":          {SearchHeader, readHeaderKey},
	"BODY":        {SearchBody, readTextKey},
	"TEXT":        {SearchText, readTextKey},
	"BEFORE":      {SearchBefore, readDateKey},
	"ON":          {SearchOn, readDateKey},
	"SINCE":       {SearchSince, readDateKey},
	"SENTBEFORE":  {SearchSentBefore, readDateKey},
	"SENTON":      {SearchSentOn, readDateKey},
	"SENTSINCE":   {SearchSentSince, readDateKey},
	"SAVEDBEFORE": {SearchSavedBefore, readDateKey},
	"SAVEDON":     {SearchSavedOn, readDateKey},
	"SAVEDSINCE":  {SearchSavedSince, readDateKey},
	"LARGER":      {SearchLarger, readNumberKey},
	"SMALLER":     {SearchSmaller, readNumberKey},
	"YOUNGER":     {SearchYounger, readNonzeroKey},
	"OLDER":       {SearchOlder, readNonzeroKey},
	"KEYWORD":     {SearchFlag, func(s *Scanner, k *SearchKey) { k.Text = s.Atom() }},
	"UID":         {SearchUID, func(s *Scanner, k *SearchKey) { k.Set = s.NumSet() }},
	"UIDAFTER":    {SearchUID, uidAfter}, // RFC 9738 section 3.2
	"UIDBEFORE":   {SearchUID, uidBefore},
	"EMAILID":     {SearchEmailID, readTextKey},
	"THREADID":    {SearchThreadID, readTextKey},
}

func readHeaderKey(s *Scanner, k *SearchKey)  { k.Text = string(s.Astring()) }
func readTextKey(s *Scanner, k *SearchKey)    { k.Text = string(s.Astring()) }
func readDateKey(s *Scanner, k *SearchKey)    { k.Time = s.Date() }
func readNumberKey(s *Scanner, k *SearchKey)  { k.Number = s.Number64() }
func readNonzeroKey(s *Scanner, k *SearchKey) { k.Number = uint64(s.NZNumber()) }

// uidAfter reads the UID above which messages match. The range avoids "*", which would
// match the last message even if its UID is lower.
func uidAfter(s *Scanner, k *SearchKey) {
	if n := s.NZNumber(); n < 1<<32-1 {
		k.Set.Ranges = []NumRange{{n + 1, 1<<32 - 1}}
	}
}

func uidBefore(s *Scanner, k *SearchKey) {
	if n := s.NZNumber(); n > 1 {
		k.Set.Ranges = []NumRange{{1, n - 1}}
	}
}

// readReturnOptions reads the options of an extended search, if present.
func (q *Search) readReturnOptions(s *Scanner) {
	if s.PeekWord() != "RETURN" {
		return
	}
	s.Atom()
	s.SP()
	q.Extended = true
	s.List(func() {
		opt := s.Word()
		bit, ok := searchReturns[opt]
		if !ok {
			s.Fail("unknown search result option")
			return
		}
		const once = ReturnAll | ReturnPartial
		if bit&once != 0 && q.Return&once != 0 {
			s.Fail("one ALL or one PARTIAL") // RFC 9394 section 3.1
		}
		q.Return |= bit
		q.Relevancy = q.Relevancy || bit == ReturnRelevancy
		if bit == ReturnUpdate {
			q.UpdateAtts = s.readNewMessageItems() // RFC 5465 section 7
		}
		if bit == ReturnPartial {
			s.SP()
			q.Partial = s.Partial()
		}
	})
	if q.Return&^(ReturnUpdate|ReturnContext) == 0 {
		q.Return |= ReturnAll // RFC 9051 section 6.4.4
	}
	s.SP()
}

var searchReturns = map[string]SearchReturn{
	"MIN": ReturnMin, "MAX": ReturnMax, "ALL": ReturnAll, "COUNT": ReturnCount, "SAVE": ReturnSave,
	"PARTIAL": ReturnPartial, "UPDATE": ReturnUpdate, "CONTEXT": ReturnContext, "RELEVANCY": ReturnRelevancy,
}

// Search reads the arguments of SEARCH.
func (s *Scanner) Search() (q Search) {
	s.SP()
	q.readArguments(s)
	return q
}

func (q *Search) readArguments(s *Scanner) {
	q.readReturnOptions(s)
	if s.PeekWord() == "CHARSET" {
		s.Atom()
		s.SP()
		q.Charset = strings.ToUpper(string(s.Astring()))
		s.SP()
	}
	q.readKeys(s)
}

// readKeys reads the search keys to the end of the command.
func (q *Search) readKeys(s *Scanner) {
	q.Key = s.readSearchKeys(q, func() bool {
		// A trailing space is harmless.
		if !s.Peek(' ') {
			return false
		}
		s.SP()
		return !s.AtEnd()
	})
	if q.Relevancy && !q.Fuzzy {
		s.Fail("RELEVANCY requires a FUZZY search") // RFC 6203 sections 4, 6
	}
}

// readSearchKeys reads one or more keys that must all match. more consumes the separator
// and reports whether another key follows.
func (s *Scanner) readSearchKeys(q *Search, more func() bool) SearchKey {
	first := s.readSearchKey(q)
	if !s.ok() || !more() {
		return first
	}
	and := SearchKey{Op: SearchAnd, Kids: []SearchKey{first}}
	for s.ok() {
		and.Kids = append(and.Kids, s.readSearchKey(q))
		if !more() {
			break
		}
	}
	return and
}

func (s *Scanner) readSearchKey(q *Search) SearchKey {
	if !s.enterNesting() {
		return SearchKey{}
	}
	defer s.leaveNesting()
	q.keys++
	if q.keys > maxKeys {
		s.Fail("too many search keys")
		return SearchKey{}
	}
	if s.takeOpening() {
		k := s.readSearchKeys(q, s.takeSeparator)
		s.closeList()
		return k
	}
	if c := s.peek(); (c >= '0' && c <= '9') || c == '*' || c == '$' {
		q.Numbered = q.Numbered || c != '$'
		q.Saved = q.Saved || c == '$'
		return SearchKey{Op: SearchSeq, Set: s.NumSet()}
	}
	word := s.Word()
	if k, ok := searchPlain[word]; ok {
		return k
	}
	if a, ok := searchArg[word]; ok {
		k := SearchKey{Op: a.op}
		if a.op == SearchHeader {
			k.Field = word
		}
		s.SP()
		a.arg(s, &k)
		q.Saved = q.Saved || k.Set.Saved
		return k
	}
	switch word {
	case "NOT":
		s.SP()
		return not(s.readSearchKey(q))
	case "FUZZY":
		s.SP()
		q.Fuzzy = true
		return SearchKey{Op: SearchFuzzy, Kids: []SearchKey{s.readSearchKey(q)}}
	case "OR":
		s.SP()
		a := s.readSearchKey(q)
		s.SP()
		return SearchKey{Op: SearchOr, Kids: []SearchKey{a, s.readSearchKey(q)}}
	case "UNKEYWORD":
		s.SP()
		return not(SearchKey{Op: SearchFlag, Text: s.Atom()})
	case "HEADER":
		s.SP()
		k := SearchKey{Op: SearchHeader, Field: strings.ToUpper(string(s.Astring()))}
		s.SP()
		k.Text = string(s.Astring())
		return k
	case "MODSEQ":
		s.SP()
		s.skipModSeqEntry()
		q.ModSeq = true
		return SearchKey{Op: SearchModSeq, Number: s.Number64()}
	}
	s.Fail("unknown search key")
	return SearchKey{}
}

// skipModSeqEntry skips the optional arguments of the MODSEQ search key.
func (s *Scanner) skipModSeqEntry() {
	if s.Peek('"') {
		// RFC 7162 section 3.1.5: an entry name and type may come first;
		// flags share one MODSEQ here, so they change nothing.
		s.Octets()
		s.SP()
		switch s.Word() {
		case "ALL", "PRIV", "SHARED":
		default:
			s.Fail("malformed MODSEQ search key")
		}
		s.SP()
	}
}

func hasFlag(f goimap.Flag) SearchKey { return SearchKey{Op: SearchFlag, Text: string(f)} }
