package maildir

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
)

// ErrFormat means that one of Dovecot's files cannot be read.
var ErrFormat = errors.New("damaged or in an unknown format")

// maxLine bounds a line of Dovecot's files, maxUIDs the entries of one.
const (
	maxLine = 16 << 10
	maxUIDs = 50_000_000
)

// UIDList is the content of a dovecot-uidlist file.
type UIDList struct {
	UIDValidity, NextUID uint32
	UIDs                 map[string]uint32 // by file name up to the colon
	UIDLs                map[uint32]string // those for POP3 that are stored, by UID
}

// ParseUIDList reads version 3 of the file, and version 1 before it.
//
//	3 V1275660208 N25022 G3085f01b7f11094c501100008c4a11c1
//	25006 :1276528487.M364837P9451.kurkku,S=1355,W=1394:2,
func ParseUIDList(r io.Reader) (*UIDList, error) {
	sc := newLineScanner(r)
	if !sc.Scan() {
		return nil, listError(sc, "no header")
	}
	head := strings.Fields(sc.Text())
	l := &UIDList{UIDs: map[string]uint32{}, UIDLs: map[uint32]string{}}
	if fault := l.parseHeader(head); fault != "" {
		return nil, listError(sc, fault)
	}
	hasExtensions := head[0] == "3"
	for sc.Scan() {
		if fault := l.parseEntry(sc.Text(), hasExtensions); fault != "" {
			return nil, listError(sc, fault)
		}
	}
	if err := sc.Err(); err != nil {
		return nil, listError(sc, err.Error())
	}
	return l, nil
}

// parseHeader reads the words of the first line. It returns what is wrong with them, or "".
func (l *UIDList) parseHeader(head []string) (fault string) {
	if len(head) < 3 {
		return "header"
	}
	var hasValidity, hasNext bool
	switch head[0] {
	case "1":
		l.UIDValidity, hasValidity = parseNumber(head[1])
		l.NextUID, hasNext = parseNumber(head[2])
	case "3":
		for _, f := range head[1:] {
			switch f[0] {
			case 'V':
				l.UIDValidity, hasValidity = parseNumber(f[1:])
			case 'N':
				l.NextUID, hasNext = parseNumber(f[1:])
			}
		}
	default:
		return "version"
	}
	if !hasValidity || !hasNext || l.UIDValidity == 0 {
		return "UIDVALIDITY or next UID"
	}
	return ""
}

// parseEntry adds the line of one message. It returns what is wrong with the line, or "".
func (l *UIDList) parseEntry(line string, hasExtensions bool) (fault string) {
	num, rest, ok := strings.Cut(line, " ")
	uid, isNumber := parseNumber(num)
	if !ok || !isNumber || uid == 0 {
		return "entry"
	}
	name, extensions := rest, ""
	if hasExtensions {
		// Extensions, each a letter and a value, end at a colon.
		i := strings.Index(" "+rest, " :")
		if i < 0 {
			return "entry without a file name"
		}
		name, extensions = rest[i+1:], rest[:i]
	}
	base, _, _ := strings.Cut(name, ":")
	if base == "" || strings.ContainsRune(base, '/') {
		return "file name"
	}
	if len(l.UIDs) >= maxUIDs {
		return "too many entries"
	}
	for extension := range strings.FieldsSeq(extensions) {
		if uidl, ok := strings.CutPrefix(extension, "P"); ok {
			l.UIDLs[uid] = cmp.Or(uidl, base) // a bare P stands for the file name
		}
	}
	// A file that is listed twice has the later UID.
	l.UIDs[base] = max(l.UIDs[base], uid)
	l.NextUID = max(l.NextUID, uid+1)
	return ""
}

// listError returns the error of reading if there is one, and otherwise ErrFormat.
func listError(sc *bufio.Scanner, what string) error {
	if err := sc.Err(); err != nil && !errors.Is(err, bufio.ErrTooLong) {
		return err
	}
	return fmt.Errorf("%w: %s", ErrFormat, what)
}

func newLineScanner(r io.Reader) *bufio.Scanner {
	sc := bufio.NewScanner(r)
	sc.Buffer(make([]byte, 4096), maxLine)
	return sc
}

func parseNumber(s string) (uint32, bool) {
	n, err := strconv.ParseUint(s, 10, 32)
	return uint32(n), err == nil && n < 1<<32-1
}

// ParseKeywords reads dovecot-keywords, which has a number and a keyword on each line.
// File names refer to the first 26 by letter.
// With an error it returns the keywords before it.
func ParseKeywords(r io.Reader) (words [26]string, err error) {
	sc := newLineScanner(r)
	for sc.Scan() {
		if strings.TrimSpace(sc.Text()) == "" {
			continue
		}
		num, word, ok := strings.Cut(sc.Text(), " ")
		n, isNumber := parseNumber(num)
		if !ok || !isNumber || word == "" {
			return words, fmt.Errorf("%w: dovecot-keywords", ErrFormat)
		}
		if n < uint32(len(words)) {
			words[n] = word
		}
	}
	if err := sc.Err(); errors.Is(err, bufio.ErrTooLong) {
		return words, fmt.Errorf("%w: dovecot-keywords: a long line", ErrFormat)
	} else if err != nil {
		return words, err
	}
	return words, nil
}

// ParseSubscriptions reads a subscriptions file and returns names with "/"
// between levels: version 2 has tabs between them, before it there were dots.
func ParseSubscriptions(r io.Reader) ([]string, error) {
	sc := newLineScanner(r)
	var out []string
	hasTabs := false
	for n := 0; sc.Scan(); n++ {
		line := strings.TrimSuffix(sc.Text(), "\r")
		if n == 0 && strings.HasPrefix(line, "V\t") {
			if line != "V\t2" {
				return nil, fmt.Errorf("%w: subscriptions of version %q", ErrFormat, line[2:])
			}
			hasTabs = true
			continue
		}
		if line != "" {
			out = append(out, parseSubscribedName(line, hasTabs))
		}
	}
	err := sc.Err()
	if errors.Is(err, bufio.ErrTooLong) {
		return nil, fmt.Errorf("%w: subscriptions: a long line", ErrFormat)
	}
	if err != nil {
		return nil, err
	}
	return out, nil
}

// parseSubscribedName returns the name on one line of a subscriptions file.
func parseSubscribedName(line string, hasTabs bool) string {
	separator := "."
	if hasTabs {
		separator = "\t"
	} else if strings.Contains(line, "/") { // LAYOUT=fs
		separator = "/"
	}
	levels := strings.Split(line, separator)
	for i, level := range levels {
		if hasTabs {
			level = unescapeTab(level)
		}
		levels[i] = decodeLevel(level)
	}
	return strings.Join(levels, "/")
}

var tabs = strings.NewReplacer("\x011", "\x01", "\x01t", "\t", "\x01n", "\n", "\x01r", "\r", "\x010", "\x00")

func unescapeTab(s string) string { return tabs.Replace(s) }

// Name is the parsed name of a message file.
type Name struct {
	Base     string // up to the colon: it stays while flags change
	Flags    mailstore.Flags
	Keywords []int // of dovecot-keywords
	Size     int64 // S=: bytes of the file; -1 if absent
	VSize    int64 // W=: bytes with CRLF; -1 if absent
}

var letters = map[byte]mailstore.Flags{
	'D': mailstore.FlagDraft, 'F': mailstore.FlagFlagged, 'R': mailstore.FlagAnswered, 'S': mailstore.FlagSeen,
	'T': mailstore.FlagDeleted,
}

// ParseName parses a file name. Like Dovecot, it ignores unknown letters.
func ParseName(s string) Name {
	n := Name{Size: -1, VSize: -1}
	var info string
	n.Base, info, _ = strings.Cut(s, ":")
	for _, f := range strings.Split(n.Base, ",")[1:] {
		name, value, _ := strings.Cut(f, "=")
		size, err := strconv.ParseInt(value, 10, 62)
		if err != nil || size < 0 {
			continue
		}
		switch name {
		case "S":
			n.Size = size
		case "W":
			n.VSize = size
		}
	}
	flags, ok := strings.CutPrefix(info, "2,")
	if !ok {
		return n
	}
	flags, _, _ = strings.Cut(flags, ",")
	for i := range len(flags) {
		c := flags[i]
		n.Flags |= letters[c]
		if k := int(c) - 'a'; k >= 0 && k < 26 && !slices.Contains(n.Keywords, k) {
			n.Keywords = append(n.Keywords, k)
		}
	}
	return n
}

// FolderName returns the mailbox of a folder's directory, without its first
// dot.
func FolderName(dir string) string {
	levels := strings.Split(dir, ".")
	for i := range levels {
		levels[i] = decodeLevel(levels[i])
	}
	return strings.Join(levels, "/")
}

var unescape = strings.NewReplacer(`\2e`, ".", `\2E`, ".", `\2f`, "/", `\2F`, "/", `\5c`, `\`, `\5C`, `\`)

// decodeLevel undoes Dovecot's listescape and modified UTF-7. A separator in a
// level cannot be kept.
func decodeLevel(s string) string {
	s = unescape.Replace(s)
	if d, ok := imapwire.DecodeUTF7(s); ok && utf8.ValidString(d) {
		s = d
	}
	return strings.ReplaceAll(s, "/", "_")
}

// FolderDir is the inverse of FolderName, for names that FolderName returns.
func FolderDir(name string) string {
	levels := strings.Split(name, "/")
	for i, l := range levels {
		l = strings.ReplaceAll(l, `\`, `\5c`)
		l = strings.ReplaceAll(l, ".", `\2e`)
		levels[i] = string(imapwire.AppendUTF7(nil, l))
	}
	return strings.Join(levels, ".")
}
