package imap

import (
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
)

// FUZZY (RFC 6203): a text matches if all its words occur, in any order, also inside
// longer words. Relevancy rises if the exact text occurs and if its words are in the
// subject. Non-text keys match as usual (section 5).

// maxFuzzyWords bounds the words of a text that are looked for.
const maxFuzzyWords = 32

// scorer is one fuzzy text of a search.
type scorer []points

// points is the score that a message earns for matching a key.
type points struct {
	m *matcher
	n int
}

// leastRelevant is the base score of every match. A scorer's points add up to the rest
// of 100.
const leastRelevant = 10

// fuzzySearch rewrites the keys below FUZZY into ordinary ones, and adds their scorers to the call.
type fuzzySearch struct {
	call   *call
	view   *view
	decode func(string) (string, error) // from the client's charset
	now    time.Time
}

// compileFuzzy compiles the argument of FUZZY.
func (c *call) compileFuzzy(
	k *imapwire.SearchKey, b *view, decode func(string) (string, error), now time.Time,
) (*matcher, error) {
	f := &fuzzySearch{call: c, view: b, decode: decode, now: now}
	key, err := f.rewriteKey(*k, true)
	if err != nil {
		return nil, err
	}
	return f.compileDecoded(key)
}

// compileDecoded compiles a key whose texts are already decoded.
func (f *fuzzySearch) compileDecoded(k imapwire.SearchKey) (*matcher, error) {
	keepText := func(s string) (string, error) { return s, nil }
	return f.call.compileKey(&k, f.view, keepText, f.now)
}

// rewriteKey returns the fuzzy equivalent of k, with its texts decoded. scored is set for keys that
// include messages rather than exclude them.
func (f *fuzzySearch) rewriteKey(k imapwire.SearchKey, scored bool) (imapwire.SearchKey, error) {
	switch k.Op {
	case imapwire.SearchFuzzy:
		return f.rewriteKey(k.Kids[0], scored)
	case imapwire.SearchAnd, imapwire.SearchOr:
		return f.rewriteKids(k, scored)
	case imapwire.SearchNot:
		return f.rewriteKids(k, false)
	case imapwire.SearchText, imapwire.SearchBody, imapwire.SearchHeader:
		return f.rewriteText(k, scored)
	}
	return k, nil
}

// rewriteKids returns k with each of its operands rewritten.
func (f *fuzzySearch) rewriteKids(k imapwire.SearchKey, scored bool) (imapwire.SearchKey, error) {
	kids := make([]imapwire.SearchKey, len(k.Kids))
	for i, kid := range k.Kids {
		rewritten, err := f.rewriteKey(kid, scored)
		if err != nil {
			return imapwire.SearchKey{}, err
		}
		kids[i] = rewritten
	}
	k.Kids = kids
	return k, nil
}

// rewriteText rewrites a key that has a text.
func (f *fuzzySearch) rewriteText(k imapwire.SearchKey, scored bool) (imapwire.SearchKey, error) {
	needle, err := newNeedle(k.Text, f.decode)
	if err != nil {
		return imapwire.SearchKey{}, err
	}
	k.Text, err = f.decode(k.Text)
	if err != nil {
		return imapwire.SearchKey{}, err
	}
	if scored && !needle.Empty() {
		if err := f.addScorer(k); err != nil {
			return imapwire.SearchKey{}, err
		}
	}
	return requireAllWords(k), nil
}

// requireAllWords returns a key that requires each word of the text of k. That is k itself, unless
// the text has several words.
func requireAllWords(k imapwire.SearchKey) imapwire.SearchKey {
	words := splitFuzzyWords(k.Text)
	if len(words) <= 1 {
		return k
	}
	and := imapwire.SearchKey{Op: imapwire.SearchAnd}
	for _, word := range words {
		k.Text = word
		and.Kids = append(and.Kids, k)
	}
	return and
}

// splitFuzzyWords returns the different words of a text, at most maxFuzzyWords.
func splitFuzzyWords(text string) []string {
	words := strings.FieldsFunc(text, func(r rune) bool {
		return !unicode.In(r, unicode.L, unicode.N, unicode.M)
	})
	slices.Sort(words)
	words = slices.Compact(words)
	return words[:min(len(words), maxFuzzyWords)]
}

// bonus is the number of points for matching a key that is not compiled yet.
type bonus struct {
	key    imapwire.SearchKey
	points int
}

// listBonuses returns what raises the relevancy of a message that has all words of k.
func listBonuses(k imapwire.SearchKey) []bonus {
	if k.Op == imapwire.SearchHeader {
		return []bonus{{k, 100 - leastRelevant}}
	}
	inSubject := imapwire.SearchKey{Op: imapwire.SearchHeader, Field: "SUBJECT", Text: k.Text}
	return []bonus{{k, 30}, {requireAllWords(inSubject), 35}, {inSubject, 25}}
}

// addScorer adds the scorer for a key with a decoded text.
func (f *fuzzySearch) addScorer(k imapwire.SearchKey) error {
	var s scorer
	for _, b := range listBonuses(k) {
		m, err := f.compileDecoded(b.key)
		if err != nil {
			return err
		}
		s = append(s, points{m, b.points})
	}
	f.call.scorers = append(f.call.scorers, s)
	return nil
}

// computeRelevancy computes the score of a matching message, from 1 to 100.
func (c *call) computeRelevancy(cand *candidate) uint8 {
	if len(c.scorers) == 0 {
		return 100
	}
	sum := 0
	for _, s := range c.scorers {
		sum += leastRelevant
		for _, p := range s {
			if p.m.eval(cand) == yes {
				sum += p.n
			}
		}
	}
	return uint8(sum / len(c.scorers))
}

// relevancyOf returns the score of a matching message.
func (r *searchRun) relevancyOf(u mailstore.UID) uint8 {
	if i, ok := slices.BinarySearch(r.found, u); ok {
		return r.scores[i]
	}
	return leastRelevant
}

// appendRelevancy appends the scores of messages in an ESEARCH response (RFC
// 6203 section 4).
func (r *searchRun) appendRelevancy(out []byte, order []mailstore.UID) []byte {
	out = append(out, " RELEVANCY ("...)
	for i, u := range order {
		if i > 0 {
			out = append(out, ' ')
		}
		out = strconv.AppendUint(out, uint64(r.relevancyOf(u)), 10)
	}
	return append(out, ')')
}
