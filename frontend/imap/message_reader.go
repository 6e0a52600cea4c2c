package imap

import (
	"bufio"
	"context"
	"errors"
	"io"
	"math"
	"sync"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// messageReader reads the summary, header and body of one message on demand. Offsets refer to
// the message as clients see it, including the recipient's prefix.
type messageReader struct {
	ctx     context.Context
	s       *clientSession
	meter   *fairshare.Meter
	release func() // ends the reservation of an oversize message; nil if there is none
	account *lookup.Account
	content *lookup.Content
	sum     message.Summary
	// batch, if set, knows the messages that the command reads after this one.
	batch interface{ prefetchBodies() }
	// readsWhole is set if the command reads all of the body.
	readsWhole bool

	body  *lookup.Body
	block []byte // the shared header block
	index *message.Index
	buf   *message.Index // memory for index, or nil to allocate it
}

// newMessageReader opens the summary of a message.
func (s *clientSession) newMessageReader(ctx context.Context, meter *fairshare.Meter, a *lookup.Account, c *lookup.Content) (messageReader, error) {
	sum, err := message.OpenSummary(c.Summary)
	if err != nil {
		return messageReader{}, errors.Join(mailstore.ErrDamaged, err)
	}
	return messageReader{ctx: ctx, s: s, meter: meter, account: a, content: c, sum: sum}, nil
}

func (o *messageReader) close() error {
	if o.release != nil {
		o.release()
		o.release = nil
		o.block = nil
		o.index = nil
	}
	if o.body == nil {
		return nil
	}
	return o.body.Close()
}

// isLost reports whether err means that no node has the message, rather than that it
// is temporarily unreachable.
func isLost(err error) bool {
	return errors.Is(err, mailstore.ErrDamaged) && !errors.Is(err, cluster.ErrNotHere)
}

func (o *messageReader) prefixLength() int64 { return int64(len(o.content.Prefix)) }

// openBody opens the whole body. It fails if that is in a bucket that does not answer.
func (o *messageReader) openBody() error {
	if o.body != nil && !o.body.IsExcerpt() {
		return nil
	}
	open := o.account.OpenBody
	if o.readsWhole {
		open = o.account.OpenWholeBody
	}
	body, err := open(o.ctx, o.content)
	if err != nil {
		return err
	}
	excerpt := o.body
	o.body = body
	if o.batch != nil && o.body.IsOffloaded() {
		o.meter.Skip() // waiting for the bucket is no work
		o.batch.prefetchBodies()
	}
	if excerpt != nil {
		return excerpt.Close()
	}
	return nil
}

// openHeader opens the body for reading its header or its notes, which needs no bucket (O12).
func (o *messageReader) openHeader() (err error) {
	if o.body == nil {
		o.body, err = o.account.OpenHeader(o.ctx, o.content)
	}
	return err
}

// readNotes returns the notes of the message. found is false for a small one, which has none.
func (o *messageReader) readNotes() (notes message.Notes, found bool, err error) {
	if err := o.openHeader(); err != nil {
		return notes, false, err
	}
	encoded, err := o.body.Notes()
	if err != nil || encoded == nil {
		return notes, false, err
	}
	notes, err = message.OpenNotes(encoded)
	if err != nil {
		return notes, false, errors.Join(mailstore.ErrDamaged, err)
	}
	return notes, true, nil
}

// copyRange writes a range of the message.
func (o *messageReader) copyRange(w io.Writer, p piece) (err error) {
	if m, ok := w.(*memory); ok {
		m.b, err = o.body.AppendRange(m.b, p.off, p.n)
		return err
	}
	return o.body.WriteRange(w, p.off, p.n)
}

// readRange returns a range of the message.
func (o *messageReader) readRange(off, n int64) ([]byte, error) {
	if err := o.openHeader(); err != nil {
		return nil, err
	}
	if n > maxPlainRead && o.release == nil {
		var err error
		o.meter.Pay()
		o.release, err = o.s.reserveMemory(o.ctx, int64(o.sum.Size))
		if err != nil {
			return nil, err
		}
		o.meter.Skip()
	}
	b := make([]byte, n)
	m, err := o.body.ReadAt(b, off)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	if int64(m) < n {
		return nil, errors.Join(mailstore.ErrDamaged, err)
	}
	return b, nil
}

// sharedHeader returns the shared header block.
func (o *messageReader) sharedHeader() ([]byte, error) {
	o.meter.Tick()
	if err := o.ctx.Err(); err != nil {
		return nil, err
	}
	if o.block == nil {
		b, err := o.readRange(o.prefixLength(), int64(o.sum.HeaderLen))
		if err != nil {
			return nil, err
		}
		o.block = b
	}
	return o.block, nil
}

// Prefix, Header, Tree and Octets make it a fulltext.Source.
func (o *messageReader) Prefix() []byte { return o.content.Prefix }

func (o *messageReader) Header() ([]byte, error) { return o.sharedHeader() }

func (o *messageReader) Tree() (*message.Index, error) { return o.partTree() }

func (o *messageReader) Octets() (io.ReaderAt, error) {
	err := o.openBody()
	return meteredBody{o}, err
}

// partTree returns the index with its parts. A message whose tree is too large for
// both its summary and its notes is parsed anew.
func (o *messageReader) partTree() (*message.Index, error) {
	if o.index != nil {
		return o.index, nil
	}
	if !o.sum.HasTree() {
		notes, _, err := o.readNotes()
		if err != nil {
			return nil, err
		}
		o.sum.AdoptTree(notes)
	}
	x := o.buf
	if x == nil {
		x = new(message.Index)
	}
	if err := o.sum.IndexInto(x); err != nil {
		return nil, errors.Join(mailstore.ErrDamaged, err)
	}
	if len(x.Parts) == 0 {
		raw, err := o.readRange(o.prefixLength(), int64(o.sum.Size))
		if err != nil {
			return nil, err
		}
		x = message.Parse(raw)
	}
	o.index = x
	return x, nil
}

// piece is a range of a message or of data derived from it.
type piece struct{ off, n int64 }

// applyPartial applies the partial range of a section to its bytes.
func applyPartial(sec *imapwire.Section, p piece) piece {
	if !sec.Partial {
		return p
	}
	off := int64(min(sec.Offset, math.MaxInt64, uint64(p.n)))
	return piece{p.off + off, int64(min(sec.Length, uint64(p.n-off)))}
}

var sectionWhat = map[goimap.PartSpecifier]message.What{
	goimap.PartSpecifierNone:              message.Whole,
	goimap.PartSpecifierHeader:            message.Header,
	imapwire.PartSpecifierHeaderFields:    message.Header,
	imapwire.PartSpecifierHeaderFieldsNot: message.Header,
	goimap.PartSpecifierText:              message.Text,
	goimap.PartSpecifierMIME:              message.MIME,
}

// findSection finds a section of the message. ok is false if it does not exist.
func (o *messageReader) findSection(sec *imapwire.Section) (p piece, prefixed, ok bool, err error) {
	x := &message.Index{Size: o.sum.Size, HeaderLen: o.sum.HeaderLen}
	if len(sec.Path) > 0 {
		x, err = o.partTree()
		if err != nil {
			return p, false, false, err
		}
	}
	found, ok := x.Section(sec.Path, sectionWhat[sec.Text])
	if !ok {
		return p, false, false, nil
	}
	p = piece{int64(found.Off), int64(found.Len)}
	if found.Prefixed {
		p.n += o.prefixLength()
	} else {
		p.off += o.prefixLength()
	}
	return p, found.Prefixed, true, nil
}

// appendFields appends the answer to HEADER, HEADER.FIELDS or HEADER.FIELDS.NOT; ok
// is false if there is no such part.
func (o *messageReader) appendFields(dst []byte, sec *imapwire.Section) (_ []byte, ok bool, err error) {
	not := sec.Text == imapwire.PartSpecifierHeaderFieldsNot
	if len(sec.Path) > 0 {
		p, prefixed, ok, err := o.findSection(sec)
		if !ok || err != nil {
			return dst, false, err
		}
		o.meter.Tick()
		b, err := o.readRange(p.off, p.n)
		if err != nil {
			return dst, false, err
		}
		if sec.Text == goimap.PartSpecifierHeader {
			return append(dst, b...), true, nil
		}
		if prefixed {
			return message.AppendFields(dst, sec.Fields, not, b[:o.prefixLength()], b[o.prefixLength():]), true, nil
		}
		return message.AppendFields(dst, sec.Fields, not, b), true, nil
	}
	if sec.Text == imapwire.PartSpecifierHeaderFields {
		start := len(dst)
		if o.prefixLength() > 0 {
			// The empty line comes with the rest.
			dst = message.AppendFields(dst, sec.Fields, false, o.content.Prefix)
		}
		out, ok := o.sum.AppendFields(dst, sec.Fields)
		if ok {
			return out, true, nil
		}
		dst = dst[:start]
	}
	h, err := o.sharedHeader()
	if err != nil {
		return dst, false, err
	}
	if sec.Text == goimap.PartSpecifierHeader {
		return append(append(dst, o.content.Prefix...), h...), true, nil
	}
	return message.AppendFields(dst, sec.Fields, not, o.content.Prefix, h), true, nil
}

// isHeader reports whether a section is one of the outermost header, which is
// small.
func isHeader(sec *imapwire.Section) bool {
	if len(sec.Path) > 0 {
		return false
	}
	switch sec.Text {
	case goimap.PartSpecifierHeader, imapwire.PartSpecifierHeaderFields, imapwire.PartSpecifierHeaderFieldsNot:
		return true
	}
	return false
}

// binary describes a part as BINARY gives it: decoded (RFC 3516).
type binary struct {
	part *message.Part // nil: the whole message, which has no encoding
	at   piece
	ok   bool
	// size and nul are of the decoded bytes.
	size int64
	nul  bool
}

// findBinaryPart finds and measures a part.
func (o *messageReader) findBinaryPart(sec *imapwire.Section) (b binary, err error) {
	if err := o.openBody(); err != nil {
		return b, err
	}
	b.at, _, b.ok, err = o.findSection(sec)
	if err != nil || !b.ok {
		return b, err
	}
	if len(sec.Path) > 0 {
		i, ok := o.index.Find(sec.Path)
		if !ok {
			return binary{}, nil
		}
		b.part = &o.index.Parts[i]
	}
	m := measure{}
	if err := o.decodePart(&m, &b); err != nil {
		return b, err
	}
	b.size, b.nul = m.n, m.nul
	return b, nil
}

// decodeBuffers are the buffers of one call of decodePart.
type decodeBuffers struct {
	encoded *bufio.Reader
	decoded []byte
}

// decodePool spares the garbage collector, which would slow down all other sessions.
var decodePool = sync.Pool{New: func() any {
	return &decodeBuffers{encoded: bufio.NewReaderSize(nil, 64<<10), decoded: make([]byte, 32<<10)}
}}

// decodePart writes the decoded bytes of a part.
func (o *messageReader) decodePart(w io.Writer, b *binary) error {
	buffers := decodePool.Get().(*decodeBuffers)
	defer decodePool.Put(buffers)
	buffers.encoded.Reset(io.NewSectionReader(meteredBody{o}, b.at.off, b.at.n))
	defer buffers.encoded.Reset(nil)
	var r io.Reader = buffers.encoded
	if b.part != nil {
		var err error
		r, err = b.part.NewDecoder(r)
		if err != nil {
			return err
		}
	}
	_, err := io.CopyBuffer(w, r, buffers.decoded)
	if errors.Is(err, message.ErrBadEncoding) {
		return nil // serve the part that could be decoded
	}
	return err
}

type measure struct {
	n   int64
	nul bool
}

func (m *measure) Write(p []byte) (int, error) {
	m.n += int64(len(p))
	for _, c := range p {
		if c == 0 {
			m.nul = true
			break
		}
	}
	return len(p), nil
}

// window forwards only a range of the bytes written to it.
type window struct {
	w       io.Writer
	skip, n int64
}

func (w *window) Write(p []byte) (int, error) {
	total := len(p)
	k := min(w.skip, int64(len(p)))
	p = p[k:]
	w.skip -= k
	if k := min(w.n, int64(len(p))); k > 0 {
		if _, err := w.w.Write(p[:k]); err != nil {
			return 0, err
		}
		w.n -= k
	}
	return total, nil
}
