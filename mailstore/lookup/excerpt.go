package lookup

import (
	"context"

	"altmail.se/altmail/crypto/seal"
)

// OpenHeader is OpenBody for a caller that needs only the header or the notes. For those of an
// offloaded message it does not ask the bucket, because a list of messages needs no bucket (O12).
// The rest can be read too, but a successful call does not show that the rest is available.
func (a *Account) OpenHeader(ctx context.Context, c *Content) (*Body, error) {
	b, err := a.openExcerpt(ctx, c)
	if b != nil || err != nil {
		return b, err
	}
	return a.OpenBody(ctx, c)
}

// OpenHeaderHere is like OpenHeader but returns cluster.ErrNotHere if this node lacks the header.
func (a *Account) OpenHeaderHere(ctx context.Context, c *Content) (*Body, error) {
	b, err := a.openExcerpt(ctx, c)
	if b != nil || err != nil {
		return b, err
	}
	return a.OpenBodyHere(ctx, c)
}

// openExcerpt returns a reader of a message's excerpt. It returns nil if this node has the whole
// body, or no excerpt that opens.
func (a *Account) openExcerpt(ctx context.Context, c *Content) (*Body, error) {
	bodies, ok := a.reader.cfg.Bodies.(offloader)
	if !ok || bodies.Has(a.group, c.body.ID) {
		return nil, nil
	}
	excerpt, err := a.mail.Excerpt(c.body.ID)
	if err != nil || excerpt == nil {
		return nil, err
	}
	b, err := a.newBody(ctx, c)
	if err != nil {
		return nil, err
	}
	b.r, err = seal.NewExcerptReader(&b.key, excerpt, int64(c.body.Size))
	if err != nil {
		// The excerpt is only a copy, so this does not show that the message is damaged. A failed read
		// means only "unavailable" (O8).
		return nil, b.Close()
	}
	return b, nil
}

// IsExcerpt reports whether only the excerpt of an offloaded body has been opened so far.
func (b *Body) IsExcerpt() bool { return b.handle == nil }

// openWhole replaces the excerpt with the whole body. After an error, b still reads the excerpt.
func (b *Body) openWhole() error {
	whole := *b
	whole.r = nil
	defer clear(whole.key[:])
	if _, err := b.a.openBody(&whole); err != nil {
		return err
	}
	b.r.Close()
	*b = whole
	return nil
}
