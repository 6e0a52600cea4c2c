package sieve

import (
	"strconv"
	"strings"
	"unicode/utf8"

	"altmail.se/altmail/frontend/message"
)

const (
	// maxValue bounds a variable; longer values are cut (RFC 5229 section 6).
	maxValue = 16 << 10
	// maxVariables bounds the variables of one script, and the global ones.
	maxVariables = 256
	globalPrefix = "global."
)

// text is a string of a script.
type text struct {
	raw string
	// pieces alternates literal text and variable names. It is nil for a constant.
	pieces []string
}

func (t *text) isConstant() bool { return t.pieces == nil }

func shiftCase(s string, first, last byte) string {
	for i := range len(s) {
		if first <= s[i] && s[i] <= last {
			b := []byte(s)
			for ; i < len(b); i++ {
				if first <= b[i] && b[i] <= last {
					b[i] ^= 0x20
				}
			}
			return string(b)
		}
	}
	return s
}

// lower and upper change ASCII letters only, so offsets stay valid.
func lower(s string) string { return shiftCase(s, 'A', 'Z') }
func upper(s string) string { return shiftCase(s, 'a', 'z') }

// splitAtReferences splits s at each "${...}" that accept recognizes. The result alternates literal
// text and what accept returned. It is nil if accept recognized nothing.
func splitAtReferences(s string, accept func(inner string) (string, bool)) (pieces []string) {
	done := 0
	for at := 0; ; {
		i := strings.Index(s[at:], "${")
		if i < 0 {
			break
		}
		at += i + 2
		n := strings.IndexAny(s[at:], "$}")
		if n < 0 {
			break
		}
		if s[at+n] != '}' {
			continue
		}
		if piece, ok := accept(s[at : at+n]); ok {
			pieces = append(pieces, s[done:at-2], piece)
			done = at + n + 1
		}
	}
	if pieces == nil {
		return nil
	}
	return append(pieces, s[done:])
}

// decodeCharacters implements RFC 5228 section 2.4.2.4.
func decodeCharacters(line int, s string) string {
	pieces := splitAtReferences(s, func(inner string) (string, bool) {
		kind, list, _ := strings.Cut(lower(inner), ":")
		numbers := strings.Fields(list)
		if kind != "hex" && kind != "unicode" {
			return "", false
		}
		if len(numbers) == 0 || strings.Trim(list, "0123456789abcdef \t\r\n") != "" {
			return "", false
		}
		var b []byte
		for _, number := range numbers {
			v, err := strconv.ParseUint(number, 16, 31)
			switch {
			case kind == "hex" && len(number) > 2:
				return "", false
			case kind == "hex":
				b = append(b, byte(v))
			case err != nil || !utf8.ValidRune(rune(v)):
				fail(line, "%.20q is not a Unicode character", number)
			default:
				b = utf8.AppendRune(b, rune(v))
			}
		}
		return string(b), true
	})
	if pieces == nil {
		return s
	}
	return strings.Join(pieces, "")
}

func isIdentifier(s string) bool { return s != "" && identifierLen(s) == len(s) }
func isNumber(s string) bool     { return s != "" && digitsLen(s) == len(s) }

// parseReference recognizes the name in a variable reference (RFC 5229 section 3).
func (c *compiler) parseReference(line int, name string) (string, bool) {
	names := strings.Split(name, ".")
	for i, s := range names {
		isNamespace := i == 0 && len(names) > 1
		valid := isIdentifier(s) || (isNumber(s) && !isNamespace)
		if !valid {
			return "", false
		}
	}
	if len(names) > 1 {
		c.checkVariableName(line, name)
	}
	return lower(name), true
}

// checkVariableName checks the name of a variable that can be set.
func (c *compiler) checkVariableName(line int, name string) {
	c.requireExtension(line, "variables", "a variable")
	if rest, ok := strings.CutPrefix(lower(name), globalPrefix); ok {
		c.requireExtension(line, "include", "the namespace global")
		name = rest
	}
	if !isIdentifier(name) {
		fail(line, "%.80q is not a valid variable name", name)
	}
}

// variableScope returns the map that holds a variable, and the variable's key in it.
func (r *run) variableScope(name string) (*map[string]string, string) {
	name, global := strings.CutPrefix(lower(name), globalPrefix)
	if global || r.frame.script.globals[name] {
		return &r.globals, name
	}
	return &r.frame.variables, name
}

func (r *run) getVariable(name string) string {
	if isDigit(name[0]) {
		if i, err := strconv.Atoi(name); err == nil && i < len(r.frame.matched) {
			return r.frame.matched[i]
		}
		return ""
	}
	m, key := r.variableScope(name)
	return (*m)[key]
}

func (r *run) setVariable(name, value string) {
	m, key := r.variableScope(name)
	if *m == nil {
		*m = map[string]string{}
	}
	(*m)[key] = strings.Clone(message.TruncateText(value, maxValue))
	if len(*m) > maxVariables {
		r.fail("more than %d variables", maxVariables)
	}
}

func (r *run) expandText(t *text) string {
	if t.isConstant() {
		r.spendBudget(costItem + len(t.raw))
		return t.raw
	}
	var b strings.Builder
	for i, piece := range t.pieces {
		if i%2 == 1 {
			r.spendBudget(len(piece))
			piece = r.getVariable(piece)
		}
		r.spendBudget(costItem + costKept*len(piece))
		b.WriteString(piece)
	}
	return b.String()
}

func (r *run) expandArgument(a *argument) string { return r.expandText(&a.texts[0]) }

func (r *run) expandList(a *argument) []string {
	list := make([]string, len(a.texts))
	for i := range list {
		list[i] = r.expandText(&a.texts[i])
	}
	return list
}

// tagValue returns the string of a tag, or "" without the tag.
func (r *run) tagValue(n *node, tag string) string {
	if a := n.tag(tag); a != nil {
		return r.expandArgument(a)
	}
	return ""
}

func escapeBytes(s string, escape func(c byte) string) string {
	var b strings.Builder
	for i := range len(s) {
		b.WriteString(escape(s[i]))
	}
	return b.String()
}

func escapeSpecials(s, special string) string {
	return escapeBytes(s, func(c byte) string {
		if strings.IndexByte(special, c) >= 0 {
			return string([]byte{'\\', c})
		}
		return string([]byte{c})
	})
}

// applyModifiers applies the modifiers of set in their order (RFC 5229 section 4.1).
func (r *run) applyModifiers(n *node, s string) string {
	r.spendBudget(costKept * len(s) * len(n.tags))
	if n.hasTag("lower") {
		s = lower(s)
	} else if n.hasTag("upper") {
		s = upper(s)
	}
	first := min(1, len(s))
	if n.hasTag("lowerfirst") {
		s = lower(s[:first]) + s[first:]
	} else if n.hasTag("upperfirst") {
		s = upper(s[:first]) + s[first:]
	}
	if n.hasTag("quotewildcard") {
		s = escapeSpecials(s, `*?\`)
	} else if n.hasTag("quoteregex") {
		s = escapeSpecials(s, `\.+*?()|[]{}^$`)
	}
	if n.hasTag("encodeurl") { // RFC 5435 section 6
		s = escapeBytes(s, func(c byte) string {
			if isLetter(c) || isDigit(c) || c == '-' || c == '.' || c == '~' {
				return string([]byte{c})
			}
			const hex = "0123456789ABCDEF"
			return string([]byte{'%', hex[c>>4], hex[c&15]})
		})
	}
	if n.hasTag("length") {
		s = strconv.Itoa(utf8.RuneCountInString(s))
	}
	return s
}
