package fulltext

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/mailstore"
)

// Version identifies the output of Walk. Raise it when the extracted text changes,
// because that invalidates existing indexes.
const Version = 7

// Zone is where in a message a text stands (RFC 9051 section 6.4.4).
type Zone uint8

const (
	Header Zone = iota // found by TEXT
	Body               // found by TEXT and BODY
)

// Source is a message to search. Offsets refer to the message as clients see it.
type Source interface {
	// Prefix returns the recipient's own header lines, which are in front.
	Prefix() []byte
	// Header returns the header block that follows them.
	Header() ([]byte, error)
	// Tree returns the parts, whose ranges begin after the prefix.
	Tree() (*message.Index, error)
	// Octets returns a reader of the whole message.
	Octets() (io.ReaderAt, error)
}

// Text is called with pieces of the texts of a message, folded by package collate
// and flat (see AppendFlat). last is set on the last piece of a text, which may be empty:
// nothing is found across the end of a text. The walk ends when it returns
// true. The piece is only valid during the call.
type Text func(z Zone, piece []byte, last bool) (stop bool)

// walker is a walk over one message.
type walker struct {
	ctx context.Context
	src Source
	to  Text
}

// Walk yields all texts of a message if z is Header, or those of the body if z is
// Body.
func Walk(ctx context.Context, src Source, z Zone, to Text) error {
	w := &walker{ctx, src, to}
	if z == Header {
		h, err := src.Header()
		if err != nil {
			return err
		}
		if w.walkFields(Header, src.Prefix()) || w.walkFields(Header, h) {
			return nil
		}
	}
	x, err := src.Tree()
	if err != nil {
		return err
	}
	in, err := src.Octets()
	if err != nil {
		return err
	}
	if z == Header {
		if stop, err := w.walkPartHeaders(in, x); stop || err != nil {
			return err
		}
	}
	return w.walkBody(in, x)
}

// walkBody gives the text parts, and the headers of embedded messages.
func (w *walker) walkBody(in io.ReaderAt, x *message.Index) error {
	for i := range x.Parts {
		// This includes the readable stand-in for a multipart without parts.
		p := &x.Parts[i]
		var stop bool
		var err error
		switch {
		case p.Kind == message.Message && p.Child >= 0:
			stop, err = w.walkHeaderBlock(Body, in, x.Parts[p.Child].Header)
		case p.Kind == message.Leaf && (strings.EqualFold(string(p.Type), "text") || hasContentLines(p)):
			stop, err = w.walkPart(in, p)
		}
		if stop || err != nil {
			return err
		}
	}
	return nil
}

// maxHeader is how much of the header of a contained message is looked at.
const maxHeader = 1 << 20

// walkHeaderBlock gives a header block within the message.
func (w *walker) walkHeaderBlock(z Zone, in io.ReaderAt, at message.Range) (stop bool, err error) {
	b, err := readRange(in, len(w.src.Prefix())+at.Off, min(at.Len, maxHeader))
	if err != nil {
		return false, err
	}
	return w.walkFields(z, b), nil
}

// readRange returns n bytes from off. A message that ends before them is damaged. Any other error
// is returned as it is, because it may be temporary.
func readRange(in io.ReaderAt, off, n int) ([]byte, error) {
	b := make([]byte, n)
	got, err := in.ReadAt(b, int64(off))
	if got == n {
		return b, nil
	}
	if err == io.EOF {
		return nil, fmt.Errorf("%w: a message is shorter than its summary says", mailstore.ErrDamaged)
	}
	return nil, err
}

// walkPartHeaders gives the header fields of parts (RFC 9051 section 6.4.4: TEXT is about
// MIME header fields, too) and the names of attachments, decoded.
func (w *walker) walkPartHeaders(in io.ReaderAt, x *message.Index) (stop bool, err error) {
	for i := range x.Parts {
		p := &x.Parts[i]
		if p.Made {
			continue
		}
		if i > 0 && !isEmbeddedMessage(x, i) {
			stop, err = w.walkHeaderBlock(Header, in, p.Header)
			if stop || err != nil {
				return stop, err
			}
		}
		if name := p.FileName(); len(name) > 0 && w.to(Header, appendFolded(nil, name), true) {
			return true, nil
		}
	}
	return false, nil
}

// isEmbeddedMessage reports whether a part is an embedded message, whose header counts as body
// text.
func isEmbeddedMessage(x *message.Index, i int) bool {
	// A child follows its parent at once.
	p := &x.Parts[i-1]
	return p.Kind == message.Message && p.Child == i
}

var buffers = sync.Pool{New: func() any {
	b := make([]byte, 64<<10)
	return &b
}}

// walkFields gives the fields of a header block, names and decoded values.
func (w *walker) walkFields(z Zone, block []byte) (stop bool) {
	buf := buffers.Get().(*[]byte)
	defer buffers.Put(buf)
	for f := range message.Fields(block) {
		labelled, corrected := decodeField(f.Raw)
		folded := appendFolded((*buf)[:0], labelled)
		if cap(folded) > cap(*buf) && cap(folded) <= maxHeader {
			*buf = folded
		}
		if w.to(z, folded, true) {
			return true
		}
		if corrected != nil && w.to(z, appendFolded((*buf)[:0], corrected), true) {
			return true
		}
	}
	return false
}

// walkPart gives the text of a part as it is read. If that lacks something of the text as it is
// written, such as the space at which delsp=yes has split a word, that text follows.
func (w *walker) walkPart(octets io.ReaderAt, p *message.Part) (stop bool, err error) {
	for _, form := range []Form{AsRead, AsWritten} {
		body := io.NewSectionReader(octets, int64(len(w.src.Prefix()))+int64(p.Body.Off), int64(p.Body.Len))
		altered, err := w.walkText(p, body, form)
		if errors.Is(err, errStopped) {
			return true, nil
		}
		if err != nil || !altered {
			return false, err
		}
	}
	return false, nil
}

// errStopped ends the conversion of a part when the Text function has ended the walk.
var errStopped = errors.New("the walk was stopped")

// walkText gives one form of a part as one text. Its results are those of WriteText.
func (w *walker) walkText(p *message.Part, body io.Reader, form Form) (altered bool, err error) {
	f := foldWriters.Get().(*foldWriter)
	*f = foldWriter{to: w.to, pending: f.pending[:0], folded: f.folded}
	defer func() {
		f.to = nil
		foldWriters.Put(f)
	}()
	altered, err = WriteText(f, p, contextReader{w.ctx, body}, form)
	if errors.Is(err, errStopped) {
		return false, err
	}
	// The text before an error counts too.
	if flushErr := f.flushPending(true); flushErr != nil {
		return altered, flushErr
	}
	return altered, err
}

// contextReader is a reader that fails once its context has ended.
type contextReader struct {
	ctx context.Context
	r   io.Reader
}

// Read implements io.Reader.
func (c contextReader) Read(p []byte) (int, error) {
	if err := c.ctx.Err(); err != nil {
		return 0, err
	}
	return c.r.Read(p)
}

// foldWriter folds a text of the body and passes it on in pieces.
type foldWriter struct {
	to        Text
	flattener flattener
	pending   []byte // not folded yet; its capacity is bufferSize
	folded    []byte // memory for the next piece
}

var foldWriters = sync.Pool{New: func() any { return &foldWriter{pending: make([]byte, 0, bufferSize)} }}

// Write implements io.Writer. Its error is errStopped.
func (f *foldWriter) Write(text []byte) (written int, err error) {
	for {
		n := min(len(text)-written, bufferSize-len(f.pending))
		f.pending = append(f.pending, text[written:written+n]...)
		written += n
		if written == len(text) {
			return written, nil
		}
		if err := f.flushPending(false); err != nil {
			return written, err
		}
	}
}

// flushPending passes on the whole characters that are pending. Its error is errStopped.
func (f *foldWriter) flushPending(last bool) error {
	end := len(f.pending)
	if !last {
		end -= countIncomplete(f.pending)
	}
	f.folded = f.flattener.appendPiece(f.folded[:0], f.pending[:end])
	f.pending = append(f.pending[:0], f.pending[end:]...)
	if last {
		f.folded = f.flattener.appendEnd(f.folded)
	}
	if f.to(Body, f.folded, last) {
		return errStopped
	}
	return nil
}
