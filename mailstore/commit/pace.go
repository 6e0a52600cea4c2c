package commit

import "context"

// Pacer schedules the log entries of a change to many messages.
type Pacer interface {
	// Piece waits until the next entry may be proposed, and returns how many
	// messages it may change: from 1 to want. The caller calls done when the
	// proposal has ended, from any goroutine. It may ask for further pieces before
	// that, so Piece decides how many entries of a change are in flight.
	Piece(ctx context.Context, want int) (n int, done func(), err error)
}

type pacerKey struct{}

// WithPacer returns a context in which p schedules changes to many messages.
func WithPacer(ctx context.Context, p Pacer) context.Context {
	return context.WithValue(ctx, pacerKey{}, p)
}

// hasPacer reports whether ctx has a pacer.
func hasPacer(ctx context.Context) bool { return ctx.Value(pacerKey{}) != nil }

// nextPiece calls the pacer of ctx, if there is one.
func nextPiece(ctx context.Context, want int) (n int, done func(), err error) {
	if p, ok := ctx.Value(pacerKey{}).(Pacer); ok {
		return p.Piece(ctx, want)
	}
	return want, func() {}, nil
}
