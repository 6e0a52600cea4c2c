package sieve

import (
	"cmp"
	"errors"
	"iter"
	"regexp"
	"regexp/syntax"
	"slices"
	"strconv"
	"strings"

	"altmail.se/altmail/frontend/message"
)

const (
	casemap = "i;ascii-casemap"
	octet   = "i;octet"
	numeric = "i;ascii-numeric"

	unicodeCasemap = "i;unicode-casemap"

	// maxCaptures bounds the match variables, including ${0}.
	maxCaptures = 32
	// The limits of regular expressions: the source and the instructions of one, and the
	// instructions of all constant ones in a script.
	maxRegexpSource = 8 << 10
	maxRegexp       = 10_000
	maxRegexps      = 200_000
)

// relations maps the operators of RFC 5231 to their results for less, equal and greater.
var relations = map[string][3]bool{
	"lt": {true, false, false}, "le": {true, true, false}, "eq": {false, true, false},
	"ge": {false, true, true}, "gt": {false, false, true}, "ne": {true, false, true},
}

// matcher is the match type and comparator of a test.
type matcher struct {
	kind       string
	comparator string
	relation   [3]bool
	regexps    map[string]*expression // of the constant keys
}

type expression struct {
	*regexp.Regexp
	size int // instructions
	// effort is the work of compiling it, in the same unit.
	effort int
}

func (c *compiler) compileMatcher(n *node) {
	m := &matcher{kind: "is", comparator: casemap, relation: relations["eq"]}
	n.match = m
	for i := range n.tags {
		a := &n.tags[i]
		switch a.tag {
		case "comparator":
			m.comparator = lower(literalStrings(n, a)[0])
		case "contains", "matches", "regex":
			m.kind = a.tag
		case "count", "value":
			relation, ok := relations[lower(literalStrings(n, a)[0])]
			if !ok {
				fail(n.line, ":%s needs one of gt, ge, lt, le, eq and ne", a.tag)
			}
			m.kind, m.relation = a.tag, relation
		}
	}
	switch m.comparator {
	case unicodeCasemap:
		c.requireExtension(n.line, "comparator-"+unicodeCasemap, "this comparator")
		fallthrough
	case casemap, octet:
		if m.kind == "count" && m.relation[0] != m.relation[2] {
			c.warn(n, `:count compares text, so 2 is more than 10; add :comparator "i;ascii-numeric"`)
		}
	case numeric:
		c.requireExtension(n.line, "comparator-"+numeric, "this comparator")
		if m.kind == "contains" || m.kind == "matches" || m.kind == "regex" {
			fail(n.line, "%s cannot be used with :%s", numeric, m.kind)
		}
	default:
		fail(n.line, "unknown comparator %.80q", m.comparator)
	}
	if m.kind == "regex" {
		c.compileRegexps(n)
	}
}

// compileRegexps compiles the constant keys of a test with :regex.
func (c *compiler) compileRegexps(n *node) {
	m := n.match
	m.regexps = map[string]*expression{}
	for _, key := range constantStrings(&n.args[len(n.args)-1]) {
		if c.regexps > maxRegexps {
			fail(n.line, "the script has too many regular expressions")
		}
		e := m.compile(n.line, key)
		if strings.Contains(key, `\d`) {
			c.warn(n, `in a POSIX regular expression, \d is the letter d; write [0-9] for a digit`)
		}
		m.regexps[key] = e
		c.regexps += e.effort
		c.weight += 1024 + 64*e.size
	}
}

// fromPOSIX translates an extended regular expression with the GNU escapes to Go's syntax.
func fromPOSIX(line int, s string) string {
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		switch c := s[i]; {
		case c == '\\' && i+1 < len(s):
			i++
			c = s[i]
			switch {
			case c == '<' || c == '>':
				b.WriteString(`\b`)
			case '1' <= c && c <= '9':
				fail(line, "regular expressions cannot contain back references")
			case isLiteralEscape(c):
				b.WriteByte(c)
			default:
				b.WriteString(s[i-1 : i+1])
			}
		case c == '[':
			end := findBracketEnd(s, i)
			b.WriteString(strings.ReplaceAll(s[i:end], `\`, `\\`)) // a backslash is literal in brackets
			i = end - 1
		default:
			b.WriteByte(c)
		}
	}
	return b.String()
}

// findBracketEnd returns the offset of the "]" that closes the "[" at s[open], or len(s). A "]" at
// the start of the list is literal, and that of a class such as [:alpha:] closes only the class.
func findBracketEnd(s string, open int) int {
	first := open + 1
	if strings.HasPrefix(s[first:], "^") {
		first++
	}
	for i := first; i < len(s); i++ {
		if s[i] == ']' && i > first {
			return i
		}
		if strings.HasPrefix(s[i:], "[:") {
			i += strings.Index(s[i:], ":]") + 1 // adds 0 if the class is not closed
		}
	}
	return len(s)
}

// isLiteralEscape reports whether c after a backslash stands for itself in POSIX, while Go would
// refuse it or give it a meaning.
func isLiteralEscape(c byte) bool {
	if strings.ContainsRune("wWsSbB", rune(c)) {
		return false
	}
	return isLetter(c) || c == '0' || c >= 0x80
}

func (m *matcher) compile(line int, key string) *expression {
	// Case folding visits each character of a range, and a range of letters beyond U+07FF
	// can have 100,000.
	e := &expression{effort: 16 + len(key)}
	for i := 1; i < len(key); i++ {
		if key[i-1] == '-' && key[i] >= 0xe0 {
			e.effort += 2000
		}
	}
	if len(key) > maxRegexpSource || e.effort > maxRegexps/2 {
		fail(line, "the regular expression is too large")
	}
	source := "(?s)" + fromPOSIX(line, key)
	if m.comparator != octet {
		source = "(?i)" + source
	}
	tree, err := syntax.Parse(source, syntax.Perl)
	if err != nil {
		failRegexp(line, key, err)
	}
	e.size = estimateInstructions(tree)
	if e.size > maxRegexp {
		fail(line, "the regular expression is too large")
	}
	e.Regexp, err = regexp.Compile(source)
	if err != nil {
		failRegexp(line, key, err)
	}
	e.effort += e.size
	e.Longest()
	return e
}

// failRegexp aborts with the reason for which a regular expression is invalid.
func failRegexp(line int, key string, err error) {
	reason := err.Error()
	if s, ok := errors.AsType[*syntax.Error](err); ok {
		reason = s.Code.String()
	}
	fail(line, "invalid regular expression %.80q: %s", key, reason)
}

// estimateInstructions estimates the size of an expression's program without building it.
func estimateInstructions(re *syntax.Regexp) int {
	n := 1 + len(re.Rune)
	for _, sub := range re.Sub {
		n += estimateInstructions(sub)
	}
	if re.Op == syntax.OpRepeat {
		n *= max(re.Min, re.Max, 1)
	}
	return n
}

// compare orders two folded strings.
func (m *matcher) compare(a, b string) int {
	if m.comparator != numeric {
		return strings.Compare(a, b)
	}
	// A string that starts with no digit is infinite (RFC 4790 section 9.1).
	a, b = a[:digitsLen(a)], b[:digitsLen(b)]
	if a == "" || b == "" {
		return cmp.Compare(len(b), len(a))
	}
	a, b = strings.TrimLeft(a, "0"), strings.TrimLeft(b, "0")
	return cmp.Or(cmp.Compare(len(a), len(b)), strings.Compare(a, b))
}

// matchValues compares values with the test's last argument.
func (r *run) matchValues(n *node, values iter.Seq[string]) bool {
	return r.matchKeys(n, values, r.expandList(&n.args[len(n.args)-1]))
}

func singleValue(value string) iter.Seq[string] { return slices.Values([]string{value}) }

// matchKeys reports whether any value matches any key. With :count, the number of values is
// compared instead.
func (r *run) matchKeys(n *node, values iter.Seq[string], keys []string) bool {
	if n.match.kind == "count" {
		count := 0
		for range values {
			r.spendBudget(costItem)
			count++
		}
		return r.matchAnyKey(n, strconv.Itoa(count), keys)
	}
	for value := range values {
		if r.matchAnyKey(n, value, keys) {
			return true
		}
	}
	return false
}

// matchAnyKey reports whether a value matches one of the keys, and sets the match variables.
func (r *run) matchAnyKey(n *node, value string, keys []string) bool {
	m := n.match
	r.spendBudget(costItem + len(value)/2)
	folded := value
	if m.kind != "regex" {
		folded = r.fold(m, value)
	}
	for _, key := range keys {
		r.spendBudget(costItem + len(key) + len(value)/4)
		spans, ok := r.matchKey(m, value, folded, key)
		if !ok {
			continue
		}
		// RFC 5173 section 6 and RFC 5293 set no match variables.
		if spans != nil && n.name != "body" && n.name != "deleteheader" {
			r.setMatchVariables(value, spans)
		}
		return true
	}
	return false
}

// matchKey compares a value, also given in folded form, with one key. For :matches and :regex,
// spans holds the start and the end in value of each match variable.
func (r *run) matchKey(m *matcher, value, folded, key string) (spans []int, ok bool) {
	switch m.kind {
	case "contains":
		return nil, strings.Contains(folded, r.fold(m, key))
	case "matches":
		spans = r.matchGlob(m, r.foldPattern(m, key), folded)
		if spans != nil && m.comparator == unicodeCasemap {
			r.spendBudget(4 * len(value))
			unfoldSpans(value, spans)
		}
		return spans, spans != nil
	case "regex":
		e := m.regexps[key]
		if e == nil { // the key has variables
			e = m.compile(r.line, key)
			r.spendBudget(costRegexp * e.effort)
		}
		r.spendBudget((len(value) + 1) * e.size * (1 + e.NumSubexp()/16))
		spans = e.FindStringSubmatchIndex(value)
		return spans, spans != nil
	}
	order := m.compare(folded, r.fold(m, key)) // -1, 0 or 1
	return nil, m.relation[order+1]
}

func (r *run) setMatchVariables(value string, spans []int) {
	r.frame.matched = r.frame.matched[:0]
	for i := 0; i < min(len(spans), 2*maxCaptures); i += 2 {
		s := ""
		if spans[i] >= 0 {
			s = message.TruncateText(value[spans[i]:spans[i+1]], maxValue)
		}
		r.frame.matched = append(r.frame.matched, s)
	}
}

// matchGlob implements :matches on folded text. It returns the start and the end of the whole value
// and of what each wildcard took, or nil.
//
// Each star takes as little as it can (RFC 5229 section 3.2), so it begins empty. After a mismatch,
// the last star takes one more character, and matching resumes behind it. Earlier stars never have
// to grow.
func (r *run) matchGlob(m *matcher, pattern, s string) []int {
	spans := append(make([]int, 0, 8), 0, len(s))
	rest := pattern // what is still to be matched
	at := 0         // the offset in s
	starEnd := -1   // the index in spans of the last star's end
	afterStar := "" // the pattern behind the last star
	for rest != "" || at < len(s) {
		r.spendBudget(2)
		bothGoOn := rest != "" && at < len(s)
		switch {
		case rest == "*":
			return append(spans, at, len(s))
		case rest != "" && rest[0] == '*':
			spans = append(spans, at, at)
			rest = rest[1:]
			starEnd = len(spans) - 1
			afterStar = rest
		case bothGoOn && rest[0] == '?':
			n := m.characterLength(s[at:])
			r.spendBudget(n - 1)
			spans = append(spans, at, at+n)
			rest = rest[1:]
			at += n
		case bothGoOn && skipBackslash(rest)[0] == s[at]:
			rest = skipBackslash(rest)[1:]
			at++
		case starEnd < 0 || spans[starEnd] == len(s): // a mismatch, and no star can grow
			return nil
		default: // a mismatch, so the last star grows
			at = spans[starEnd]
			at += m.characterLength(s[at:])
			spans = append(spans[:starEnd], at)
			rest = afterStar
		}
	}
	return spans
}

// skipBackslash removes a leading backslash that quotes the next byte of a pattern.
func skipBackslash(pattern string) string {
	if len(pattern) > 1 && pattern[0] == '\\' {
		return pattern[1:]
	}
	return pattern
}
