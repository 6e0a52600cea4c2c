package imap

import (
	"encoding/base64"
	"fmt"
	"html"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/encoding/unicode"

	"altmail.se/altmail/cluster/testkit"
)

// generatedText is a message with one text.
type generatedText struct {
	raw     string
	decoded string // without transfer encoding, charset and markup
}

// pickOne returns one of the choices.
func pickOne[T any](rnd *rand.Rand, choices ...T) T { return choices[rnd.IntN(len(choices))] }

// generateText returns a message of a random type, charset and transfer encoding.
func generateText(t *testing.T, rnd *rand.Rand) generatedText {
	charset := pickOne(rnd, []struct {
		label    string
		encoding encoding.Encoding
	}{
		{"utf-8", unicode.UTF8}, {"us-ascii", unicode.UTF8}, {"iso-8859-1", charmap.Windows1252},
		{"unknown-8bit", charmap.Windows1252}, {"utf-8", charmap.Windows1252}, {"latin9", charmap.ISO8859_15},
		{"macintosh", charmap.Macintosh}, {"utf-16", unicode.UTF16(unicode.LittleEndian, unicode.UseBOM)},
	}...)
	var pieces []string
	for range 1 + rnd.IntN(30) {
		word := pickOne(rnd, "faktura", "möte", "Åsa", "5050\u20111055", "a@b.example",
			"<x>", "日本", "&", `\n`, "--", "=")
		gap := pickOne(rnd, " ", " ", "  ", "\t", "", "\r\n", " \r\n", "\r\n ", " \r\n> ", "\r\n>> ", " > ", ">",
			"\u00a0", "\u00ad", "\u200b", " \u200d ", "\u2060>")
		for _, piece := range []string{gap, word + strconv.Itoa(rnd.IntN(10))} {
			if _, err := charset.encoding.NewEncoder().String(piece); err == nil {
				pieces = append(pieces, piece)
			}
		}
	}
	decoded := strings.Join(pieces, "")
	source := decoded
	subtype := pickOne(rnd, "plain", "plain; format=flowed", "plain; format=flowed; delsp=yes", "calendar", "html")
	if subtype == "html" {
		source = "<style>p {}</style><p>"
		for _, piece := range pieces {
			source += html.EscapeString(piece) + pickOne(rnd, "", "<b>", "</span>", "<!-- c -->")
		}
	}
	body, err := charset.encoding.NewEncoder().String(source)
	testkit.NoError(t, err)
	transfer, body := encodeBody(rnd, body)
	const layout = "Content-Type: text/%s; charset=%s\r\nContent-Transfer-Encoding: %s\r\n\r\n%s"
	return generatedText{fmt.Sprintf(layout, subtype, charset.label, transfer, body), decoded}
}

// encodeBody returns a body in a random transfer encoding.
func encodeBody(rnd *rand.Rand, body string) (transfer, encoded string) {
	transfer = pickOne(rnd, "8bit", "quoted-printable", "base64")
	if transfer == "8bit" && !strings.Contains(body, "\x00") {
		return transfer, body
	}
	if transfer != "quoted-printable" {
		return "base64", base64.StdEncoding.EncodeToString([]byte(body))
	}
	for _, c := range []byte(body) {
		if c > ' ' && c <= '~' && c != '=' {
			encoded += string(rune(c))
		} else {
			encoded += fmt.Sprintf("=%02X", c) + pickOne(rnd, "", "", "=\r\n")
		}
	}
	return transfer, encoded
}

// With and without the index, a search gives the same answer. It has every message whose decoded text
// contains the string.
func TestSearchLosesNoSubstring(t *testing.T) {
	testkit.MarkSlow(t)
	rnd := rand.New(rand.NewPCG(7, 7))
	k := newKitWith(t, indexed, nil)
	c := k.login("alice")
	var texts []generatedText
	needles := []string{" ", "  ", "\r\n", ">", "> ", "\r\n>> ", "\u00ad", " \u200d ", "\u2060>"}
	for range 200 {
		text := generateText(t, rnd)
		texts = append(texts, text)
		c.ok(fmt.Sprintf("APPEND INBOX {%d+}\r\n%s", len(text.raw), text.raw))
		runes := []rune(text.decoded)
		for range min(3, len(runes)) {
			rest := runes[rnd.IntN(len(runes)):]
			needles = append(needles, string(rest[:1+rnd.IntN(min(len(rest), 24))]))
		}
	}
	c.ok("SELECT INBOX")
	hits := 0
	for _, needle := range needles {
		command := fmt.Sprintf("SEARCH CHARSET UTF-8 BODY {%d+}\r\n%s", len(needle), needle)
		k.stack.Search.Off(true)
		scanned := strings.Fields(c.ok(command)[0])
		k.stack.Search.Off(false)
		if got := strings.Fields(c.ok(command)[0]); !slices.Equal(got, scanned) {
			t.Errorf("%q: got %v with the index, and %v without", needle, got, scanned)
		}
		for i, text := range texts {
			if strings.Contains(text.decoded, needle) && !slices.Contains(scanned, strconv.Itoa(i+1)) {
				t.Errorf("%q is not found in %q", needle, text.raw)
			}
		}
		hits += len(scanned)
	}
	if hits > len(needles)*len(texts)/2 {
		t.Errorf("%d hits for %d strings are too many to show anything", hits, len(needles))
	}
	if k.stack.Search.Index.Stats().Searches == 0 {
		t.Error("the index was not used")
	}
}
