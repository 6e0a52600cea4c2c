package lookup

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/seal"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/rowseal"
)

// Bodies reads sealed bodies. It is *offload.Manager, or *body.Store if none can be offloaded.
type Bodies interface {
	// Open returns a body of this node, or cluster.ErrNotHere.
	Open(g cluster.GroupID, id cluster.BodyID) (*body.Handle, error)
	// Fetch returns a body from another member, and has it stored here, or from the bucket.
	// Reads from the bucket end with ctx.
	Fetch(ctx context.Context, g cluster.GroupID, ref cluster.BodyRef) (*body.Handle, error)
	// Verify compares a body of this node with its id and has a damaged one
	// healed. It downloads an offloaded body again.
	Verify(ctx context.Context, g cluster.GroupID, id cluster.BodyID) error
}

// offloader is implemented by Bodies that can be offloaded; see offload.Manager.
type offloader interface {
	Has(g cluster.GroupID, id cluster.BodyID) bool
	FetchWhole(ctx context.Context, g cluster.GroupID, ref cluster.BodyRef) (*body.Handle, error)
	Prefetch(
		ctx context.Context, g cluster.GroupID, account mailstore.AccountID, id cluster.BodyID, whole bool,
	) (offloaded, more bool)
}

// Body reads the bytes of one message: the recipient's own header lines, then the
// shared ones. It stays readable until Close, whatever becomes of the message. It is
// for one goroutine.
type Body struct {
	ctx    context.Context // that of OpenBody; healing ends with it
	a      *Account
	bodies Bodies
	group  cluster.GroupID
	ref    cluster.BodyRef
	key    [32]byte
	prefix []byte
	handle *body.Handle // nil while r reads only the excerpt
	r      *seal.Reader
	healed bool // no further copy is to be fetched
	whole  bool // the caller will read all of it
}

// OpenBody returns a reader of a message's bytes, which are fetched from another node
// or the bucket when they are not here or damaged here. Its errors are mailstore.ErrExpunged,
// mailstore.ErrDamaged, mailstore.ErrBucket and cluster's. A copy that cannot be read or replaced
// is cluster.ErrNotHere, never ErrDamaged. No view has to be open.
func (a *Account) OpenBody(ctx context.Context, c *Content) (*Body, error) {
	b, err := a.newBody(ctx, c)
	if err != nil {
		return nil, err
	}
	return a.openBody(b)
}

// OpenWholeBody is OpenBody for a caller that will read all of the message. It needs fewer requests
// to the bucket.
func (a *Account) OpenWholeBody(ctx context.Context, c *Content) (*Body, error) {
	b, err := a.newBody(ctx, c)
	if err != nil {
		return nil, err
	}
	b.whole = true
	return a.openBody(b)
}

// fetchCopy returns the sealed bytes from another node or the bucket.
func (b *Body) fetchCopy() (*body.Handle, error) {
	if bodies, ok := b.bodies.(offloader); ok && b.whole {
		return bodies.FetchWhole(b.ctx, b.group, b.ref)
	}
	return b.bodies.Fetch(b.ctx, b.group, b.ref)
}

// openBody opens the sealed bytes of b, here or on another node.
func (a *Account) openBody(b *Body) (_ *Body, err error) {
	b.handle, err = b.bodies.Open(b.group, b.ref.ID)
	if errors.Is(err, cluster.ErrNotHere) {
		b.handle, err = b.fetchCopy()
		b.healed = err != nil || !b.handle.IsOffloaded()
	}
	if errors.Is(err, cluster.ErrNotHere) {
		// Retry only if the body is not recorded as lost.
		lost, lostErr := a.mail.BodyLost(b.ref.ID)
		if lost {
			return nil, mailstore.ErrLost
		}
		err = errors.Join(err, lostErr)
	}
	if err != nil {
		return nil, mapOpenError(err)
	}
	if err := b.unseal(); err != nil {
		if err = b.readFromPeer(err); err != nil {
			return nil, errors.Join(err, b.Close())
		}
	}
	return b, nil
}

// OpenBodyHere is like OpenBody but asks neither another node nor the bucket. A missing body is
// cluster.ErrNotHere.
func (a *Account) OpenBodyHere(ctx context.Context, c *Content) (*Body, error) {
	b, err := a.newBody(ctx, c)
	if err != nil {
		return nil, err
	}
	b.healed = true
	b.handle, err = b.bodies.Open(b.group, b.ref.ID)
	if err != nil {
		return nil, mapOpenError(err)
	}
	if err := b.unseal(); err != nil {
		return nil, errors.Join(b.readFromPeer(err), b.Close())
	}
	return b, nil
}

// OpenBodyToIndex is OpenBodyHere, except that it reads an offloaded body from the bucket.
func (a *Account) OpenBodyToIndex(ctx context.Context, c *Content) (*Body, error) {
	row, _, err := a.mail.Body(c.body.ID)
	if err != nil {
		return nil, err
	}
	if row.Suffix != 0 { // it is offloaded
		return a.OpenBody(ctx, c)
	}
	return a.OpenBodyHere(ctx, c)
}

// newBody returns the reader of a message whose sealed bytes are not open yet.
func (a *Account) newBody(ctx context.Context, c *Content) (*Body, error) {
	key, err := a.keys.UnwrapKey(c.id[:], c.wrapped[:c.wrapLen])
	if err != nil {
		return nil, rowseal.Damaged("a message key", err)
	}
	b := &Body{ctx: ctx, a: a, bodies: a.reader.cfg.Bodies, group: a.group, ref: c.body, key: key}
	if len(c.Prefix) > 0 {
		b.prefix = append([]byte(nil), c.Prefix...)
	}
	return b, nil
}

// OpenBody is Account.OpenBody.
func (v *View) OpenBody(ctx context.Context, c *Content) (*Body, error) { return v.a.OpenBody(ctx, c) }

// mapOpenError maps cluster.ErrGone to the error for a concurrently expunged message. It hides the
// io.EOF of a closed connection, which a reader would take for the end of the message.
func mapOpenError(err error) error {
	if errors.Is(err, cluster.ErrGone) {
		return fmt.Errorf("%w: %w", mailstore.ErrExpunged, err)
	}
	if errors.Is(err, io.EOF) {
		return fmt.Errorf("%w: %v", cluster.ErrNotHere, err)
	}
	return err
}

func (b *Body) unseal() (err error) {
	b.r, err = seal.NewReader(&b.key, b.handle, b.handle.Size())
	return err
}

// readFromPeer is called when the local copy fails to decrypt. It verifies that copy and
// switches to a peer's, at most once. From an excerpt it switches to the whole body. It returns
// nil if the read can be retried.
func (b *Body) readFromPeer(cause error) error {
	if b.IsExcerpt() {
		return b.openWhole()
	}
	if b.handle.IsOffloaded() {
		return b.readAgain(cause)
	}
	if b.healed {
		return b.classifyFailure(b.handle, cause)
	}
	b.healed = true
	// Verify sets a damaged copy aside, so that Fetch asks a peer. If the copy is intact, the error
	// has passed or another reader has healed it, and Fetch opens it again.
	verifyErr := b.bodies.Verify(b.ctx, b.group, b.ref.ID)
	h, err := b.fetchCopy()
	if err != nil {
		// The local errors are not wrapped, because they say nothing about the other copies.
		return fmt.Errorf("%w (local read: %v; verification: %v)", mapOpenError(err), cause, verifyErr)
	}
	return b.switchCopy(h)
}

// switchCopy makes b read from h, which it takes over. If h does not open, b keeps its copy.
func (b *Body) switchCopy(h *body.Handle) error {
	r, err := seal.NewReader(&b.key, h, h.Size())
	if err != nil {
		return errors.Join(b.classifyFailure(h, err), h.Close())
	}
	err = b.closeParts()
	b.handle = h
	b.r = r
	return err
}

// classifyFailure returns the error for a copy that failed when no further one is tried. Callers
// take mailstore.ErrDamaged as final: a search or an export omits the message. So that needs proof
// that no other copy would open, which is that this one matches its id.
func (b *Body) classifyFailure(h *body.Handle, cause error) error {
	if h.IsOffloaded() {
		return mapBucketError(cause)
	}
	isDiskError := errors.Is(cause, mailstore.ErrDamaged) // see body.Handle.ReadAt
	if isDiskError || !matchesID(h, b.ref.ID) {
		return fmt.Errorf("%w: this node's copy is unreadable: %v", cluster.ErrNotHere, cause)
	}
	return fmt.Errorf("%w: a body does not open: %w", mailstore.ErrDamaged, cause)
}

// matchesID reports whether all of h is readable and has the hash id.
func matchesID(h *body.Handle, id cluster.BodyID) bool {
	sum := sha256.New()
	_, err := io.Copy(sum, io.NewSectionReader(h, 0, h.Size()))
	return err == nil && cluster.BodyID(sum.Sum(nil)) == id
}

// readAgain is readFromPeer for an offloaded body, which is never damaged, only
// unavailable (O8). After wrong bytes, it downloads the body once more.
func (b *Body) readAgain(cause error) error {
	if b.healed || errors.Is(cause, mailstore.ErrBucket) {
		return mapBucketError(cause)
	}
	b.healed = true
	err := b.bodies.Verify(b.ctx, b.group, b.ref.ID)
	if err != nil {
		return mapBucketError(err)
	}
	h, err := b.fetchCopy()
	if err != nil {
		return mapOpenError(err)
	}
	return b.switchCopy(h)
}

func mapBucketError(err error) error {
	if err == nil || errors.Is(err, mailstore.ErrBucket) {
		return err
	}
	return fmt.Errorf("%w: %w", mailstore.ErrBucket, err)
}

// Size returns the length in bytes, the recipient's own lines included.
func (b *Body) Size() int64 { return int64(len(b.prefix)) + b.r.Size() }

// IsOffloaded reports whether the bytes come from the bucket.
func (b *Body) IsOffloaded() bool { return !b.IsExcerpt() && b.handle.IsOffloaded() }

// HeaderSize returns the offset at which the header block ends.
func (b *Body) HeaderSize() int64 { return int64(len(b.prefix)) + b.r.HeaderSize() }

// Notes returns commit.Message.Notes of the message.
func (b *Body) Notes() ([]byte, error) {
	notes, err := b.r.Notes()
	for err != nil {
		if err = b.readFromPeer(err); err != nil {
			return nil, err
		}
		notes, err = b.r.Notes()
	}
	return notes, nil
}

// ReadAt implements io.ReaderAt over the whole message.
func (b *Body) ReadAt(p []byte, off int64) (int, error) {
	if off < 0 {
		return 0, fmt.Errorf("invalid offset %d", off)
	}
	n := 0
	if off < int64(len(b.prefix)) {
		n = copy(p, b.prefix[off:])
		if n == len(p) {
			return n, nil
		}
	}
	rest := off + int64(n) - int64(len(b.prefix))
	for {
		k, err := b.r.ReadAt(p[n:], rest)
		if err == nil || errors.Is(err, io.EOF) {
			return n + k, err
		}
		if err = b.readFromPeer(err); err != nil {
			return n, err
		}
	}
}

// slicePrefix returns up to n bytes of the prefix from off, which must lie within it.
func (b *Body) slicePrefix(off, n int64) []byte {
	rest := b.prefix[off:]
	return rest[:min(n, int64(len(rest)))]
}

// WriteRange writes n bytes from off to w, fewer where the message ends, with no more
// than one chunk in memory at a time. Errors of w come back unwrapped.
func (b *Body) WriteRange(w io.Writer, off, n int64) error {
	if off < 0 || n < 0 {
		return fmt.Errorf("invalid range %d+%d", off, n)
	}
	if off < int64(len(b.prefix)) {
		part := b.slicePrefix(off, n)
		if _, err := w.Write(part); err != nil {
			return err
		}
		off += int64(len(part))
		n -= int64(len(part))
	}
	if n == 0 {
		return nil
	}
	off -= int64(len(b.prefix))
	out := &writer{w: w}
	for {
		done, err := b.r.WriteRange(out, off, n)
		if out.err != nil {
			return out.err
		}
		if err == nil {
			return nil
		}
		off += done
		n -= done
		if err = b.readFromPeer(err); err != nil {
			return err
		}
	}
}

// AppendRange appends n bytes from off to dst, fewer where the message ends.
func (b *Body) AppendRange(dst []byte, off, n int64) ([]byte, error) {
	if off < 0 || n < 0 {
		return dst, fmt.Errorf("invalid range %d+%d", off, n)
	}
	base := len(dst)
	if off < int64(len(b.prefix)) {
		part := b.slicePrefix(off, n)
		dst = append(dst, part...)
		off += int64(len(part))
		n -= int64(len(part))
	}
	if n == 0 {
		return dst, nil
	}
	off -= int64(len(b.prefix))
	for {
		out, err := b.r.AppendRange(dst, off, n)
		if err == nil {
			return out, nil
		}
		if err = b.readFromPeer(err); err != nil {
			return dst[:base], err
		}
	}
}

// writer records the wrapped writer's error, to distinguish it from a read error.
type writer struct {
	w   io.Writer
	err error
}

func (w *writer) Write(p []byte) (int, error) {
	n, err := w.w.Write(p)
	w.err = err
	return n, err
}

func (b *Body) closeParts() error {
	if b.r != nil {
		b.r.Close()
		b.r = nil
	}
	if b.handle == nil {
		return nil
	}
	err := b.handle.Close()
	b.handle = nil
	return err
}

// Close releases the body. Closing twice is allowed.
func (b *Body) Close() error {
	clear(b.key[:])
	return b.closeParts()
}
