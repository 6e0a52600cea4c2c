package fulltext

import (
	"bytes"
	"context"
	"strings"

	"altmail.se/altmail/frontend/message"
)

// Needle is a search string, matched with i;unicode-casemap (RFC 5255 section 4.2). Like the
// texts, it is flat (see AppendFlat).
type Needle struct{ folded []byte }

// NewNeedle makes a needle of UTF-8.
func NewNeedle(s string) Needle { return Needle{foldNeedle(s)} }

// Empty reports whether the needle is empty and so matches everything.
func (n *Needle) Empty() bool { return len(n.folded) == 0 }

// Folded returns the needle folded like the texts of Walk. Callers must not modify it.
func (n *Needle) Folded() []byte { return n.folded }

// In reports whether a text contains the needle.
func (n *Needle) In(text []byte) bool {
	buf := buffers.Get().(*[]byte)
	defer buffers.Put(buf)
	folded := appendFolded((*buf)[:0], text)
	return bytes.Contains(folded, n.folded)
}

// InField looks in the decoded values of the fields with a name.
func (n *Needle) InField(block []byte, name string) bool {
	for f := range message.Fields(block) {
		if len(f.Name) != len(name) || !strings.EqualFold(string(f.Name), name) {
			continue
		}
		if n.Empty() || n.inValue(f.Value) || n.inAddresses(name, f.Value) {
			return true
		}
	}
	return false
}

// inValue looks in both readings of the value of a field.
func (n *Needle) inValue(value []byte) bool {
	labelled, corrected := decodeField(value)
	return n.In(labelled) || corrected != nil && n.In(corrected)
}

// inAddresses looks in the addresses of an address field as local@domain, without
// the comments and white space that RFC 5322 section 4.4 allows inside them.
func (n *Needle) inAddresses(name string, value []byte) bool {
	if !bytes.ContainsAny(n.folded, "@.") || !hasSplitAddress(value) {
		return false
	}
	switch strings.TrimPrefix(strings.ToLower(name), "resent-") {
	case "from", "sender", "reply-to", "to", "cc", "bcc":
	default:
		return false
	}
	for _, a := range message.FirstAddresses(value) {
		if len(a.Host) > 0 && n.In([]byte("<"+closeDots.Replace(string(a.Mailbox))+"@"+string(a.Host)+">")) {
			return true
		}
	}
	return false
}

var closeDots = strings.NewReplacer(" . ", ".", " .", ".", ". ", ".")

// hasSplitAddress reports whether white space, a comment or a quote touches an "@"
// or a dot. Most fields have none and need not be parsed.
func hasSplitAddress(v []byte) bool {
	gap := func(i int) bool { return i >= 0 && i < len(v) && strings.IndexByte(" \t\r\n()\"", v[i]) >= 0 }
	for i, c := range v {
		if (c == '@' || c == '.') && (gap(i-1) || gap(i+1)) {
			return true
		}
	}
	return false
}

// InMessage searches the texts of a message, or only its body if z is Body.
func (n *Needle) InMessage(ctx context.Context, src Source, z Zone) (bool, error) {
	f := n.newFinder()
	err := Walk(ctx, src, z, f.text)
	return f.found, err
}

// finder looks for a needle in texts that come in pieces.
type finder struct {
	needle []byte
	seam   []byte // the end of the text so far, shorter than the needle
	found  bool
}

func (n *Needle) newFinder() *finder { return &finder{needle: n.folded} }

func (f *finder) text(_ Zone, piece []byte, last bool) (stop bool) {
	f.found = bytes.Contains(piece, f.needle)
	if f.found {
		return true
	}
	over := len(f.needle) - 1
	if len(f.seam) > 0 && len(piece) > 0 {
		// Check for a match that begins in an earlier piece.
		f.seam = append(f.seam, piece[:min(over, len(piece))]...)
		f.found = bytes.Contains(f.seam, f.needle)
		if f.found {
			return true
		}
	}
	switch {
	case last:
		f.seam = f.seam[:0]
	case len(piece) >= over:
		f.seam = append(f.seam[:0], piece[len(piece)-over:]...)
	case len(f.seam) > over:
		f.seam = append(f.seam[:0], f.seam[len(f.seam)-over:]...)
	case len(f.seam) == 0:
		f.seam = append(f.seam, piece...)
	}
	return false
}
