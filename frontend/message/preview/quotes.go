package preview

import (
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"altmail.se/altmail/frontend/message/fulltext"
)

// separateQuotes divides a text into the lines that its author wrote and those that are quoted or
// forwarded. The latter lose one quote mark. The signature, attributions and the header of an earlier
// message are in neither. isFull is set if own is so long that further lines cannot change a preview.
func separateQuotes(lines []string) (own, quoted []string, isFull bool) {
	var s separator
	for i, line := range lines {
		if s.shown > (maxAttributionLines+1)*MaxLength {
			// Enough remains even if the last lines are an attribution.
			return s.own, s.quoted, true
		}
		if rest, ok := cutQuoteMark(line); ok {
			s.addQuoted(rest)
			continue
		}
		if n := measureEarlierHeader(lines[i:]); n > 0 {
			return trimIntroduction(s.own), append(s.quoted, lines[i+n:]...), false
		}
		s.addUnquoted(line)
		if n := measureUnmarkedAttribution(lines[:i+1], lines[i+1:]); n > 0 {
			s.removeLast(n)
			return s.own, append(s.quoted, lines[i+1:]...), false
		}
	}
	return s.own, s.quoted, false
}

// separator holds the state of separateQuotes.
type separator struct {
	own, quoted []string
	shown       int // the characters that own has had, at most MaxLength for each line
	inQuote     bool
	inSignature bool
}

// addQuoted adds a line that had a quote mark.
func (s *separator) addQuoted(line string) {
	if !s.inQuote && !s.inSignature {
		// The empty line shows that no attribution is wrapped around the quote.
		s.own = append(trimAttribution(s.own), "")
	}
	s.inQuote = true
	s.quoted = append(s.quoted, line)
}

// addUnquoted adds a line without a quote mark.
func (s *separator) addUnquoted(line string) {
	s.inSignature = s.inSignature || isSignatureSeparator(line)
	if s.inSignature || s.inQuote && isBlank(line) {
		return
	}
	s.inQuote = false
	s.own = append(s.own, line)
	s.shown += countShown(line)
}

// removeLast takes back the last n calls of addUnquoted.
func (s *separator) removeLast(n int) {
	if !s.inSignature {
		s.own = s.own[:max(0, len(s.own)-n)]
	}
}

// cutQuoteMark returns a quoted line without its first mark.
func cutQuoteMark(line string) (rest string, ok bool) {
	rest, ok = strings.CutPrefix(line, ">")
	if !ok {
		return "", false
	}
	if strings.HasPrefix(rest, "From ") {
		return "", false // the mbox format has escaped the author's own line
	}
	return strings.TrimPrefix(rest, " "), true
}

// isSignatureSeparator reports whether a line is that of RFC 3676 section 4.3. In HTML its space may
// be a no-break space, or several.
func isSignatureSeparator(line string) bool {
	rest, ok := strings.CutPrefix(line, "--")
	return ok && rest != "" && isBlank(rest)
}

// trimLine removes white space and invisible characters around a line.
func trimLine(line string) string {
	return strings.TrimFunc(line, func(r rune) bool { return fulltext.IsSpace(r) || fulltext.IsInvisible(r) })
}

// endsInColon reports whether a line ends in a colon.
func endsInColon(line string) bool {
	line = trimLine(line)
	return strings.HasSuffix(line, ":") || strings.HasSuffix(line, "：")
}

// signs is a set of the things that an attribution is made of, such as "On 3 March 2026 at 10:15,
// Anna <anna@example.org> wrote:". Only the verb depends on the language.
type signs struct{ date, time, address, verb bool }

// attributionVerbs lists how mail clients say "wrote", in lower case.
var attributionVerbs = []string{
	"wrote", "writes", "said", "quoting", "skrev", "skriver", "skrifaði", "kirjoitti", "kirjutas", "rakstīja",
	"rašė", "schrieb", "zitat von", "schreef", "geschreven", "écrit", "escribió", "escreveu", "escriure",
	"scritto", "a scris", "napisa", "pisze", "napsal", "napísal", "írta", "yazdı", "έγραψε", "писал", "пише",
	"написа", "כתב", "كتب", "نوشت", "लिखा", "menulis", "đã viết", "เขียน", "写道", "寫道", "書きました",
	"のメール", "작성",
}

const (
	// maxAttribution is the length in bytes above which a line is not part of an attribution.
	maxAttribution = 400
	// maxAttributionLines bounds the lines over which an attribution is wrapped.
	maxAttributionLines = 3
	// maxShortLine is the number of words above which a line needs more signs to be an attribution.
	maxShortLine = 8
)

// hasVerb reports whether a line has one of attributionVerbs.
func hasVerb(line string) bool { return containsOneOf(strings.ToLower(line), attributionVerbs) }

// findSigns returns the signs in a text.
func findSigns(text string) signs {
	s := signs{address: hasBracketedAddress(text), verb: hasVerb(text)}
	endsNumbers := func(r rune) bool { return (r < '-' || r > ':') && r != 'h' } // not a digit or one of "-./:h"
	for word := range strings.FieldsFuncSeq(text, endsNumbers) {
		word = strings.Trim(word, "-./:h")
		numbers := strings.FieldsFunc(word, func(r rune) bool { return !unicode.IsDigit(r) })
		isDate := len(numbers) == 3 && !strings.Contains(word, ":") || slices.ContainsFunc(numbers, isYear)
		s.date = s.date || isDate
		s.time = s.time || !isDate && len(numbers) > 1 && len(numbers[1]) == 2 && strings.ContainsAny(word, ":.h")
	}
	return s
}

// isYear reports whether a number may be the year of a message, also in the Thai calendar.
func isYear(number string) bool {
	return len(number) == 4 && slices.Contains([]string{"19", "20", "25"}, number[:2])
}

// hasBracketedAddress reports whether a text has an address in brackets. The text may begin or end
// within them.
func hasBracketedAddress(text string) bool {
	for word := range strings.FieldsSeq(text) {
		if strings.Contains(word, "@") && strings.ContainsAny(word, "<>([") {
			return true
		}
	}
	return strings.HasSuffix(text, "<")
}

// countSigns returns the size of the set.
func (s signs) countSigns() int {
	n := 0
	for _, has := range []bool{s.date, s.time, s.address, s.verb} {
		if has {
			n++
		}
	}
	return n
}

// unwrapAttribution returns the last of lines, joined with up to two before it if they look like the
// beginning of the same attribution. n is the number of lines in text.
func unwrapAttribution(lines []string) (text string, n int) {
	text = trimLine(lines[len(lines)-1])
	n = 1
	for take := 2; take <= min(maxAttributionLines, len(lines)); take++ {
		first := trimLine(lines[len(lines)-take])
		if first == "" || first[0] == '>' || len(first) > maxAttribution {
			break
		}
		rest := strings.Join(lines[len(lines)-take+1:], " ")
		if beginsAttribution(first, rest) {
			text = first + " " + trimLine(rest)
			n = take
		}
	}
	return text, n
}

// beginsAttribution reports whether a line is the beginning of an attribution that goes on with rest.
func beginsAttribution(line, rest string) bool {
	head, tail := findSigns(line), findSigns(rest)
	isRepeated := head.date && tail.date || head.verb && tail.verb
	isComplete := tail.date && (tail.address || tail.verb) && !head.address
	endsSentence := strings.ContainsAny(line[len(line)-1:], ".!?:") && !(head.address && head.verb)
	if isRepeated || isComplete || endsSentence {
		return false
	}
	// A line with fewer signs is the beginning if the rest cannot stand alone.
	if len(strings.Fields(rest)) == 1 {
		return head.countSigns() > 0 || tail.verb
	}
	return head.countSigns() >= 2 || head.date && tail.time
}

// trimAttribution removes the attribution, if any, from the end of the lines before a quote.
func trimAttribution(lines []string) []string {
	lines = trimBlankLines(lines)
	if len(lines) == 0 {
		return nil
	}
	last := lines[len(lines)-1]
	hasColon := endsInColon(last)
	if len(last) > maxAttribution || !hasColon && !hasVerb(last) && !isBanner(last) {
		return lines
	}
	text, n := unwrapAttribution(lines)
	if !isBanner(last) && !isAttribution(text) {
		return lines
	}
	return lines[:len(lines)-n]
}

// isAttribution reports whether the text before a quote only says who wrote the quote, and when.
func isAttribution(text string) bool {
	s := findSigns(text)
	words := strings.Fields(text)
	if len(words) == 0 {
		return false
	}
	if !endsInColon(text) {
		endsInVerb := hasVerb(words[len(words)-1])
		return s.verb && s.countSigns() > 2 || endsInVerb && s.countSigns() > 1
	}
	if s.countSigns() > 1 || s.address {
		return true
	}
	// One sign may also stand in a sentence of the author.
	return len(words) <= maxShortLine && (s.date || s.verb) || isNameAndWord(text) || announcesMessage(text)
}

// isNameAndWord reports whether a text is a full name and at most one other word, which may be a
// verb that attributionVerbs lacks.
func isNameAndWord(text string) bool {
	names, others := 0, 0
	for word := range strings.FieldsSeq(text) {
		if r, _ := utf8.DecodeRuneInString(word); unicode.IsUpper(r) {
			names++
		} else {
			others++
		}
	}
	return names >= 2 && names <= 4 && others <= 1
}

// measureUnmarkedAttribution returns the number of lines at the end of lines that are without doubt an
// attribution, if no marked quote follows. Some clients only indent the earlier message.
func measureUnmarkedAttribution(lines, following []string) int {
	last := lines[len(lines)-1]
	if len(last) > maxAttribution || !endsInColon(last) {
		return 0
	}
	following = skipBlankLines(following)
	if len(following) > 0 && strings.HasPrefix(following[0], ">") {
		return 0
	}
	if !hasVerb(strings.Join(lines[max(0, len(lines)-2):], " ")) {
		return 0
	}
	text, n := unwrapAttribution(lines)
	if s := findSigns(text); !s.verb || !s.date || !s.time && !s.address {
		return 0
	}
	return n
}
