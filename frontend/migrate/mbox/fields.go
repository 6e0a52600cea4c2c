package mbox

import (
	"bytes"
	"strconv"
	"strings"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/mailstore"
)

// state is what mail programs record in the header of a message.
type state struct {
	flags             mailstore.Flags
	keywords          []string
	uid               uint32
	validity, lastUID uint32 // of the mailbox
	folderData        bool   // the pseudo message of UW IMAP and Dovecot
	expunged          bool   // deleted in Thunderbird, which has not compacted the file yet
	mozilla           bool   // X-Mozilla-Status was read
}

// These are the bits of X-Mozilla-Status, and the last one of X-Mozilla-Status2.
const (
	mozillaRead        = 0x1
	mozillaReplied     = 0x2
	mozillaMarked      = 0x4
	mozillaExpunged    = 0x8
	mozillaForwarded   = 0x1000
	mozillaIMAPDeleted = 0x200000
)

// maxField bounds the part of a field that is interpreted.
const maxField = 32 << 10

// takeState parses the fields that hold state and removes them, in place.
func takeState(raw []byte) (st state, rest []byte) {
	at, kept := 0, 0
	for at < len(raw) && newlineLength(raw[at:]) == 0 {
		field := raw[at:fieldEnd(raw, at)]
		at += len(field)
		name, value, ok := bytes.Cut(field, []byte(":"))
		if !ok || !st.takeField(name, value[:min(len(value), maxField)]) {
			kept += copy(raw[kept:], field)
		}
	}
	st.folderData = st.folderData && bytes.Contains(raw[:kept], []byte("FOLDER INTERNAL DATA"))
	copy(raw[at-kept:], raw[:kept])
	return st, raw[at-kept:]
}

// fieldEnd returns the offset of the next line that is not folded.
func fieldEnd(b []byte, at int) int {
	for {
		_, rest := cutLine(b[at:])
		at = len(b) - len(rest)
		if len(rest) == 0 || (rest[0] != ' ' && rest[0] != '\t') {
			return at
		}
	}
}

// parseNumber returns 0 for anything but a 32-bit number.
func parseNumber(b []byte, base int) uint32 {
	if n, err := strconv.ParseUint(string(bytes.TrimSpace(b)), base, 32); err == nil {
		return uint32(n)
	}
	return 0
}

func (st *state) setFlag(flag mailstore.Flags, on bool) {
	if on {
		st.flags |= flag
	}
}

// takeField interprets one field and reports whether it belongs to the mbox format.
func (st *state) takeField(name, value []byte) bool {
	has := func(c byte) bool { return bytes.IndexByte(value, c) >= 0 }
	lower := bytes.ToLower(bytes.TrimRight(name, " \t"))
	if st.uid != 0 && (bytes.HasPrefix(lower, []byte("x-mozilla-")) || string(lower) == "x-gmail-labels") {
		return false // Writer puts X-UID first, so this field is part of the message
	}
	switch string(lower) {
	case "status":
		st.setFlag(mailstore.FlagSeen, has('R'))
	case "x-status":
		st.setFlag(mailstore.FlagAnswered, has('A'))
		st.setFlag(mailstore.FlagFlagged, has('F'))
		st.setFlag(mailstore.FlagDeleted, has('D'))
		st.setFlag(mailstore.FlagDraft, has('T'))
	case "x-keywords", "x-mozilla-keys":
		st.keywords = append(st.keywords, splitKeywords(string(value))...)
	case "x-uid":
		st.uid = parseNumber(value, 10)
	case "x-imap", "x-imapbase":
		if words := bytes.Fields(value); len(words) >= 2 {
			st.validity, st.lastUID = parseNumber(words[0], 10), parseNumber(words[1], 10)
		}
		st.folderData = st.folderData || string(lower) == "x-imap"
	case "x-mozilla-status":
		// Thunderbird writes its field first. A later one came with the message.
		if !st.mozilla {
			st.takeMozilla(parseNumber(value, 16))
		}
	case "x-mozilla-status2":
		st.setFlag(mailstore.FlagDeleted, st.mozilla && parseNumber(value, 16)&mozillaIMAPDeleted != 0)
	case "x-gmail-labels":
		st.takeLabels(string(value))
	case "content-length":
	default:
		return false
	}
	return true
}

// splitKeywords splits at spaces and commas. A comma within "&...-" is modified UTF-7.
func splitKeywords(s string) []string {
	b, encoded := []byte(s), false
	for i, c := range b {
		encoded = c == '&' || (encoded && c != '-' && c != ' ')
		if c == ',' && !encoded {
			b[i] = ' '
		}
	}
	return strings.Fields(string(b))
}

func (st *state) takeMozilla(bits uint32) {
	st.mozilla = true
	st.expunged = bits&mozillaExpunged != 0
	st.setFlag(mailstore.FlagSeen, bits&mozillaRead != 0)
	st.setFlag(mailstore.FlagAnswered, bits&mozillaReplied != 0)
	st.setFlag(mailstore.FlagFlagged, bits&mozillaMarked != 0)
	if bits&mozillaForwarded != 0 {
		st.keywords = append(st.keywords, "$Forwarded")
	}
}

// takeLabels reads Google Takeout's comma-separated list, in which labels may be quoted.
func (st *state) takeLabels(list string) {
	list = strings.Join(strings.Fields(list), " ")
	list = string(message.DecodeWords([]byte(list)))
	parts := strings.Split(list, `"`)
	for i := 0; i < len(parts); i += 2 {
		parts[i] = strings.ReplaceAll(parts[i], ",", "\n")
	}
	unread := false
	for label := range strings.Lines(strings.Join(parts, "")) {
		label = strings.TrimSpace(label)
		switch label {
		case "", "Opened":
		case "Unread":
			unread = true
		case "Starred":
			st.flags |= mailstore.FlagFlagged
		case "Draft", "Drafts":
			st.flags |= mailstore.FlagDraft
		default:
			st.keywords = append(st.keywords, label)
		}
	}
	st.setFlag(mailstore.FlagSeen, !unread)
}
