package message

import (
	"mime"
	"strings"
	"unicode/utf8"
)

// FlattenText replaces line ends and other control characters.
func FlattenText(s string) string {
	s = strings.NewReplacer("\r\n ", " ", "\r\n\t", " ", "\r\n", " ").Replace(strings.ToValidUTF8(s, "\uFFFD"))
	return strings.TrimSpace(strings.Map(func(c rune) rune {
		if (c < ' ' || c == 0x7f) && c != '\t' {
			return ' '
		}
		return c
	}, s))
}

// FormatField formats a field whose value is one encoded line, and folds it at spaces.
func FormatField(name, value string) string {
	var b strings.Builder
	b.WriteString(name + ":")
	width := b.Len()
	for i, word := range strings.Split(value, " ") {
		if i > 0 && word != "" && width+len(word) > 75 {
			b.WriteString("\r\n")
			width = 0
		}
		b.WriteString(" " + word)
		width += 1 + len(word)
	}
	return b.String() + "\r\n"
}

// FormatTextField formats an unstructured field (RFC 2047). Leading ASCII words stay readable.
func FormatTextField(name, value string) string {
	value = FlattenText(value)
	plain := 0
	if i := strings.IndexFunc(value, func(c rune) bool { return c >= 0x80 }); i >= 0 {
		plain = strings.LastIndexByte(value[:i], ' ') + 1
	}
	return FormatField(name, value[:plain]+mime.BEncoding.Encode("utf-8", value[plain:]))
}

// TruncateText shortens s to at most n bytes without splitting a character.
func TruncateText(s string, n int) string {
	if len(s) <= n {
		return s
	}
	for back := 0; back < utf8.UTFMax-1 && n > 0 && !utf8.RuneStart(s[n]); back++ {
		n--
	}
	return s[:n]
}
