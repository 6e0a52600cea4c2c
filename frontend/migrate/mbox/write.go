package mbox

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/mailstore"
)

// Writer writes a file for each mailbox below a directory.
type Writer struct {
	dir string
	m   migrate.Mailbox
	f   *os.File
	w   *bufio.Writer
	rel string
}

// Create makes a new directory of mailboxes. It must not exist, or be empty.
func Create(dir string) (*Writer, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	if len(entries) > 0 {
		return nil, fmt.Errorf("%s is not empty: nothing is written over", dir)
	}
	return &Writer{dir: dir}, nil
}

// filePath is the inverse of mailboxName.
func filePath(name string) string { return escapePath(name, url.PathEscape) }

// EscapeName percent-encodes only the characters that some file system forbids in a name.
func EscapeName(name string) string {
	var out []byte
	for i, c := range []byte(name) {
		forbidden := c < ' ' || strings.IndexByte(`%/\:*?"<>|`, c) >= 0
		forbiddenAtEnd := c == '.' || c == ' '
		if forbidden || (forbiddenAtEnd && i == len(name)-1) {
			out = fmt.Appendf(out, "%%%02X", c)
		} else {
			out = append(out, c)
		}
	}
	return string(out)
}

// ArchivePath returns the path of a mailbox's file in an archive for its user, with slashes.
// Unlike Writer it keeps spaces and letters outside ASCII. Open reads both forms.
func ArchivePath(name string) string {
	escape := func(s string) string { return filepath.ToSlash(escapePath(s, EscapeName)) }
	return escape(shortenName(name, escape))
}

func escapePath(name string, escape func(string) string) string {
	levels := strings.Split(name, "/")
	for i, l := range levels {
		l = escape(l)
		if strings.HasPrefix(l, ".") {
			l = "%2E" + l[1:] // it could be "..", or would be hidden
		}
		if ext := filepath.Ext(l); ext == suffix || ext == ".sbd" || ext == ".mozmsgs" {
			l = strings.TrimSuffix(l, ext) + "%2E" + ext[1:]
		}
		levels[i] = l
	}
	return filepath.Join(levels...) + suffix
}

// Fit returns the name under which a mailbox is written. It is shortened if the path
// would be too long: file names have at most 255 bytes, and paths on the BSDs 1024.
func (*Writer) Fit(name string) string { return shortenName(name, filePath) }

func shortenName(name string, toPath func(string) string) string {
	return migrate.Shorten(name, func(s string) bool {
		path := toPath(s)
		isTooLong := func(level string) bool { return len(level) > 255 }
		return len(path) <= 768 && !slices.ContainsFunc(strings.Split(path, "/"), isTooLong)
	})
}

// Mailbox finishes the previous mailbox and starts m.
func (w *Writer) Mailbox(m migrate.Mailbox) error {
	if err := w.finish(); err != nil {
		return err
	}
	w.rel = filePath(w.Fit(m.Name))
	path := filepath.Join(w.dir, w.rel)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	w.m = m
	w.f = f
	w.w = bufio.NewWriterSize(f, 256<<10)
	return nil
}

// Message writes m and returns the relative path of its file.
func (w *Writer) Message(m *migrate.Message) (path string, lost []string, err error) {
	return w.rel, nil, WriteMessage(w.w, m, bufio.NewReader(bytes.NewReader(m.Raw)))
}

// WriteMessage writes a message in the mboxrd format, with the bytes of raw in place of m.Raw.
// Metadata that has no other place in mbox goes into header fields before the message.
func WriteMessage(w *bufio.Writer, m *migrate.Message, raw *bufio.Reader) error {
	writeMetadata(w, m)
	return writeQuoted(w, raw)
}

// writeMetadata writes the "From " line and the fields for flags, keywords and the UID.
func writeMetadata(w *bufio.Writer, m *migrate.Message) {
	fmt.Fprintf(w, "From MAILER-DAEMON %s\r\n", m.Date.UTC().Format(time.ANSIC))
	letter := func(flag mailstore.Flags, text string) string {
		if m.Flags&flag == 0 {
			return ""
		}
		return text
	}
	status := letter(mailstore.FlagSeen, "R")
	x := letter(mailstore.FlagAnswered, "A") + letter(mailstore.FlagFlagged, "F") +
		letter(mailstore.FlagDraft, "T") + letter(mailstore.FlagDeleted, "D")
	fmt.Fprintf(w, "Status: %sO\r\nX-UID: %d\r\n", status, m.UID)
	if x != "" {
		fmt.Fprintf(w, "X-Status: %s\r\n", x)
	}
	if len(m.Keywords) > 0 {
		fmt.Fprintf(w, "X-Keywords: %s\r\n", strings.Join(m.Keywords, " "))
	}
}

// writeQuoted copies a message, quotes its "From " lines, and ends it with an empty line.
func writeQuoted(w *bufio.Writer, raw *bufio.Reader) error {
	// A bufio.Writer keeps its first error, so only some writes are checked.
	quotable := true // the line has only ">" so far
	ended := false   // the last line has its line end
	for {
		next, err := raw.Peek(len(fromLine))
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if len(next) == 0 {
			break
		}
		if quotable && next[0] == '>' {
			w.WriteByte('>')
			if _, err := raw.Discard(1); err != nil {
				return err
			}
			ended = false
			continue
		}
		if quotable && bytes.Equal(next, fromLine) {
			w.WriteByte('>')
		}
		piece, err := raw.ReadSlice('\n')
		if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, bufio.ErrBufferFull) {
			return err
		}
		ended = err == nil
		quotable = ended
		if _, err := w.Write(piece); err != nil {
			return err
		}
	}
	if !ended {
		w.WriteString("\r\n")
	}
	_, err := w.WriteString("\r\n")
	return err
}

func (w *Writer) finish() error {
	if w.f == nil {
		return nil
	}
	err := errors.Join(w.w.Flush(), w.f.Close())
	w.f = nil
	return err
}

// Close finishes the last mailbox. The format cannot store subscriptions.
func (w *Writer) Close([]string) error { return w.finish() }
