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

// compileFuzzy compiles the argument of FUZZY.
func (c *call) compileFuzzy(k *imapwire.SearchKey, b *view, decode func(string) (string, error), now time.Time) (*matcher, error) {
	key, err := c.fuzzyKey(k, b, decode, now, true)
	if err != nil {
		return nil, err
	}
	return c.compileKey(&key, b, keepText, now)
}

// keepText is the decoder for text that is already decoded.
func keepText(s string) (string, error) { return s, nil }

// fuzzyKey returns the fuzzy equivalent of k. scored is set for keys that include
// messages rather than exclude them.
func (c *call) fuzzyKey(k *imapwire.SearchKey, b *view, decode func(string) (string, error), now time.Time, scored bool) (imapwire.SearchKey, error) {
	out := *k
	switch k.Op {
	case imapwire.SearchFuzzy:
		return c.fuzzyKey(&k.Kids[0], b, decode, now, scored)
	case imapwire.SearchAnd, imapwire.SearchOr, imapwire.SearchNot:
		out.Kids = make([]imapwire.SearchKey, len(k.Kids))
		for i := range k.Kids {
			var err error
			out.Kids[i], err = c.fuzzyKey(&k.Kids[i], b, decode, now, scored && k.Op != imapwire.SearchNot)
			if err != nil {
				return out, err
			}
		}
		return out, nil
	case imapwire.SearchText, imapwire.SearchBody, imapwire.SearchHeader:
	default:
		return out, nil
	}
	n, err := newNeedle(k.Text, decode)
	if err != nil {
		return out, err
	}
	out.Text, err = decode(k.Text)
	if err != nil {
		return out, err
	}
	words := out
	if list := fuzzyWords(out.Text); len(list) > 1 {
		words = requireAllWords(out, list)
	}
	if scored && !n.Empty() {
		if err := c.addScorer(&out, b, now); err != nil {
			return out, err
		}
	}
	return words, nil
}

// requireAllWords replaces the text of k with a key that requires all the words.
func requireAllWords(k imapwire.SearchKey, words []string) imapwire.SearchKey {
	and := imapwire.SearchKey{Op: imapwire.SearchAnd}
	for _, w := range words {
		k.Text = w
		and.Kids = append(and.Kids, k)
	}
	return and
}

func fuzzyWords(text string) []string {
	words := strings.FieldsFunc(text, func(r rune) bool {
		return !unicode.In(r, unicode.L, unicode.N, unicode.M)
	})
	slices.Sort(words)
	words = slices.Compact(words)
	return words[:min(len(words), maxFuzzyWords)]
}

// addScorer adds the scorer for a text.
func (c *call) addScorer(k *imapwire.SearchKey, b *view, now time.Time) error {
	var s scorer
	add := func(n int, key imapwire.SearchKey) error {
		m, err := c.compileKey(&key, b, keepText, now)
		s = append(s, points{m, n})
		return err
	}
	if k.Op == imapwire.SearchHeader {
		if err := add(100-leastRelevant, *k); err != nil {
			return err
		}
		c.scorers = append(c.scorers, s)
		return nil
	}
	subject := imapwire.SearchKey{Op: imapwire.SearchHeader, Field: "SUBJECT", Text: k.Text}
	words := subject
	if list := fuzzyWords(k.Text); len(list) > 1 {
		words = requireAllWords(subject, list)
	}
	if err := add(30, *k); err != nil {
		return err
	}
	if err := add(35, words); err != nil {
		return err
	}
	if err := add(25, subject); err != nil {
		return err
	}
	c.scorers = append(c.scorers, s)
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
