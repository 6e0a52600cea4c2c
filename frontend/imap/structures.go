package imap

import (
	be "encoding/binary"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// A batch's structures are kept if it has at least minStructures messages and they
// take at most maxStructures bytes.
const (
	minStructures = 20
	maxStructures = 512 << 10
)

// structures holds the rendered BODY or BODYSTRUCTURE items of one batch, so that a
// later FETCH of the same messages need not open their summaries.
type structures struct {
	key  lookup.RenderedKey
	text []byte // for each message a length of four bytes, then the item
	// missing counts the items that text still lacks. It is 0 if nothing is recorded.
	missing int
	// recalled is the unsent part of text, if text came from the cache.
	recalled []byte
}

// structureForm returns the form of lookup.RenderedKey for a FETCH whose only item
// outside the row is one structure, and otherwise 0.
func (f *fetcher) structureForm() (form byte) {
	for _, a := range f.atts {
		switch {
		case fetchNeed[a.Item] == needRow:
		case form == 0 && a.Item == imapwire.FetchBody:
			form = 1
		case form == 0 && a.Item == imapwire.FetchBodyStructure:
			form = 2
		default:
			return 0
		}
	}
	if form != 0 && f.s.utf8 {
		form += 2
	}
	return form
}

// recall reports whether the cache has the batch's structures. Otherwise it starts
// recording them, if they are worth keeping.
func (b *fetchBatch) recall(v *lookup.View) (ok bool) {
	if b.f.form == 0 || len(b.ids) < minStructures {
		return false
	}
	s := &b.structures
	s.key = b.f.s.box.owner.RenderedKey(b.f.form, b.ids)
	var again bool
	if s.text, ok, again = v.Rendered(s.text[:0], s.key); ok {
		s.recalled = s.text
	} else if again {
		s.missing = len(b.ids)
	}
	return ok
}

// record adds the item of the next message. The last item completes the text, so a
// batch that omits a message is not kept.
func (b *fetchBatch) record(item []byte) {
	s := &b.structures
	if s.missing == 0 || len(s.text)+len(item) > maxStructures {
		return
	}
	s.text = append(be.BigEndian.AppendUint32(s.text, uint32(len(item))), item...)
	if s.missing--; s.missing == 0 {
		b.f.s.box.owner.KeepRendered(s.key, s.text)
	}
}

// replay answers m, the first of the rows, from the recalled structures.
func (b *fetchBatch) replay(m *mailstore.Message) {
	s := &b.structures
	end := 4 + be.BigEndian.Uint32(s.recalled)
	b.row(m, s.recalled[4:end])
	s.recalled = s.recalled[end:]
}

func isStructure(it imapwire.FetchItem) bool {
	return it == imapwire.FetchBody || it == imapwire.FetchBodyStructure
}
