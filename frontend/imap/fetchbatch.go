package imap

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"sync"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// fetchBatch covers a few messages of a FETCH. It is built in memory, possibly on
// another goroutine, and sent in order.
type fetchBatch struct {
	f        *fetcher         // read-only
	uids     mailstore.UIDSet // not looked up yet
	meter    fairshare.Meter
	rows     []mailstore.Message // not put together yet
	later    []mailstore.Message // read-only: those of the next batches, if they are known
	forecast lookup.Forecast     // the messages after later
	found    bool                // the batch's creator has set rows
	ready    bool                // what it needs was looked up
	streamed bool                // the first of rows is too large for memory
	out      memory
	err      error

	seen                      []sentFlags
	shown                     mailstore.ModSeq // the highest MODSEQ sent
	unknownEncoding, expunged bool
	damaged                   error // why a message was left out

	cur      cursor
	buf      []mailstore.Message
	ids      []mailstore.ContentID
	gathered lookup.Gathered
	content  lookup.Content
	o        messageReader
	env      message.Envelope
	index    message.Index
	fields   []byte // buffer for header fields
}

var batches = sync.Pool{New: func() any { return new(fetchBatch) }}

// newBatch returns an empty batch.
func (f *fetcher) newBatch() *fetchBatch {
	b := batches.Get().(*fetchBatch)
	b.f, b.cur = f, cursor{list: &f.s.box.list}
	return b
}

// maxKept bounds the buffer memory that a batch keeps for reuse.
const maxKept = 4 << 20

// reset prepares a batch for reuse and keeps its buffers.
func (b *fetchBatch) reset() {
	keep := fetchBatch{
		out:      memory{b.out.b[:0]},
		buf:      b.buf[:0],
		ids:      b.ids[:0],
		gathered: b.gathered,
		content:  b.content,
		env:      b.env,
		index:    b.index,
		fields:   b.fields[:0],
	}
	if cap(keep.out.b) > maxKept {
		keep.out = memory{}
	}
	clear(keep.buf[:cap(keep.buf)]) // keywords and zones
	*b = keep
}

// sink is where responses go: the connection's writer or memory.
type sink interface {
	io.Writer
	// Buf returns the output for appending. SetBuf takes it back.
	Buf() []byte
	SetBuf([]byte)
	Err() error
}

// memory is a sink that keeps what it gets.
type memory struct{ b []byte }

func (m *memory) Buf() []byte     { return m.b }
func (m *memory) SetBuf(b []byte) { m.b = b }
func (m *memory) Write(p []byte) (int, error) {
	m.b = append(m.b, p...)
	return len(p), nil
}
func (m *memory) Err() error { return nil }

// buildResponses puts the batch together, or as much of it as may be kept in memory.
func (b *fetchBatch) buildResponses() {
	b.meter = b.f.s.budget.Meter(b.f.c.ctx)
	defer b.meter.Pay()
	b.out.b = b.out.b[:0]
	if b.f.need == needRow {
		b.err = b.writeRows()
		return
	}
	b.err = b.lookUpRows()
	if b.err != nil || b.streamed {
		return
	}
	limit := maxOut
	if b.f.need == needBody {
		limit = maxBody
	}
	for len(b.rows) > 0 && len(b.out.b) < limit {
		if b.f.need == needBody {
			b.err = b.writeFromBody(&b.out, &b.rows[0])
		} else {
			b.err = b.writeFromSummary(&b.rows[0])
		}
		if errors.Is(b.err, errStream) {
			// The copy drops the memory that the attempt has grown.
			b.out.b = bytes.Clone(b.out.b)
			b.streamed = true
			b.err = nil
			return
		}
		b.rows = b.rows[1:]
		if b.err != nil {
			return
		}
	}
}

// errStream means that a response has outgrown memory and has to be streamed.
var errStream = errors.New("response too large for memory")

// streamFirstRow sends the response for the first row item by item.
func (b *fetchBatch) streamFirstRow() error {
	b.meter.Skip()
	err := b.writeFromBody(unmetered{b.f.s.w, &b.meter}, &b.rows[0])
	b.rows, b.streamed = b.rows[1:], false
	return err
}

// closeMessage closes a message and drops the buffers that an oversize one has grown.
func (b *fetchBatch) closeMessage(o *messageReader) error {
	if o.release != nil {
		b.fields, b.env = nil, message.Envelope{}
	}
	return o.close()
}

// writeRows answers rows as they are read.
func (b *fetchBatch) writeRows() error {
	s := b.f.s
	v := s.box.owner.Read()
	defer v.Close()
	uids := b.uids
	b.uids = nil
	err := v.Messages(s.box.id, uids, func(m *mailstore.Message) error {
		b.writeFromRow(m)
		if len(b.out.b) < maxOut {
			return nil
		}
		b.uids = uids.After(m.UID)
		return errStop
	})
	if errors.Is(err, errStop) {
		return nil
	}
	if errors.Is(err, mailstore.ErrNoMailbox) {
		return errBoxGone
	}
	return err
}

// lookUpRows gathers the contents of the batch's messages. It reads the rows first if the batch has
// none yet. Only the first call does anything.
func (b *fetchBatch) lookUpRows() error {
	if b.ready {
		return nil
	}
	b.ready = true
	box := b.f.s.box
	v := box.owner.Read()
	defer v.Close()
	if !b.found {
		if _, err := collectRows(v, box.id, &b.buf, b.uids, rowBatch); err != nil {
			return err
		}
		b.rows, b.uids = b.buf, nil
	}
	for i := range b.rows {
		b.ids = append(b.ids, b.rows[i].Content)
	}
	return v.Gather(&b.gathered, b.ids)
}

// beginResponse starts a response and returns the output to append to; ok is false if
// the client does not know the message.
func (b *fetchBatch) beginResponse(w sink, m *mailstore.Message) (out []byte, ok bool) {
	seq := b.cur.seq(m.UID)
	if seq == 0 {
		return nil, false
	}
	return b.f.s.beginFetch(w.Buf(), seq, m.UID), true
}

// writeFromRow answers the items that need no content.
func (b *fetchBatch) writeFromRow(m *mailstore.Message) {
	out, ok := b.beginResponse(&b.out, m)
	if !ok {
		return
	}
	for i := range b.f.atts {
		if i > 0 {
			out = append(out, ' ')
		}
		out = b.appendRowItem(out, &b.f.atts[i], m)
	}
	b.out.SetBuf(append(out, ")\r\n"...))
}

// appendRowItem appends an item of the row.
func (b *fetchBatch) appendRowItem(out []byte, a *imapwire.FetchAtt, m *mailstore.Message) []byte {
	switch a.Item {
	case imapwire.FetchFlags:
		out = append(out, "FLAGS ("...)
		out = b.f.s.appendFlags(out, b.f.predictFlags(m), m)
		return append(out, ')')
	case imapwire.FetchUID:
		out = append(out, "UID "...)
		return strconv.AppendUint(out, uint64(m.UID), 10)
	case imapwire.FetchInternalDate:
		out = append(out, "INTERNALDATE "...)
		return imapwire.AppendDateTime(out, m.InternalDate)
	case imapwire.FetchSize:
		out = append(out, "RFC822.SIZE "...)
		return strconv.AppendUint(out, uint64(m.Size), 10)
	case imapwire.FetchModSeq:
		b.shown = max(b.shown, m.ModSeq)
		out = append(out, "MODSEQ ("...)
		out = strconv.AppendUint(out, uint64(m.ModSeq), 10)
		return append(out, ')')
	case imapwire.FetchEmailID:
		out = append(out, "EMAILID ("...)
		out = append(out, m.Content.EmailID()...)
		return append(out, ')')
	case imapwire.FetchThreadID:
		out = append(out, "THREADID ("...)
		out = append(out, m.Thread.ThreadID()...)
		return append(out, ')')
	case imapwire.FetchSaveDate:
		out = append(out, "SAVEDATE "...)
		return imapwire.AppendDateTime(out, m.SaveDate)
	}
	return out
}

// maxOut is how much of a batch is put together before it is sent.
const maxOut = 1 << 20

// writeFromSummary answers m, the first of the rows, from its summary.
func (b *fetchBatch) writeFromSummary(m *mailstore.Message) (err error) {
	if ok, err := b.gathered.Open(len(b.ids)-len(b.rows), &b.content); !ok || err != nil {
		return err
	}
	o := &b.o
	*o, err = b.f.s.newMessageReader(b.f.c.ctx, &b.meter, b.f.s.box.owner, &b.content)
	if err != nil {
		return err
	}
	o.buf, o.batch = &b.index, b
	defer func() { err = errors.Join(err, b.closeMessage(o)) }()
	out, ok := b.beginResponse(&b.out, m)
	if !ok {
		return nil
	}
	atts := b.f.chooseItems(m)
	for i := range atts {
		if i > 0 {
			out = append(out, ' ')
		}
		b.meter.Step()
		out, err = b.appendSummaryItem(out, &atts[i], m, o)
		if err != nil {
			// Nothing of this message is in the buffer yet.
			return b.skipUnreadable(err)
		}
		if len(out)-len(b.out.b) > maxOut {
			return errStream
		}
	}
	b.out.SetBuf(append(out, ")\r\n"...))
	b.recordAnswered(m)
	return nil
}

// prefetchBodies begins to read the offloaded messages after the first of the rows, and then those
// of the commands that are expected next.
func (b *fetchBatch) prefetchBodies() {
	rest := b.rows[1:]
	contentAt := func(i int) mailstore.ContentID {
		if i < len(rest) {
			return rest[i].Content
		}
		return b.later[i-len(rest)].Content
	}
	f := b.f
	box := f.s.box
	if box.owner.Prefetch(f.c.ctx, len(rest)+len(b.later), contentAt, f.readsWhole) {
		box.owner.PrefetchForecast(f.c.ctx, box.id, b.forecast, f.readsWhole)
	}
}

// skipUnreadable omits a message that cannot be read; the others are still sent. Retrying does
// not help if the message is damaged or lost on all nodes. A timeout of the bucket ends the
// command, because each further message could take as long.
func (b *fetchBatch) skipUnreadable(err error) error {
	switch {
	case errors.Is(err, mailstore.ErrExpunged):
		b.expunged = true
	case errors.Is(err, message.ErrUnknownEncoding):
		b.unknownEncoding = true
	case errors.Is(err, mailstore.ErrBucket) && errors.Is(err, context.DeadlineExceeded):
		return err
	case errors.Is(err, mailstore.ErrDamaged), errors.Is(err, mailstore.ErrBucket):
		b.damaged = chooseOmission(b.damaged, err)
	default:
		return err
	}
	return nil
}

// chooseOmission returns which of two reasons for omitting a message the client is told. Either may
// be nil. A temporary one wins, so that the client tries again.
func chooseOmission(earlier, later error) error {
	if earlier == nil || later != nil && isLost(earlier) {
		return later
	}
	return earlier
}

// appendSummaryItem appends an item that is in memory.
func (b *fetchBatch) appendSummaryItem(out []byte, a *imapwire.FetchAtt, m *mailstore.Message, o *messageReader) ([]byte, error) {
	utf8 := b.f.s.utf8
	switch a.Item {
	case imapwire.FetchEnvelope:
		if !o.sum.Envelope(&b.env) {
			header, err := o.sharedHeader()
			if err != nil && !isLost(err) {
				return out, err
			}
			b.env.FromHeader(header) // all fields of a lost message are NIL
		}
		out = append(out, "ENVELOPE "...)
		return message.AppendEnvelope(out, &b.env, utf8), nil
	case imapwire.FetchBody, imapwire.FetchBodyStructure:
		extended := a.Item == imapwire.FetchBodyStructure
		if extended {
			out = append(out, "BODYSTRUCTURE "...)
		} else {
			out = append(out, "BODY "...)
		}
		x, err := o.partTree()
		if err != nil {
			return out, err
		}
		out, ok := x.AppendBodyStructure(out, message.StructureForm{Extended: extended, UTF8: utf8, Rev2: b.f.s.rev2})
		if !ok {
			return out, errors.Join(mailstore.ErrDamaged, errors.New("a parsed message has no parts"))
		}
		return out, nil
	case imapwire.FetchPreview, imapwire.FetchPreviewLazy:
		return o.appendPreview(out, a.Item == imapwire.FetchPreviewLazy, utf8)
	case imapwire.FetchSection:
		fields, ok, err := o.appendFields(b.fields[:0], a.Section)
		if err != nil {
			return out, err
		}
		b.fields = fields
		out = append(out, a.Section.Name...)
		if !ok {
			return append(out, " NIL"...), nil
		}
		p := applyPartial(a.Section, piece{0, int64(len(fields))})
		out = append(out, ' ', '{')
		out = strconv.AppendInt(out, p.n, 10)
		out = append(out, '}', '\r', '\n')
		out = append(out, fields[p.off:p.off+p.n]...)
		replaceNULs(out[len(out)-int(p.n):])
		return out, nil
	}
	return b.appendRowItem(out, a, m), nil
}

// writeFromBody answers m, the first of the rows, from its body. Everything that can
// fail without harm does so before the response begins.
func (b *fetchBatch) writeFromBody(w sink, m *mailstore.Message) (err error) {
	atts := b.f.chooseItems(m)
	exists, err := b.gathered.Open(len(b.ids)-len(b.rows), &b.content)
	if err != nil {
		return err
	}
	if !exists {
		b.expunged = true
		return nil
	}
	o := &b.o
	*o, err = b.f.s.newMessageReader(b.f.c.ctx, &b.meter, b.f.s.box.owner, &b.content)
	if err != nil {
		return err
	}
	o.buf, o.batch = &b.index, b
	defer func() { err = errors.Join(err, b.closeMessage(o)) }()
	o.readsWhole = b.f.readsWhole

	bins := make([]binary, len(atts))
	if err := b.prepareBody(w, o, atts, bins); err != nil {
		return b.skipUnreadable(err)
	}

	out, ok := b.beginResponse(w, m)
	if !ok {
		return nil
	}
	begun := len(b.out.b)
	for i := range atts {
		if i > 0 {
			out = append(out, ' ')
		}
		if isBodyItem(&atts[i]) {
			out, err = b.writeBodyItem(w, out, &atts[i], &bins[i])
		} else {
			out, err = b.appendSummaryItem(out, &atts[i], m, o)
		}
		if err != nil {
			return b.abortResponse(w, begun, err)
		}
		b.meter.Tick()
		w.SetBuf(out)
		out, err = w.Buf(), w.Err()
		if len(b.out.b)-begun > maxBody {
			err = errStream
		}
		if err != nil {
			return b.abortResponse(w, begun, err)
		}
	}
	w.SetBuf(append(out, ")\r\n"...))
	b.recordAnswered(m)
	return nil
}

// isBodyItem reports whether an item is answered by writeBodyItem and not by appendSummaryItem.
func isBodyItem(a *imapwire.FetchAtt) bool {
	if a.Item == imapwire.FetchSection {
		return !isHeader(a.Section) && !isFields(a.Section)
	}
	return a.Item == imapwire.FetchBinary || a.Item == imapwire.FetchBinarySize
}

// writeBodyItem answers an item from the body of the open message, and returns the output to append
// to. bin is what prepareBody found for a BINARY item.
func (b *fetchBatch) writeBodyItem(w sink, out []byte, a *imapwire.FetchAtt, bin *binary) ([]byte, error) {
	o := &b.o
	out = append(out, a.Section.Name...)
	switch a.Item {
	case imapwire.FetchBinarySize:
		out = append(out, ' ')
		return strconv.AppendInt(out, bin.size, 10), nil
	case imapwire.FetchBinary:
		wanted := applyPartial(a.Section, piece{0, bin.size})
		decode := func(to io.Writer, p piece) error { return o.decodePart(&window{to, p.off, p.n}, bin) }
		return b.writeLiteral(w, out, bin.nul, bin.ok, wanted, decode)
	}
	section, _, exists, err := o.findSection(a.Section)
	if err != nil {
		return nil, err
	}
	return b.writeLiteral(w, out, false, exists, applyPartial(a.Section, section), o.copyRange)
}

// prepareBody opens the body and reads all that can be read before the response begins. For each
// BINARY item it fills in the element of bins with the same index.
func (b *fetchBatch) prepareBody(w sink, o *messageReader, atts []imapwire.FetchAtt, bins []binary) error {
	if b.f.need < needBody {
		return o.openHeader() // only the size of the response has led here
	}
	if err := o.openBody(); err != nil {
		return err
	}
	if w != sink(&b.out) && o.body.IsOffloaded() {
		// The beginning may be cached. A failure after the literal has begun costs the connection.
		if _, err := o.readRange(o.body.Size()-1, 1); err != nil {
			return err
		}
	}
	for i, a := range atts {
		var err error
		switch {
		case a.Item == imapwire.FetchBinary || a.Item == imapwire.FetchBinarySize:
			bins[i], err = o.findBinaryPart(a.Section)
		case a.Section != nil && len(a.Section.Path) > 0:
			_, err = o.partTree()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// isFields reports whether a section is a choice of header fields.
func isFields(sec *imapwire.Section) bool {
	return sec.Text == imapwire.PartSpecifierHeaderFields || sec.Text == imapwire.PartSpecifierHeaderFieldsNot
}

// abortResponse handles an error in the middle of a response. A response in memory is
// discarded. Once sending has begun, only closing the connection shows the client that
// it is incomplete.
func (b *fetchBatch) abortResponse(w sink, begun int, err error) error {
	if werr := w.Err(); werr != nil {
		return &connError{werr}
	}
	if w == sink(&b.out) {
		b.out.b = b.out.b[:begun]
		return b.skipUnreadable(err)
	}
	b.f.s.srv.stats.errors.Add(1)
	b.f.s.srv.log.Error("imap: message could not be read to its end", "err", err)
	return fmt.Errorf("%w: %w", errCutShort, err)
}
