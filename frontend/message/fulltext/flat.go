package fulltext

import (
	"bytes"
	"slices"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/unicode/rangetable"

	"altmail.se/altmail/frontend/message/collate"
)

// invisible holds Unicode's default ignorable code points and the other format characters.
var invisible = rangetable.Merge(unicode.Cf, unicode.Variation_Selector, unicode.Other_Default_Ignorable_Code_Point)

// IsInvisible reports whether a character has no width, like a soft hyphen, a zero-width space or a
// mark of the writing direction.
func IsInvisible(r rune) bool { return r >= '\u00ad' && unicode.Is(invisible, r) }

// IsSpace reports whether a character is shown as white space. Newsletters also use the empty
// Braille pattern for it.
func IsSpace(r rune) bool { return unicode.IsSpace(r) || r == '\u2800' }

// isHyphen reports whether a character is a hyphen, a dash or a minus sign outside ASCII.
func isHyphen(r rune) bool { return r >= '\u2010' && r <= '\u2015' || r == '\u2043' || r == '\u2212' }

// AppendFlat appends a text in UTF-8 as one line. Invisible characters are dropped, and hyphens and
// apostrophes become those of ASCII. Each run of white space becomes one space, together with any ">"
// in it or behind it. So a phrase is the same wherever it was wrapped, also in a quote.
func AppendFlat(dst, text []byte) []byte {
	start := len(dst)
	dst = append(dst, text...)
	var f flattener
	return dst[:start+len(f.flattenPiece(dst[start:]))]
}

// flattener does the work of AppendFlat for a text that comes in pieces of whole characters.
type flattener struct {
	afterSpace  bool
	droppedMark bool // a ">" was dropped
}

// The classes of bytes. flattenRun computes with the first two values.
const (
	bytePlain   = 0
	byteSpace   = 1
	byteSpecial = 2 // may begin a character that flatten changes
)

// byteClasses holds the class of each byte, and flatBytes what a byte that is not special becomes.
var byteClasses, flatBytes = func() (classes, flat [256]byte) {
	for i := range flat {
		flat[i] = byte(i)
	}
	for _, c := range []byte(" \t\n\v\f\r") {
		classes[c] = byteSpace
		flat[c] = ' '
	}
	// The hyphens, the apostrophe and the Braille pattern begin with the same byte as many of these.
	rangetable.Visit(rangetable.Merge(invisible, unicode.White_Space), func(r rune) {
		if r >= utf8.RuneSelf {
			classes[string(r)[0]] = byteSpecial
		}
	})
	classes['>'] = byteSpecial
	return classes, flat
}()

// flattenPiece converts the next piece in place. The result is never longer.
func (f *flattener) flattenPiece(piece []byte) []byte {
	written := 0
	for read := 0; ; {
		written, read = f.flattenRun(piece, written, read)
		if read == len(piece) {
			return piece[:written]
		}
		r, size := utf8.DecodeRune(piece[read:])
		written += copy(piece[written:], f.flattenRune(r, piece[read:read+size]))
		read += size
	}
}

// flattenRun converts piece[read:] to piece[written:] up to the next special byte, and returns both
// new offsets. It does not branch on white space, because a processor cannot predict that.
func (f *flattener) flattenRun(piece []byte, written, read int) (newWritten, newRead int) {
	last := byte(bytePlain)
	if f.afterSpace {
		last = byteSpace
	}
	for ; read < len(piece); read++ {
		c := piece[read]
		class := byteClasses[c]
		if class == byteSpecial {
			break
		}
		piece[written] = flatBytes[c]
		written += 1 - int(class&last) // a second space is overwritten
		last = class
	}
	f.afterSpace = last == byteSpace
	return written, read
}

var flatSpace, flatHyphen, flatApostrophe = []byte(" "), []byte("-"), []byte("'")

// flattenRune returns what a character becomes. encoded holds its bytes.
func (f *flattener) flattenRune(r rune, encoded []byte) []byte {
	switch {
	case r == '>' && f.afterSpace:
		f.droppedMark = true
		return nil
	case IsInvisible(r), IsSpace(r) && f.afterSpace:
		return nil
	case IsSpace(r):
		f.afterSpace = true
		return flatSpace
	}
	f.afterSpace = false
	if isHyphen(r) {
		return flatHyphen
	}
	if r == '\u2019' {
		return flatApostrophe
	}
	return encoded
}

// appendPiece appends a piece in the form that SEARCH compares: folded by i;unicode-casemap, and flat.
func (f *flattener) appendPiece(dst, piece []byte) []byte {
	start := len(dst)
	dst = collate.Append(dst, piece)
	return dst[:start+len(f.flattenPiece(dst[start:]))]
}

// appendEnd ends a text that appendPiece has folded. If the text lost a ">", one is appended for a
// needle of nothing but quote marks. No needle has the line end before it.
func (f *flattener) appendEnd(dst []byte) []byte {
	if f.droppedMark {
		return append(dst, "\n>"...)
	}
	return dst
}

// appendFolded appends a whole text in the form that SEARCH compares.
func appendFolded(dst, text []byte) []byte {
	var f flattener
	return f.appendEnd(f.appendPiece(dst, text))
}

// foldNeedle returns a search string in the form that SEARCH compares. If the string is a substring
// of a text, the result is a substring of the folded text.
func foldNeedle(s string) []byte {
	var f flattener
	folded := f.appendPiece(nil, []byte(s))
	hasMark := f.droppedMark || slices.Contains(folded, '>')
	if hasMark && len(bytes.Trim(folded, "> ")) == 0 {
		return []byte(">")
	}
	// The text has lost these marks if white space stands before them.
	return bytes.TrimLeft(folded, ">")
}
