package fulltext

import (
	"context"
	"errors"
	"io"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// Append appends all texts of a message to dst, each followed by lookup.EndOfText.
// Header texts come first; body is the offset of the body texts. Above limit bytes it
// returns lookup.ErrTooLong.
func Append(ctx context.Context, dst []byte, src Source, limit int) (out []byte, body int, err error) {
	base := len(dst)
	body = -1
	over := false
	err = Walk(ctx, src, Header, func(z Zone, piece []byte, last bool) bool {
		if z == Body && body < 0 {
			body = len(dst) - base
		}
		over = len(dst)-base+len(piece)+1 > limit
		if over {
			return true
		}
		dst = append(dst, piece...)
		if last {
			dst = append(dst, lookup.EndOfText)
		}
		return false
	})
	if over {
		err = lookup.ErrTooLong
	}
	if err != nil {
		return dst[:base], 0, err
	}
	if body < 0 {
		body = len(dst) - base
	}
	return dst, body, nil
}

// Extract is a lookup.Extract.
func Extract(ctx context.Context, a *lookup.Account, c *lookup.Content, dst []byte, limit int) (out []byte, body int, err error) {
	s := &stored{content: c}
	s.sum, err = message.OpenSummary(c.Summary)
	if err != nil {
		return dst, 0, errors.Join(mailstore.ErrDamaged, err)
	}
	s.body, err = a.OpenBodyToIndex(ctx, c)
	if err != nil {
		return dst, 0, err
	}
	defer func() { err = errors.Join(err, s.body.Close()) }()
	return Append(ctx, dst, s, limit)
}

// stored is a message in the store.
type stored struct {
	content *lookup.Content
	sum     message.Summary
	body    *lookup.Body
}

func (s *stored) Prefix() []byte { return s.content.Prefix }

func (s *stored) Header() ([]byte, error) { return s.read(s.sum.HeaderLen) }

// read returns the first n bytes after the prefix.
func (s *stored) read(n int) ([]byte, error) {
	return readRange(s.body, len(s.content.Prefix), n)
}

func (s *stored) Tree() (*message.Index, error) {
	x := new(message.Index)
	if err := s.sum.IndexInto(x); err != nil {
		return nil, errors.Join(mailstore.ErrDamaged, err)
	}
	if len(x.Parts) > 0 {
		return x, nil
	}
	// The tree is too large for a summary.
	raw, err := s.read(s.sum.Size)
	if err != nil {
		return nil, err
	}
	return message.Parse(raw), nil
}

func (s *stored) Octets() (io.ReaderAt, error) { return s.body, nil }
