package trace

import (
	"bytes"
	"strings"
	"unicode"
	"unicode/utf8"

	"altmail.se/altmail/frontend/message"
)

// MaxHeader is the number of bytes of a message in which its fields are looked for.
const MaxHeader = 64 << 10

// A reply quotes a subject if they have minQuote bytes in common, or all of a shorter one.
// Below minSubject bytes that would happen by chance.
const (
	minQuote   = 8
	minSubject = 3
	maxSubject = 2 << 10
)

// FindAuthor returns the first address of a message's From field, unless it is the envelope sender.
func FindAuthor(raw []byte, sender string) string {
	for _, a := range message.FirstAddresses(message.Lookup(raw[:min(len(raw), MaxHeader)], "From")) {
		if len(a.Mailbox) > 0 && len(a.Host) > 0 {
			if author := string(a.Mailbox) + "@" + string(a.Host); author != sender {
				return author
			}
			break
		}
	}
	return ""
}

// FindMessageID returns a message's Message-ID without angle brackets, or "".
func FindMessageID(raw []byte) string {
	return string(message.HeaderThread(raw[:min(len(raw), MaxHeader)]).ID)
}

// HideSubject returns a server's or filter's reply to a message without the parts that quote
// its subject, encoded or not.
func HideSubject(reply string, raw []byte) string {
	field := bytes.TrimSpace(message.Lookup(raw[:min(len(raw), MaxHeader)], "Subject"))
	field = field[:min(len(field), maxSubject)]
	text := foldReply(reply)
	hidden := make([]bool, len(reply))
	for _, subject := range []string{foldReply(string(field)), foldReply(string(message.DecodeWords(field)))} {
		n := min(len(subject), minQuote)
		if n < minSubject {
			continue
		}
		for i := 0; i+n <= len(text); i++ {
			if strings.Contains(subject, text[i:i+n]) {
				for k := range n {
					hidden[i+k] = true
				}
			}
		}
	}
	var b strings.Builder
	for i := range len(reply) {
		if !hidden[i] {
			b.WriteByte(reply[i])
		} else if i == 0 || !hidden[i-1] {
			b.WriteString("[subject]")
		}
	}
	return b.String()
}

// foldReply lowers the ASCII letters and makes all other bytes beyond ASCII equal to "?", which
// servers put in their place. The length stays the same.
func foldReply(s string) string {
	b := []byte(s)
	for i, c := range b {
		b[i] = byte(unicode.ToLower(rune(c)))
		if c >= utf8.RuneSelf {
			b[i] = '?'
		}
	}
	return string(b)
}
