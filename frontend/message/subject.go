package message

import (
	"bytes"
	"slices"
)

// maxSubject bounds the subject that BaseSubject looks at, in bytes.
const maxSubject = 2 << 10

// BaseSubject returns the base subject (RFC 5256 section 2.1) of an unfolded Subject,
// and whether it marks a reply or forward. The result is UTF-8 in its original case;
// compare it case-insensitively.
func BaseSubject(subject []byte) (base []byte, reply bool) {
	// (1) Decode and collapse white space. Long subjects are truncated, because the
	// later steps do not run in linear time.
	s := collapseSpace(DecodeWords(subject[:min(len(subject), maxSubject)]))
	for {
		before := len(s)
		var hadTrailer, hadLeader bool
		s, hadTrailer = trimTrailers(s)
		s, hadLeader = trimLeaders(s)
		reply = reply || hadTrailer || hadLeader
		// (6) Remove a [fwd: ... ] around everything.
		if hasPrefixFold(s, "[fwd:") && s[len(s)-1] == ']' {
			s = s[len("[fwd:") : len(s)-1]
			reply = true
			continue
		}
		if len(s) == before {
			return s, reply
		}
	}
}

// trimTrailers is step (2): it removes spaces and "(fwd)" from the end.
func trimTrailers(s []byte) (rest []byte, forwarded bool) {
	for {
		s = bytes.TrimRight(s, " ")
		if !hasSuffixFold(s, "(fwd)") {
			return s, forwarded
		}
		s = s[:len(s)-len("(fwd)")]
		forwarded = true
	}
}

// trimLeaders is steps (3) to (5): it removes leaders such as "Re:" from the start, and blobs that
// more text follows.
func trimLeaders(s []byte) (rest []byte, reply bool) {
	for {
		s = bytes.TrimLeft(s, " ")
		if n := leaderLength(s); n > 0 {
			s = s[n:]
			reply = true
			continue
		}
		n := blobLength(s)
		if n == 0 || len(bytes.TrimLeft(s[n:], " ")) == 0 {
			return s, reply
		}
		s = s[n:]
	}
}

func collapseSpace(s []byte) []byte {
	out := make([]byte, 0, len(s))
	for _, c := range s {
		if isSpace(c) {
			if len(out) > 0 && out[len(out)-1] == ' ' {
				continue
			}
			c = ' '
		}
		out = append(out, c)
	}
	return out
}

func hasPrefixFold(s []byte, p string) bool { return len(s) >= len(p) && equalFold(s[:len(p)], p) }

func hasSuffixFold(s []byte, p string) bool {
	return len(s) >= len(p) && equalFold(s[len(s)-len(p):], p)
}

// blobLength returns the length of "[...]" and the space behind it at the start of
// s, 0 if there is none.
func blobLength(s []byte) int {
	if len(s) == 0 || s[0] != '[' {
		return 0
	}
	for i := 1; i < len(s); i++ {
		switch s[i] {
		case '[':
			return 0
		case ']':
			i++
			for i < len(s) && s[i] == ' ' {
				i++
			}
			return i
		}
	}
	return 0
}

// leaderLength returns the length of "re:", "fw:", "fwd:" with any blobs before and
// one behind the word; 0 if there is none.
func leaderLength(s []byte) int {
	i := 0
	for {
		n := blobLength(s[i:])
		if n == 0 {
			break
		}
		i += n
	}
	switch r := s[i:]; {
	case hasPrefixFold(r, "fwd"):
		i += 3
	case hasPrefixFold(r, "re"), hasPrefixFold(r, "fw"):
		i += 2
	default:
		return 0
	}
	for i < len(s) && s[i] == ' ' {
		i++
	}
	i += blobLength(s[i:])
	if i < len(s) && s[i] == ':' {
		return i + 1
	}
	return 0
}

// maxThreadIDs is the number of references used from each end of the list.
const maxThreadIDs = 20

// MessageIDs returns the message ids of a Message-ID, References or
// In-Reply-To value, without their angle brackets, normalized as RFC 5256
// section 3 asks (quoting that means nothing is gone), in order. Of more than
// 40 it returns the first 20 and the last 20.
func MessageIDs(value []byte) [][]byte {
	var first, last [][]byte
	for {
		id, rest, ok := nextMessageID(value)
		if !ok {
			break
		}
		value = rest
		if len(first) < maxThreadIDs {
			first = append(first, id)
			continue
		}
		if len(last) == 2*maxThreadIDs {
			last = last[:copy(last, last[maxThreadIDs:])]
		}
		last = append(last, id)
	}
	if len(last) > maxThreadIDs {
		last = last[len(last)-maxThreadIDs:]
	}
	return append(first, last...)
}

// nextMessageID returns the next <left@right>. It removes white space that old mailers
// fold in, and ignores text outside angle brackets.
func nextMessageID(v []byte) (id, rest []byte, ok bool) {
	for {
		open := bytes.IndexByte(v, '<')
		if open < 0 {
			return nil, nil, false
		}
		v = v[open+1:]
		end, plain := findAngleBracket(v)
		if end < 0 {
			return nil, nil, false
		}
		if v[end] == '<' || end == 0 { // the id is not closed, or empty
			v = v[end:]
			continue
		}
		id = v[:end:end]
		if !plain {
			id = unquoteID(id)
		}
		return id, v[end+1:], true
	}
}

// findAngleBracket returns the index of the first "<" or ">" outside quotes, or -1. plain is set if
// no quote, white space or NUL stands before it.
func findAngleBracket(v []byte) (index int, plain bool) {
	plain = true
	inQuote := false
	for i := 0; i < len(v); i++ {
		switch c := v[i]; {
		case inQuote && c == '\\':
			i++
		case c == '"':
			inQuote = !inQuote
			plain = false
		case isSpace(c) || c == 0:
			plain = false
		case !inQuote && (c == '>' || c == '<'):
			return i, plain
		}
	}
	return -1, false
}

func unquoteID(id []byte) []byte {
	out := make([]byte, 0, len(id))
	for i := 0; i < len(id); i++ {
		switch c := id[i]; {
		case c == '\\' && i+1 < len(id):
			i++
			out = append(out, id[i])
		case c == '"' || isSpace(c) || c == 0:
		default:
			out = append(out, c)
		}
	}
	return out
}

// Thread holds the fields that assign a message to a thread.
type Thread struct {
	// ID is the message's own id; nil if it has none.
	ID []byte
	// References are its ancestors, oldest first: those of the References
	// field, else the first of In-Reply-To (RFC 5256 section 3).
	References [][]byte
}

// Thread reads the thread fields of a summary. It reports false if one of
// them was too large to be kept.
func (s *Summary) Thread() (t Thread, ok bool) {
	id, hasID := s.Value("Message-ID")
	refs, hasRefs := s.Value("References")
	reply, hasReply := s.Value("In-Reply-To")
	return newThread(id, refs, reply), hasID && hasRefs && hasReply
}

// HeaderThread reads the thread fields of a header block.
func HeaderThread(header []byte) Thread {
	var id, refs, reply []byte
	for f := range Fields(header) {
		switch n := fieldID(f.Name); {
		case n == fieldMessageID && id == nil:
			id = f.Value
		case n == fieldReferences && refs == nil:
			refs = f.Value
		case n == fieldInReplyTo && reply == nil:
			reply = f.Value
		}
	}
	return newThread(id, refs, reply)
}

func newThread(id, refs, reply []byte) Thread {
	var t Thread
	if id, _, ok := nextMessageID(id); ok {
		t.ID = id
	}
	t.References = findValidIDs(refs)
	if len(t.References) == 0 {
		ids := findValidIDs(reply)
		t.References = ids[:min(len(ids), 1)]
	}
	return t
}

// findValidIDs is MessageIDs without the ids that lack an "@". Unrelated messages share texts such as
// <yes> or <null>, and RFC 5256 section 3 links only valid ids.
func findValidIDs(value []byte) [][]byte {
	return slices.DeleteFunc(MessageIDs(value), func(id []byte) bool { return bytes.IndexByte(id, '@') < 0 })
}
