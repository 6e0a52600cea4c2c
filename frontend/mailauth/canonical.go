package mailauth

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"slices"
	"strings"
	"sync"
	"unicode"

	"altmail.se/altmail/frontend/message"
)

var crlf = []byte("\r\n")

// fieldSpace is the white space in a header field, which may be folded.
const fieldSpace = " \t\r\n"

// signedMessage is a message split for signing or verification. It is safe for concurrent use.
type signedMessage struct {
	fields     [][]byte
	signatures []int // indexes of the first DKIM-Signature fields
	// bodyHashes holds the hashes of the body's forms; the key is true for relaxed.
	bodyHashes map[bool][]func() []byte

	indexOnce sync.Once
	index     map[string][]int // see findFields
}

// splitMessage splits a message. received is Envelope.ReceivedBody.
func splitMessage(raw, received []byte) *signedMessage {
	m := &signedMessage{}
	end := 0 // of the header fields
	for f := range message.Fields(raw) {
		if len(m.signatures) < maxSignatures && bytes.EqualFold(f.Name, []byte("dkim-signature")) {
			m.signatures = append(m.signatures, len(m.fields))
		}
		m.fields = append(m.fields, f.Raw)
		end += len(f.Raw)
	}
	if m.signatures == nil {
		return m
	}
	bodies := [][]byte{bytes.TrimPrefix(raw[end:], crlf)}
	if received != nil {
		bodies = append(bodies, received)
	}
	m.bodyHashes = map[bool][]func() []byte{}
	for _, body := range bodies {
		for _, relaxed := range []bool{false, true} {
			m.bodyHashes[relaxed] = append(m.bodyHashes[relaxed], sync.OnceValue(func() []byte {
				return hashBody(body, relaxed)
			}))
		}
	}
	return m
}

// parseSignature is parseTags for field i.
func (m *signedMessage) parseSignature(i int) (tags map[string]string, repeated bool) {
	_, value, _ := bytes.Cut(m.fields[i], []byte(":"))
	return parseTags(string(value))
}

// parseCanonicalization reports which of the two algorithms in a c tag are relaxed, and
// whether both are known.
func parseCanonicalization(c string) (header, body, known bool) {
	h, b, _ := strings.Cut(strings.ToLower(c), "/")
	header, body = h == "relaxed", b == "relaxed"
	isKnown := func(name string) bool { return name == "relaxed" || name == "simple" || name == "" }
	return header, body, isKnown(h) && isKnown(b)
}

// matchesBody reports whether a form of the body has the hash in a signature's tags.
func (m *signedMessage) matchesBody(tag map[string]string) bool {
	_, relaxed, _ := parseCanonicalization(tag["c"])
	want := decodeBase64(tag["bh"])
	return slices.ContainsFunc(m.bodyHashes[relaxed], func(hash func() []byte) bool {
		return bytes.Equal(hash(), want)
	})
}

// hashBody returns the SHA-256 hash of a canonical body (RFC 6376 sections 3.4.3 and 3.4.4).
func hashBody(body []byte, relaxed bool) []byte {
	for {
		if relaxed {
			body = bytes.TrimRight(body, " \t")
		}
		if !bytes.HasSuffix(body, crlf) {
			break
		}
		body = body[:len(body)-len(crlf)]
	}
	h := sha256.New()
	if !relaxed {
		h.Write(body)
		h.Write(crlf)
	} else if len(body) > 0 {
		w := bufio.NewWriter(h) // a hash returns no error
		for line := range bytes.SplitSeq(body, crlf) {
			writeRelaxed(w, bytes.TrimRight(line, " \t"), false)
			w.Write(crlf)
		}
		w.Flush()
	}
	return h.Sum(nil)
}

// writeRelaxed writes text with one space for each run of spaces and tabs. With unfold, CR and LF
// belong to a run too. Its cost does not depend on the number of runs, which the sender chooses.
func writeRelaxed(w *bufio.Writer, text []byte, unfold bool) {
	inRun := false
	for part := range slices.Chunk(text, w.Size()) {
		if w.Available() < len(part) {
			w.Flush()
		}
		out := w.AvailableBuffer()
		for _, c := range part {
			isSpace := false
			if c <= ' ' {
				isLineEnd := c == '\r' || c == '\n'
				isSpace = c == ' ' || c == '\t' || (unfold && isLineEnd)
			}
			if !isSpace {
				out = append(out, c)
			} else if !inRun {
				out = append(out, ' ')
			}
			inRun = isSpace
		}
		w.Write(out)
	}
}

// findFields returns the indexes of the fields with a lower-case name from the last one upwards, as
// they are signed (RFC 6376 section 5.4.2). All signatures share one pass over the header.
func (m *signedMessage) findFields(name string) []int {
	m.indexOnce.Do(func() {
		m.index = map[string][]int{}
		for i, field := range slices.Backward(m.fields) {
			name, _, ok := bytes.Cut(field, []byte(":"))
			// Some other letters have an ASCII letter as their lower case.
			if ok && !bytes.ContainsFunc(name, func(r rune) bool { return r > unicode.MaxASCII }) {
				key := string(bytes.ToLower(bytes.TrimRight(name, fieldSpace)))
				m.index[key] = append(m.index[key], i)
			}
		}
	})
	return m.index[name]
}

// hashHeader returns the digest that the signature in field i signs (RFC 6376 section 3.7).
func (m *signedMessage) hashHeader(i int, tag map[string]string) []byte {
	relaxed, _, _ := parseCanonicalization(tag["c"])
	h := sha256.New()
	w := bufio.NewWriter(h) // a hash returns no error
	write := func(field []byte) {
		if !relaxed {
			w.Write(bytes.TrimSuffix(field, crlf))
			return
		}
		name, value, _ := bytes.Cut(field, []byte(":"))
		w.Write(bytes.ToLower(bytes.TrimRight(name, fieldSpace)))
		w.WriteByte(':')
		writeRelaxed(w, bytes.Trim(value, fieldSpace), true)
	}
	used := map[string]int{}
	for _, name := range splitList(tag["h"]) {
		rest := m.findFields(name)[used[name]:]
		if len(rest) > 0 && rest[0] == i { // a signature does not sign itself
			rest = rest[1:]
			used[name]++
		}
		if len(rest) > 0 {
			write(m.fields[rest[0]])
			w.Write(crlf)
			used[name]++
		}
	}
	write(removeSignatureValue(m.fields[i]))
	w.Flush()
	return h.Sum(nil)
}

// removeSignatureValue returns a DKIM-Signature field with an empty b tag.
func removeSignatureValue(field []byte) []byte {
	at := bytes.IndexByte(field, ':') + 1
	for part := range bytes.SplitSeq(field[at:], []byte(";")) {
		if name, _, ok := bytes.Cut(part, []byte("=")); ok && string(bytes.TrimSpace(name)) == "b" {
			return slices.Concat(field[:at+len(name)+1], field[at+len(part):])
		}
		at += len(part) + 1
	}
	return field
}
