package fulltext

import (
	"bufio"
	"context"
	"errors"
	"io"
	"strings"
	"sync"
	"unicode/utf8"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/message/collate"
	"altmail.se/altmail/mailstore"
)

// Version identifies the output of Walk. Raise it when the extracted text changes,
// because that invalidates existing indexes.
const Version = 4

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

// Text is called with pieces of the texts of a message, folded as package
// collate does. last is set on the last piece of a text, which may be empty:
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
// Body. It skips parts with an unknown encoding.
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
		case p.Kind == message.Leaf && strings.EqualFold(string(p.Type), "text"):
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
	b := make([]byte, min(at.Len, maxHeader))
	n, err := in.ReadAt(b, int64(len(w.src.Prefix()))+int64(at.Off))
	if n < len(b) {
		return false, errors.Join(mailstore.ErrDamaged, err)
	}
	return w.walkFields(z, b), nil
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
		if name := p.FileName(); len(name) > 0 && w.to(Header, collate.Append(nil, name), true) {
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
		folded := collate.Append((*buf)[:0], message.DecodeWords(message.Unfold(f.Raw)))
		if cap(folded) > cap(*buf) && cap(folded) <= maxHeader {
			*buf = folded
		}
		if w.to(z, folded, true) {
			return true
		}
	}
	return false
}

var readers = sync.Pool{New: func() any { return bufio.NewReaderSize(nil, 64<<10) }}

// walkPart gives the text of a part.
func (w *walker) walkPart(octets io.ReaderAt, p *message.Part) (stop bool, err error) {
	var r io.Reader = io.NewSectionReader(octets, int64(len(w.src.Prefix()))+int64(p.Body.Off), int64(p.Body.Len))
	in := readers.Get().(*bufio.Reader)
	in.Reset(r)
	defer func() {
		in.Reset(nil)
		readers.Put(in)
	}()
	if isUTF8(p) {
		r, err = p.NewDecoder(in)
	} else {
		r, err = p.NewTextReader(in)
	}
	if err != nil {
		return false, nil // an unknown encoding holds no text
	}
	if p.Is("text", "html") {
		r = newHTMLReader(r)
	}
	stop, err = w.walkStream(r)
	if errors.Is(err, message.ErrBadEncoding) {
		err = nil
	}
	return stop, err
}

// isUTF8 reports whether a part needs no conversion.
func isUTF8(p *message.Part) bool {
	cs, _ := p.Param("charset")
	switch strings.ToLower(string(cs)) {
	case "", "us-ascii", "ascii", "utf-8", "utf8":
		return true
	}
	return false
}

// walkStream yields a UTF-8 stream as one text, using bounded memory.
func (w *walker) walkStream(r io.Reader) (stop bool, err error) {
	buf := buffers.Get().(*[]byte)
	foldBuf := buffers.Get().(*[]byte)
	defer buffers.Put(buf)
	defer buffers.Put(foldBuf)
	in := *buf
	rest := 0 // bytes of an incomplete rune left in the buffer
	for {
		m, err := r.Read(in[rest:])
		if ctxErr := w.ctx.Err(); ctxErr != nil {
			return false, ctxErr
		}
		chunk := in[:rest+m]
		keep := 0
		if err == nil {
			keep = Incomplete(chunk)
		}
		folded := collate.Append((*foldBuf)[:0], chunk[:len(chunk)-keep])
		*foldBuf = folded[:cap(folded)]
		rest = copy(in, chunk[len(chunk)-keep:])
		// Bytes read before an error still count as text.
		if w.to(Body, folded, err != nil) {
			return true, nil
		}
		if errors.Is(err, io.EOF) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
	}
}

// Incomplete returns how many bytes at the end are the beginning of a rune.
func Incomplete(b []byte) int {
	for i := 1; i <= min(len(b), utf8.UTFMax-1); i++ {
		c := b[len(b)-i]
		if utf8.RuneStart(c) {
			if c >= utf8.RuneSelf && !utf8.FullRune(b[len(b)-i:]) {
				return i
			}
			return 0
		}
	}
	return 0
}
