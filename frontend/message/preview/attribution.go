package preview

import (
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// signs is a set of the things that an attribution is made of, such as "On 3 March 2026 at 10:15,
// Anna <anna@example.org> wrote:". Only the verb depends on the language.
type signs struct{ date, time, address, verb bool }

// attributionVerbs lists how mail clients say "wrote". Those with a capital letter begin the line.
var attributionVerbs = []string{
	"wrote", "writes", "said", "skrev", "skreiv", "skriver", "skrifaði", "kirjoitti", "kirjutas", "rakstīja",
	"rašė", "schrieb", "geschrieben", "schreef", "geschreven", "écrit", "escribió", "escreveu", "escriure",
	"scritto", "a scris", "napisał", "napisao", "napisal", "pisze", "napsal", "napsala", "napísal",
	"írta", "yazdı", "έγραψε", "писал", "пише", "написа", "כתב", "كتب", "نوشت", "लिखा", "menulis", "đã viết",
	"เขียน", "写道", "寫道", "書きました", "のメール", "작성", "ysgrifennodd", "aliandika",
	"Quoting", "Citerar", "Siterer", "Sitat", "Citat", "Lainaus", "Zitat von",
}

const (
	// maxAttribution is the length in bytes above which a line is not part of an attribution.
	maxAttribution = 400
	// maxAttributionLines bounds the lines over which an attribution is wrapped.
	maxAttributionLines = 3
	// maxProse bounds the result of countProse for an attribution, in which a name may be in lower case.
	maxProse = 2
)

// hasVerb reports whether a line has one of attributionVerbs. A verb that ends in an ASCII letter must
// be a whole word, so "beskrevs" has none. The others may be stems, or of a script without spaces.
func hasVerb(line string) bool {
	isLetter := func(i int) bool {
		return i >= 0 && i < len(line) && line[i] < utf8.RuneSelf && unicode.IsLetter(rune(line[i]))
	}
	return slices.ContainsFunc(attributionVerbs, func(verb string) bool {
		start := strings.LastIndex(line, verb)
		if start < 0 {
			return false
		}
		end := start + len(verb)
		return !isLetter(end-1) || !isLetter(start-1) && !isLetter(end)
	})
}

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
	if !head.verb && isCapitalized(rest) && (tail.verb || tail.address) {
		return head.date && continuesInName(line)
	}
	// A line with fewer signs is the beginning if the rest cannot stand alone.
	if len(strings.Fields(rest)) == 1 {
		return head.countSigns() > 0 || tail.verb
	}
	return head.countSigns() >= 2 || head.date && tail.time
}

// continuesInName reports whether a line without a verb belongs to the attribution on the next line,
// which begins with a name. The author's own line may have a date and a time too.
func continuesInName(line string) bool {
	const minWrapped = 60 // the length in bytes below which no client wraps a line
	words := strings.Fields(line)
	last := words[len(words)-1]
	endsInZone := len(last) == len("+0100") && strings.ContainsAny(last[:1], "+-") // as Claws Mail writes
	isWrapped := len(line) >= minWrapped && isCapitalized(last) && countProse(line) == 0
	return endsInZone || isWrapped || words[0] == "On" && isCapitalized(last)
}

// isCapitalized reports whether a text begins with a capital letter.
func isCapitalized(text string) bool {
	r, _ := utf8.DecodeRuneInString(text)
	return unicode.IsUpper(r)
}

// countProse returns how many words of a text seem to be no part of an attribution. These are in lower
// case, and are not a verb, an address or next to a number like the words of a date.
func countProse(text string) int {
	words := strings.Fields(text)
	isNumber := func(word string) bool {
		return strings.ContainsFunc(word, unicode.IsDigit) && !strings.Contains(word, "@")
	}
	n := 0
	for i, word := range words {
		first, size := utf8.DecodeRuneInString(word)
		if !unicode.IsLower(first) || size == len(word) || strings.Contains(word, "@") || hasVerb(word) {
			continue
		}
		if !slices.ContainsFunc(words[max(0, i-1):min(len(words), i+2)], isNumber) {
			n++
		}
	}
	return n
}

// verdict says whether a text is an attribution.
type verdict uint8

const (
	verdictOwn      verdict = iota // the author's own words
	verdictDoubtful                // shown only if the author wrote nothing else
	verdictCertain
)

// findAttribution judges the end of the lines before a quote, whose last is not blank. n is the
// number of lines that the attribution has.
func findAttribution(lines []string) (n int, v verdict) {
	if len(lines) == 0 {
		return 0, verdictOwn
	}
	last := trimLine(lines[len(lines)-1])
	if len(last) > maxAttribution {
		return 0, verdictOwn
	}
	isBannerOfQuote := isBanner(last) && (hasVerb(last) || announcesMessage(last))
	if isBannerOfQuote || isMuttAttribution(last) || isCutAttribution(last) {
		return 1, verdictCertain
	}
	if !endsInColon(last) && !hasVerb(last) {
		return 0, verdictOwn
	}
	text, n := unwrapAttribution(lines)
	v = judgeAttribution(text)
	if v == verdictOwn {
		return 0, verdictOwn
	}
	return n, v
}

// isMuttAttribution reports whether a line is one such as "* Anna <anna@example.org> [2026-03-03]".
func isMuttAttribution(line string) bool {
	endsInBracket := strings.HasSuffix(strings.TrimSuffix(line, ":"), "]")
	return strings.HasPrefix(line, "* ") && endsInBracket && strings.Contains(line, "> [") && findSigns(line).date
}

// isCutAttribution reports whether a line is one such as "On 3 Mar 2026 at 10:15 Anna <anna@example.org".
// Gmail may wrap it there, so that the rest, "> wrote:", looks like a part of the quote.
func isCutAttribution(line string) bool {
	word := line[strings.LastIndexByte(line, ' ')+1:]
	if !strings.HasPrefix(word, "<") || !strings.Contains(word, "@") || strings.Contains(word, ">") {
		return false
	}
	s := findSigns(line)
	return s.date && s.time
}

// judgeAttribution judges whether the text before a quote only says who wrote the quote, and when.
// To drop the author's words is much worse than to show an attribution.
func judgeAttribution(text string) verdict {
	s := findSigns(text)
	prose := countProse(text)
	switch {
	case s.countSigns() == 4 && endsInColon(text) && prose <= 2*maxProse:
		return verdictCertain
	case isIntroduction(text):
		return verdictDoubtful
	case !hasAttributionShape(text, s, prose):
		return verdictOwn
	case prose == 0 && (s.verb || strings.HasSuffix(text, ">:")):
		return verdictCertain
	}
	return verdictDoubtful
}

// hasAttributionShape reports whether a text with these signs, and with that many other words, may
// be an attribution. The more signs it has, the more other words are allowed.
func hasAttributionShape(text string, s signs, prose int) bool {
	endsInVerb := hasVerb(text[strings.LastIndexByte(strings.TrimRight(text, ": "), ' ')+1:])
	switch {
	case prose > maxProse, strings.HasSuffix(text, "."):
		return false
	case !endsInColon(text):
		return s.verb && s.countSigns() > 2 && prose == 0 || endsInVerb && s.countSigns() > 1
	case s.verb:
		return s.countSigns() > 1 || prose == 0 || prose == 1 && endsInVerb
	}
	return s.address && s.date && (prose == 0 || s.time)
}

// measureUnmarkedAttribution returns the number of lines at the end of lines that are without doubt an
// attribution, if no marked quote follows. Some clients only indent the earlier message.
func measureUnmarkedAttribution(lines, following []string) int {
	last := lines[len(lines)-1]
	if len(last) > maxAttribution || !endsInColon(last) {
		return 0
	}
	following = skipBlankLines(following)
	if len(following) > 0 && (strings.HasPrefix(following[0], ">") || hasIndentedMark(following[0])) {
		return 0
	}
	if !hasVerb(strings.Join(lines[max(0, len(lines)-2):], " ")) {
		return 0
	}
	text, n := unwrapAttribution(lines)
	if s := findSigns(text); !s.verb || !s.date || !s.time && !s.address {
		return 0
	}
	if judgeAttribution(text) != verdictCertain {
		return 0
	}
	return n
}
