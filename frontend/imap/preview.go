package imap

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/message/fulltext"
	"altmail.se/altmail/mailstore"
)

const (
	// maxPreview is how many characters a preview has: what RFC 8970 section
	// 3.3 recommends.
	maxPreview = 200
	// previewText and previewHTML bound the bytes of a part that are read for one.
	// Newsletters begin with tens of KiB of style sheets.
	previewText = 16 << 10
	previewHTML = 96 << 10
	// previewParts bounds the parts that are tried.
	previewParts = 8
)

// appendPreview appends the answer to PREVIEW (RFC 8970). A lazy one is NIL
// where it would have to wait for another node, or for a message to be parsed.
func (o *messageReader) appendPreview(out []byte, lazy, utf8ok bool) ([]byte, error) {
	out = append(out, "PREVIEW "...)
	if lazy && !o.openForPreview() {
		return append(out, "NIL"...), nil
	}
	text, err := o.buildPreview()
	switch {
	case err != nil && lazy && !errors.Is(err, mailstore.ErrExpunged):
		return append(out, "NIL"...), nil
	case isLost(err):
		text = nil // no preview will ever exist; send the other items
	case err != nil:
		return out, err
	}
	return message.AppendString(out, text, utf8ok), nil
}

// openForPreview opens what a preview needs, if it is all on this node.
func (o *messageReader) openForPreview() bool {
	if o.index == nil {
		x := o.buf
		if x == nil {
			x = new(message.Index)
		}
		if err := o.sum.IndexInto(x); err != nil || len(x.Parts) == 0 {
			return false
		}
		o.index = x
	}
	if o.body == nil {
		body, err := o.account.OpenBodyHere(o.ctx, o.content)
		if err != nil {
			return false
		}
		o.body = body
	}
	return true
}

// buildPreview returns the start of the message's main text. It is empty if there is none,
// as in encrypted messages.
func (o *messageReader) buildPreview() ([]byte, error) {
	x, err := o.partTree()
	if err != nil {
		return nil, err
	}
	if err := o.openBody(); err != nil {
		return nil, err
	}
	// Prefer plain text to HTML.
	for _, subtype := range []string{"plain", "html"} {
		text, encrypted, err := o.findPreview(x, subtype)
		if err != nil {
			return nil, err
		}
		if encrypted {
			break
		}
		if len(text) > 0 {
			return text, nil
		}
	}
	return []byte{}, nil
}

// findPreview returns the first preview that is not empty among the text parts of one subtype. It
// gives up at an encrypted part.
func (o *messageReader) findPreview(x *message.Index, subtype string) (text []byte, encrypted bool, err error) {
	tried := 0
	for i := range x.Parts {
		p := &x.Parts[i]
		if p.Is("multipart", "encrypted") {
			return nil, true, nil
		}
		if !isInlineText(p, subtype) {
			continue
		}
		tried++
		if tried > previewParts {
			break
		}
		text, err := o.previewPart(p, subtype == "html")
		if err != nil {
			return nil, false, err
		}
		if len(text) > 0 {
			return text, false, nil
		}
	}
	return nil, false, nil
}

// isInlineText reports whether a part is text of that subtype, and no attachment.
func isInlineText(p *message.Part, subtype string) bool {
	if p.Kind != message.Leaf || p.Made || !p.Is("text", subtype) {
		return false
	}
	return !strings.EqualFold(string(p.Disposition), "attachment")
}

func (o *messageReader) previewPart(p *message.Part, isHTML bool) ([]byte, error) {
	limit := int64(previewText)
	if isHTML {
		limit = previewHTML
	}
	section := io.NewSectionReader(o.body, o.prefixLength()+int64(p.Body.Off), min(int64(p.Body.Len), limit))
	in := bufio.NewReaderSize(section, 8<<10)
	r, err := p.NewTextReader(in)
	if err != nil {
		return nil, nil // unknown encoding
	}
	raw, err := io.ReadAll(io.LimitReader(r, limit))
	if err != nil && !errors.Is(err, message.ErrBadEncoding) {
		return nil, err
	}
	if int64(p.Body.Len) > limit {
		// The text may be cut inside a character.
		raw = raw[:len(raw)-fulltext.Incomplete(raw)]
	}
	if isHTML {
		return previewHTMLText(raw), nil
	}
	return plainPreview(raw), nil
}

// plainPreview removes quoted lines and the signature (RFC 3676 section 4.3), unless
// nothing would remain.
func plainPreview(raw []byte) []byte {
	if bytes.HasPrefix(bytes.TrimLeft(raw, " \t\r\n"), []byte("-----BEGIN PGP MESSAGE-----")) {
		return nil
	}
	own := make([]byte, 0, min(len(raw), 4<<10))
	for line := range bytes.Lines(raw) {
		bare := bytes.TrimRight(line, "\r\n")
		if string(bare) == "-- " {
			break
		}
		if len(bare) > 0 && bare[0] == '>' {
			continue
		}
		own = append(append(own, bare...), '\n')
		if len(own) > 8*maxPreview {
			break
		}
	}
	if text := squeezePreview(own); len(text) > 0 {
		return text
	}
	return squeezePreview(raw)
}

// isInvisible reports whether a character is one of those with which newsletters pad their
// first line. The joiner of emojis is not.
func isInvisible(r rune) bool {
	const (
		graphemeJoiner  = 0x34f
		zeroWidthJoiner = 0x200d
	)
	if r == zeroWidthJoiner {
		return false
	}
	return r == graphemeJoiner || unicode.In(r, unicode.Cc, unicode.Cf)
}

// squeezePreview collapses white space, removes zero-width characters and truncates to
// maxPreview characters.
func squeezePreview(raw []byte) []byte {
	out := make([]byte, 0, 2*maxPreview)
	n, space := 0, false
	for len(raw) > 0 {
		r, size := utf8.DecodeRune(raw)
		raw = raw[size:]
		switch {
		case unicode.IsSpace(r):
			space = n > 0
			continue
		case isInvisible(r):
			continue
		}
		if space {
			if n+1 >= maxPreview {
				return out
			}
			out = append(out, ' ')
			n++
			space = false
		}
		out = utf8.AppendRune(out, r)
		n++
		if n >= maxPreview {
			return out
		}
	}
	return out
}

// hiddenHTML lists the elements that a preview leaves out, besides scripts and styles.
var hiddenHTML = []string{"head", "title", "template", "noscript", "svg"}

// previewHTMLText returns the preview of an HTML document.
func previewHTMLText(document []byte) []byte {
	return squeezePreview(fulltext.ConvertHTML(document, fulltext.HTMLOptions{Hidden: hiddenHTML}))
}
