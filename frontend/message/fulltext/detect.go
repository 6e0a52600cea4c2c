package fulltext

import (
	"bytes"
	"regexp"
	"strings"
	"unicode/utf8"

	"altmail.se/altmail/frontend/message"
)

// byteOrderMarks lists the marks that name a charset. The mark of UTF-32LE begins with that of
// UTF-16LE, so it comes first.
var byteOrderMarks = []struct{ mark, label string }{
	{"\xff\xfe\x00\x00", "utf-32le"},
	{"\x00\x00\xfe\xff", "utf-32be"},
	{"\xff\xfe", "utf-16le"},
	{"\xfe\xff", "utf-16be"},
}

// sample is the beginning of a part, without its transfer encoding.
type sample struct {
	head        []byte
	isWholeUTF8 bool // head is valid UTF-8, and no further bytes follow
}

// detectCharset returns the label of the charset that a part is really in, or "" if its beginning
// does not contradict the declared one.
func detectCharset(p *message.Part, declared message.Charset, s sample) string {
	if label := detectWideCharset(s.head); label != "" {
		return label
	}
	// The end of the sample may cut a character.
	head := s.head[:len(s.head)-countIncomplete(s.head)]
	if !declared.IsUTF8() {
		if isClearlyUTF8(head) || declared == latin1 && hasUTF8Letter(head) {
			return "utf-8"
		}
		if declared == utf16 && utf8.Valid(head) && bytes.Contains(head, flatSpace) && !bytes.ContainsRune(head, 0) {
			return "utf-8" // a space in UTF-16 has a zero byte
		}
		return ""
	}
	if bytes.Contains(head, []byte("\x1b$B")) {
		return "iso-2022-jp"
	}
	if s.isWholeUTF8 {
		return ""
	}
	valid, invalid := message.CountUTF8(head)
	if valid > 0 && valid >= invalid {
		return ""
	}
	if label := findMetaCharset(p, head); label != "" {
		return label
	}
	if valid > 0 && !hasUTF8Letter(head) {
		return "windows-1252" // in which some pairs, such as "ß…", look like UTF-8
	}
	return ""
}

// detectWideCharset recognizes UTF-16 and UTF-32 by a byte order mark, and UTF-16 also by the zero
// bytes of four Latin characters.
func detectWideCharset(head []byte) string {
	for _, m := range byteOrderMarks {
		if bytes.HasPrefix(head, []byte(m.mark)) {
			return m.label
		}
	}
	if len(head) < 8 || bytes.Count(head[:8], []byte{0}) != 4 {
		return ""
	}
	switch {
	case head[0]|head[2]|head[4]|head[6] == 0:
		return "utf-16be"
	case head[1]|head[3]|head[5]|head[7] == 0:
		return "utf-16le"
	}
	return ""
}

// isClearlyUTF8 reports whether a text is UTF-8 although its label names another charset. One valid
// sequence may be chance, unless it is a Western letter, a punctuation mark or a byte order mark.
func isClearlyUTF8(text []byte) bool {
	if !utf8.Valid(text) {
		return false
	}
	valid, _ := message.CountUTF8(text)
	return valid > 1 || valid == 1 && bytes.ContainsFunc(text, func(r rune) bool {
		return r >= 0xa0 && r <= 0xff || r >= 0x2000 && r < 0x3000 || r >= 0xfeff
	})
}

// latin1 is the charset of the labels ISO-8859-1 and Windows-1252.
var latin1, _ = message.LookupCharset("windows-1252")

// utf16 is the charset of the labels UTF-16 and "unicode".
var utf16, _ = message.LookupCharset("utf-16")

// hasUTF8Letter reports whether a text has a Western letter in UTF-8 next to a small ASCII letter,
// which makes no sense in Latin-1. The rest may be Latin-1, such as the footer of a mailing list.
func hasUTF8Letter(text []byte) bool {
	isSmall := func(i int) bool { return i >= 0 && i < len(text) && text[i] >= 'a' && text[i] <= 'z' }
	for i := 0; ; i++ {
		skipped := bytes.IndexByte(text[i:], 0xc3)
		i += skipped
		if skipped < 0 || i+1 == len(text) {
			return false
		}
		if !utf8.RuneStart(text[i+1]) && (isSmall(i-1) || isSmall(i+2)) {
			return true
		}
	}
}

// decodeField unfolds a header field and decodes its encoded words as they are labelled. If some are
// clearly UTF-8 in spite of their label, corrected is the field with those read as UTF-8, or else nil.
func decodeField(raw []byte) (labelled, corrected []byte) {
	unfolded := message.Unfold(raw)
	hasWrongLabel := false
	labelled = message.DecodeWordsFunc(unfolded, func(label string, text []byte) []byte {
		decoded := message.DecodeCharset(label, text)
		hasWrongLabel = hasWrongLabel || !bytes.Equal(decoded, text) && isClearlyUTF8(text)
		return decoded
	})
	if !hasWrongLabel {
		return labelled, nil
	}
	return labelled, message.DecodeWordsFunc(unfolded, func(label string, text []byte) []byte {
		if isClearlyUTF8(text) {
			return text
		}
		return message.DecodeCharset(label, text)
	})
}

// metaCharset matches both forms of the meta element that names a charset.
var metaCharset = regexp.MustCompile(`<(?i:meta\s[^<>]*charset)\s*=\s*["']?\s*([\w.:-]+)`)

// maxMetaOffset is how many bytes of HTML are searched for a meta element. Browsers look at 1024,
// but Outlook begins with almost as many bytes of namespaces.
const maxMetaOffset = 8 << 10

// findMetaCharset returns the label that an HTML part gives itself, or "" if there is none of use.
func findMetaCharset(p *message.Part, head []byte) string {
	if !p.Is("text", "html") {
		return ""
	}
	match := metaCharset.FindSubmatch(head[:min(len(head), maxMetaOffset)])
	if match == nil {
		return ""
	}
	label := strings.ToLower(string(match[1]))
	charset, _ := message.LookupCharset(label) // an unknown label gives UTF-8
	// The element could be read as ASCII, so the text is not in UTF-16 or UTF-32.
	isWide := strings.HasPrefix(label, "utf") || strings.HasPrefix(label, "unicode") || strings.HasPrefix(label, "ucs")
	if charset.IsUTF8() || isWide {
		return ""
	}
	return label
}
