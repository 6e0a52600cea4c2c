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

	minPart  = 56 // bytes of a header or record
	expunged = 1 << 31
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

func parseIndex(b []byte, keywords []string) (*index, error) {
	at := func(b []byte, offset int) uint32 { return binary.BigEndian.Uint32(b[offset:]) }
	take := func(n uint32) (part []byte, ok bool) {
		if n < minPart || int64(n) > int64(len(b)) {
			return nil, false
		}
		part, b = b[:n], b[n:]
		return part, crc32.ChecksumIEEE(part[:n-4]) == at(part, len(part)-4)
	}
	if len(b) < minPart || at(b, headVersion) < 12 || at(b, headVersion) > 19 {
		return nil, errIndex
	}
	head, ok := take(at(b, headSize))
	if !ok {
		return nil, errIndex
	}
	x := &index{validity: at(head, headValidity), lastUID: at(head, headLastUID), known: map[uint32]bool{}}
	for range at(head, headRecords) {
		r, ok := take(at(head, headRecordSize))
		if !ok {
			return nil, errIndex
		}
		f := file{date: time.Unix(int64(at(r, recordDate)), 0), size: int(at(r, recordSize))}
		f.UID = at(r, recordUID)
		x.known[f.UID] = true
		if at(r, recordFlags)&expunged != 0 {
			continue
		}
		for bit, flag := range cyrusFlags {
			if at(r, recordFlags)>>bit&1 != 0 {
				f.Flags |= flag
			}
		}
		for bit, k := range keywords[:min(len(keywords), 128)] {
			word := at(r, recordKeywords+bit/32*4)
			if k != "" && word&(1<<(bit%32)) != 0 {
				f.Keywords = append(f.Keywords, k)
			}
		}
		x.live = append(x.live, f)
	}
	return x, nil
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
