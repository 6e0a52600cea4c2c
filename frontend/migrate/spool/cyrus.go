package spool

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/mailstore"
)

// Offsets in cyrus.index of versions 12 to 19. Numbers have four bytes, big-endian.
// The header and each record end with a CRC-32.
const (
	headVersion    = 8
	headSize       = 12
	headRecordSize = 16
	headRecords    = 20
	headLastUID    = 28
	headValidity   = 44

	recordUID      = 0
	recordDate     = 4
	recordSize     = 12
	recordFlags    = 32
	recordKeywords = 36

	minPart     = 56 // bytes of a header or record
	expunged    = 1 << 31
	keywordBits = 128 // in a record
)

// cyrusFlags is in the order of the bits at recordFlags.
var cyrusFlags = []mailstore.Flags{mailstore.FlagAnswered, mailstore.FlagFlagged, mailstore.FlagDeleted,
	mailstore.FlagDraft, mailstore.FlagSeen}

var errIndex = errors.New("cyrus.index is damaged or has an unknown version")

type index struct {
	validity, lastUID uint32
	live              []file
	known             map[uint32]bool // includes expunged messages, whose files stay for a while
}

func (s *Source) cyrusIndex(dir string) (*index, error) {
	header, _, err := s.tree.ReadFile(filepath.Join(dir, "cyrus.header"))
	if err != nil {
		return nil, err
	}
	b, _, err := s.tree.ReadFile(filepath.Join(dir, "cyrus.index"))
	if err != nil {
		return nil, err
	}
	return parseIndex(b, parseKeywords(string(header)))
}

// parseKeywords returns the keywords in cyrus.header. Three lines of fixed text are
// followed by one line "%(... U (a b))", or before Cyrus 3.6 by the quota root and a
// line of keywords.
func parseKeywords(header string) []string {
	lines := strings.SplitN(header, "\n", 6)
	if len(lines) < 5 {
		return nil
	}
	list := lines[4]
	if strings.HasPrefix(lines[3], "%(") {
		i := strings.LastIndex(lines[3], " U (")
		if i < 0 {
			return nil
		}
		list, _, _ = strings.Cut(lines[3][i+4:], ")")
	}
	return strings.SplitN(strings.ReplaceAll(list, `"`, ""), " ", 129)
}

// parseIndex reads cyrus.index. keywords are those of cyrus.header.
func parseIndex(b []byte, keywords []string) (*index, error) {
	if len(b) < minPart {
		return nil, errIndex
	}
	version := readNumber(b, headVersion)
	if version < 12 || version > 19 {
		return nil, errIndex
	}
	head, rest, err := cutPart(b, readNumber(b, headSize))
	if err != nil {
		return nil, err
	}

	x := &index{
		validity: readNumber(head, headValidity),
		lastUID:  readNumber(head, headLastUID),
		known:    map[uint32]bool{},
	}
	for range readNumber(head, headRecords) {
		var record []byte
		record, rest, err = cutPart(rest, readNumber(head, headRecordSize))
		if err != nil {
			return nil, err
		}
		x.known[readNumber(record, recordUID)] = true
		if readNumber(record, recordFlags)&expunged == 0 {
			x.live = append(x.live, parseRecord(record, keywords))
		}
	}
	return x, nil
}

func readNumber(b []byte, offset int) uint32 { return binary.BigEndian.Uint32(b[offset:]) }

// cutPart splits the header or a record off b, and verifies the CRC-32 at its end.
func cutPart(b []byte, size uint32) (part, rest []byte, err error) {
	if size < minPart || int64(size) > int64(len(b)) {
		return nil, nil, errIndex
	}
	part, rest = b[:size], b[size:]
	end := len(part) - crc32.Size
	if crc32.ChecksumIEEE(part[:end]) != readNumber(part, end) {
		return nil, nil, errIndex
	}
	return part, rest, nil
}

// parseRecord reads the record of one message.
func parseRecord(record []byte, keywords []string) file {
	f := file{
		date: time.Unix(int64(readNumber(record, recordDate)), 0),
		size: int(readNumber(record, recordSize)),
	}
	f.UID = readNumber(record, recordUID)
	for bit, flag := range cyrusFlags {
		if hasBit(record, recordFlags, bit) {
			f.Flags |= flag
		}
	}
	for bit, keyword := range keywords[:min(len(keywords), keywordBits)] {
		if keyword != "" && hasBit(record, recordKeywords, bit) {
			f.Keywords = append(f.Keywords, keyword)
		}
	}
	return f
}

// hasBit tests a bit of the set at offset, which is a series of numbers with 32 bits each.
func hasBit(record []byte, offset, bit int) bool {
	number := readNumber(record, offset+bit/32*4)
	return number&(1<<(bit%32)) != 0
}

// applyCyrusIndex merges the index into s.files. A message without a file stays in the
// list, so that it is reported as missing.
func (s *Source) applyCyrusIndex(m *migrate.Mailbox) {
	x, err := s.cyrusIndex(m.Path)
	if err != nil {
		m.UIDValidity, m.Lost = 0, true
		m.Notes = append(m.Notes, fmt.Sprintf("flags and UIDs are not imported, and expunged mail may return; "+
			"an import over IMAP avoids this (%v)", err))
		return
	}
	m.UIDValidity = x.validity
	m.UIDNext = x.lastUID + 1
	m.Cyrus = true
	s.files = slices.DeleteFunc(s.files, func(f file) bool { return x.known[f.UID] })
	for _, f := range x.live {
		f.Name = filepath.Join(m.Path, fmt.Sprint(f.UID, "."))
		s.files = append(s.files, f)
	}
	s.sort()
}
