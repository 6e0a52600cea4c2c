package client

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Fetched is a parsed FETCH response.
type Fetched struct {
	Seq, UID uint32
	HasFlags bool
	Flags    []string
	ModSeq   uint64
	Data     []byte // of the one body section asked for
}

// Update is an untagged response about the mailbox. One field is set.
type Update struct {
	Exists   *uint32
	Expunged uint32   // a sequence number
	Vanished []uint32 // UIDs
	Earlier  bool     // of Vanished: before this session (RFC 7162 section 3.2.10)
	Fetch    *Fetched
}

// response is an untagged response: an atom is a string, a quoted string or literal a
// []byte, a list a []any. It has at least one value.
type response struct {
	values []any
	code   string // of a status response, without brackets
}

// parseStatus parses what follows the tag of a status response, RFC 9051 section 7.1.
// code is the whole response code, with its arguments.
func parseStatus(step string, b []byte) (reply ReplyError, code string, ok bool) {
	status, text, _ := strings.Cut(string(bytes.TrimRight(b, "\r\n")), " ")
	status = strings.ToUpper(status)
	if !slices.Contains([]string{"OK", "NO", "BAD", "BYE", "PREAUTH"}, status) {
		return ReplyError{Step: step, Status: "no status"}, "", false
	}
	if inside, after, ok := strings.Cut(text, "]"); ok && strings.HasPrefix(inside, "[") {
		code, text = inside[1:], strings.TrimSpace(after)
	}
	name, _, _ := strings.Cut(code, " ")
	name = strings.ToUpper(name[:min(len(name), 32)]) // labels are bounded
	return ReplyError{Step: step, Status: status, Code: name, Text: text, Closed: status == "BYE"}, code, true
}

// parseResponse parses what follows the "* " of a complete response, RFC 9051 section 9.
// The result does not refer to b.
func parseResponse(b []byte) (*response, error) {
	if reply, code, ok := parseStatus("", b[:bytes.IndexByte(b, '\n')+1]); ok {
		return &response{[]any{reply.Status}, code}, nil
	}
	values, rest, err := parseList(b, '\r')
	if err != nil {
		return &response{values: values}, err
	}
	if len(values) == 0 || string(rest) != "\n" {
		return &response{values: values}, errors.New("an empty response, or CR without LF")
	}
	return &response{values: values}, nil
}

// parseList parses values up to the byte end and returns what follows it.
func parseList(b []byte, end byte) (values []any, rest []byte, err error) {
	values = []any{}
	for {
		b = bytes.TrimLeft(b, " ")
		if len(b) == 0 {
			return nil, nil, errors.New("a response ends in a list")
		}
		var v any
		switch b[0] {
		case end:
			return values, b[1:], nil
		case '(':
			v, b, err = parseList(b[1:], ')')
		case '"':
			v, b, err = parseQuoted(b[1:])
		case '{', '~':
			v, b, err = parseLiteral(b)
		default:
			v, b, err = parseAtom(b)
		}
		if err != nil {
			return nil, nil, err
		}
		values = append(values, v)
	}
}

// parseAtom parses up to a space, line end or parenthesis; brackets are taken whole.
func parseAtom(b []byte) (atom string, rest []byte, err error) {
	depth := 0
	n := bytes.IndexFunc(b, func(c rune) bool {
		switch c {
		case '[':
			depth++
		case ']':
			depth--
		}
		return c == '\r' || c == '\n' || (depth == 0 && (c == ' ' || c == '(' || c == ')'))
	})
	if n <= 0 {
		return "", nil, fmt.Errorf("unexpected %q", b[0])
	}
	return string(b[:n]), b[n:], nil
}

// parseQuoted parses a quoted string after its first quote.
func parseQuoted(b []byte) (text, rest []byte, err error) {
	text = []byte{}
	for ; len(b) > 1 && b[0] != '\r' && b[0] != '\n'; b = b[1:] {
		switch b[0] {
		case '"':
			return text, b[1:], nil
		case '\\':
			b = b[1:]
		}
		text = append(text, b[0])
	}
	return nil, nil, errors.New("a line ends in a quoted string")
}

func parseLiteral(b []byte) (text, rest []byte, err error) {
	head, rest, _ := bytes.Cut(b, []byte("\n"))
	n, ok := parseLiteralSize(head)
	if !ok || n > len(rest) || bytes.LastIndexByte(head, '{') > 1 {
		return nil, nil, fmt.Errorf("a literal of %.40q", head)
	}
	return append([]byte{}, rest[:n]...), rest[n:], nil
}

// parseLiteralSize returns n and true if the line ends in {n} or ~{n}.
func parseLiteralSize(line []byte) (int, bool) {
	line, ok := bytes.CutSuffix(bytes.TrimRight(line, "\r\n"), []byte("}"))
	if !ok {
		return 0, false
	}
	open := bytes.LastIndexByte(line, '{')
	n, err := strconv.ParseUint(string(line[open+1:]), 10, 31)
	return int(n), open >= 0 && err == nil
}

// parseUpdate parses an untagged response about the mailbox.
func parseUpdate(l *response) (u Update, ok bool, err error) {
	if l.values[0] == "VANISHED" {
		for _, v := range l.values[1:] {
			switch v := v.(type) {
			case []any:
				u.Earlier = true
			case string:
				u.Vanished, err = ParseSet(v)
			}
		}
		return u, true, err
	}
	first, _ := l.values[0].(string)
	n, nerr := strconv.ParseUint(first, 10, 32)
	if nerr != nil || len(l.values) < 2 {
		return u, false, nil
	}
	switch l.values[1] {
	case "EXISTS":
		x := uint32(n)
		return Update{Exists: &x}, true, nil
	case "EXPUNGE":
		return Update{Expunged: uint32(n)}, true, nil
	case "FETCH":
		f, err := parseFetch(uint32(n), l)
		return Update{Fetch: f}, err == nil, err
	}
	return u, false, nil
}

func parseFetch(seq uint32, l *response) (*Fetched, error) {
	if len(l.values) != 3 {
		return nil, fmt.Errorf("FETCH with %d values", len(l.values))
	}
	list, ok := l.values[2].([]any)
	if !ok || len(list)%2 != 0 {
		return nil, errors.New("FETCH without a list of pairs")
	}
	f := &Fetched{Seq: seq}
	for i := 0; i < len(list); i += 2 {
		name, _ := list[i].(string)
		switch v := list[i+1].(type) {
		case string:
			if name == "UID" {
				uid, err := strconv.ParseUint(v, 10, 32)
				if err != nil {
					return nil, err
				}
				f.UID = uint32(uid)
			}
		case []byte:
			if strings.HasPrefix(name, "BODY[") {
				f.Data = v
			}
		case []any:
			switch name {
			case "FLAGS":
				f.HasFlags = true
				for _, x := range v {
					if s, ok := x.(string); ok {
						f.Flags = append(f.Flags, s)
					}
				}
			case "MODSEQ":
				if len(v) != 1 {
					return nil, errors.New("MODSEQ without one value")
				}
				s, _ := v[0].(string)
				m, err := strconv.ParseUint(s, 10, 63)
				if err != nil {
					return nil, err
				}
				f.ModSeq = m
			}
		}
	}
	return f, nil
}

// ParseSet reads a set of UIDs without *, of at most a million.
func ParseSet(s string) ([]uint32, error) {
	var out []uint32
	for part := range strings.SplitSeq(s, ",") {
		a, b, isRange := strings.Cut(part, ":")
		lo, err := strconv.ParseUint(a, 10, 32)
		if err != nil {
			return nil, fmt.Errorf("set %q: %w", s, err)
		}
		hi := lo
		if isRange {
			hi, err = strconv.ParseUint(b, 10, 32)
			if err != nil {
				return nil, fmt.Errorf("set %q: %w", s, err)
			}
		}
		if lo > hi {
			lo, hi = hi, lo
		}
		if len(out)+int(hi-lo) > 1_000_000 {
			return nil, fmt.Errorf("set %q is too large", s)
		}
		for u := lo; u <= hi; u++ {
			out = append(out, uint32(u))
		}
	}
	return out, nil
}

// FormatSet writes a set of UIDs.
func FormatSet(uids []uint32) string {
	var b strings.Builder
	for i, u := range uids {
		if i > 0 {
			b.WriteByte(',')
		}
		b.WriteString(strconv.FormatUint(uint64(u), 10))
	}
	return b.String()
}
