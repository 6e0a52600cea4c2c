package imap

import (
	"strconv"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/mailstore"
)

// errUIDRequired rejects sequence numbers in a UIDONLY session (RFC 9586 section 3).
var errUIDRequired error = &goimap.Error{
	Type: goimap.StatusResponseTypeBad,
	Code: codeUIDRequired,
	Text: "UIDONLY is enabled: use UID commands",
}

// enableUIDOnly is ENABLE UIDONLY (RFC 9586 section 3): from here on no
// sequence number is taken or given.
func (s *clientSession) enableUIDOnly() {
	s.uidonly = true
	if s.box == nil {
		return
	}
	// Search updates switch to UIDs, and their responses say so.
	for _, x := range s.box.contexts {
		x.uid = true
	}
}

// beginFetch begins a FETCH response, or the UIDFETCH that takes its place (RFC
// 9586 section 3.2).
func (s *clientSession) beginFetch(out []byte, seq uint32, u mailstore.UID) []byte {
	out = append(out, '*', ' ')
	if s.uidonly {
		out = strconv.AppendUint(out, uint64(u), 10)
		return append(out, " UIDFETCH ("...)
	}
	out = strconv.AppendUint(out, uint64(seq), 10)
	return append(out, " FETCH ("...)
}
