// Package notice writes the mail that the server itself is the author of: the provider's notices, and
// the header of all automatic mail.
package notice

import (
	"bytes"
	"mime/quotedprintable"
	"strings"
)

// FormatText returns the MIME fields and the body for a text.
func FormatText(text string) []byte {
	b := bytes.NewBufferString("Content-Type: text/plain; charset=utf-8\r\n" +
		"Content-Transfer-Encoding: quoted-printable\r\n\r\n")
	if !strings.HasSuffix(text, "\n") {
		text += "\r\n"
	}
	// Writes to a bytes.Buffer cannot fail.
	w := quotedprintable.NewWriter(b)
	_, _ = w.Write([]byte(strings.ToValidUTF8(text, "\uFFFD")))
	_ = w.Close()
	return b.Bytes()
}
