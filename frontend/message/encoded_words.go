package message

import (
	"bytes"
	"encoding/base64"
	"strings"
)

// DecodeWords decodes the encoded words of RFC 2047 in an unfolded header
// value to UTF-8. Words that cannot be decoded stay as they are; bytes that
// are not UTF-8 are taken for Windows-1252, the usual culprit.
func DecodeWords(v []byte) []byte { return DecodeWordsFunc(v, DecodeCharset) }

// DecodeWordsFunc is like DecodeWords, but convert turns the bytes of encoded words into UTF-8.
func DecodeWordsFunc(v []byte, convert func(label string, text []byte) []byte) []byte {
	if !bytes.Contains(v, []byte("=?")) {
		return toUTF8(v)
	}
	out := make([]byte, 0, len(v))
	// Section 5 wants whole characters in a word. Mailers cut anywhere, so words of
	// one charset that follow each other are put together first.
	var charset string
	var raw []byte
	afterWord := false
	flush := func() {
		if len(raw) > 0 {
			out = append(out, convert(charset, raw)...)
		}
		raw = raw[:0]
	}
	for len(v) > 0 {
		i := bytes.Index(v, []byte("=?"))
		if i < 0 {
			break
		}
		name, text, n := decodeWord(v[i:])
		if n == 0 {
			flush()
			out = append(out, toUTF8(v[:i+2])...)
			v = v[i+2:]
			afterWord = false
			continue
		}
		// Section 6.2: white space between encoded words is not shown.
		if gap := v[:i]; !afterWord || len(bytes.TrimLeft(gap, " \t\r\n")) > 0 {
			flush()
			out = append(out, toUTF8(gap)...)
		} else if !strings.EqualFold(name, charset) {
			flush()
		}
		charset = name
		raw = append(raw, text...)
		v = v[i+n:]
		afterWord = true
	}
	flush()
	return append(out, toUTF8(v)...)
}

// toUTF8 converts text without a charset label.
func toUTF8(v []byte) []byte { return DecodeCharset("", v) }

// maxWord bounds an encoded word. RFC 2047 section 2 allows 75 characters;
// mailers write longer ones.
const maxWord = 2 << 10

// decodeWord returns the charset and the bytes of the encoded word at the start of v,
// and its length; 0 if there is none.
func decodeWord(v []byte) (name string, raw []byte, n int) {
	v = v[:min(len(v), maxWord)]
	charset, rest, ok := bytes.Cut(v[2:], []byte("?"))
	if !ok || len(charset) == 0 || len(charset) > 64 || len(rest) < 2 || rest[1] != '?' {
		return "", nil, 0
	}
	enc := lower(rest[0])
	text, _, ok := bytes.Cut(rest[2:], []byte("?="))
	// A question mark in the text is invalid (section 2) but often intended. The start
	// of another word means that this one is unterminated.
	if !ok || bytes.Contains(text, []byte("=?")) {
		return "", nil, 0
	}
	n = len("=?") + len(charset) + len("?Q?") + len(text) + len("?=")
	switch enc {
	case 'b':
		clean := bytes.TrimRight(text, "= ")
		raw = make([]byte, base64.RawStdEncoding.DecodedLen(len(clean)))
		m, err := base64.RawStdEncoding.Decode(raw, clean)
		if err != nil {
			return "", nil, 0
		}
		raw = raw[:m]
	case 'q':
		raw = decodeQ(text)
	default:
		return "", nil, 0
	}
	// RFC 2231 section 5: a language may follow the charset.
	charset, _, _ = bytes.Cut(charset, []byte("*"))
	return string(charset), raw, n
}

// decodeQ undoes the "Q" encoding (RFC 2047 section 4.2). It leaves invalid escapes unchanged.
func decodeQ(text []byte) (raw []byte) {
	raw = make([]byte, 0, len(text))
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '_':
			raw = append(raw, ' ')
		case c == '=' && i+2 < len(text) && unhex(text[i+1]) < 16 && unhex(text[i+2]) < 16:
			raw = append(raw, unhex(text[i+1])<<4|unhex(text[i+2]))
			i += 2
		default:
			raw = append(raw, c)
		}
	}
	return raw
}
