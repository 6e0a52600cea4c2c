package importjob

import (
	"context"
	"net"

	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/frontend/migrate/remote"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// ownMemory is what a turn may use before it needs the shared memory, in bytes. So a small
	// import works whatever the others hold.
	ownMemory = 16 << 20
	// maxText bounds a response without its literals, and maxPath the name of a folder, in bytes.
	maxText = 64 << 10
	maxPath = 1 << 10
	// maxConnections bounds the connections of one turn.
	maxConnections = 100
	// An import may receive trafficFactor times the account's quota plus baseTraffic bytes, and
	// never more than maxTraffic. Virtual folders and interruptions make it read mail more than once.
	trafficFactor = 4
	baseTraffic   = 1 << 30
	maxTraffic    = 1 << 40
)

// budget bounds the memory, connections, traffic and CPU time of a turn. It ends the turn when one
// of the first three is used up.
type budget struct {
	runner *Runner
	ctx    context.Context // of the turn
	stop   context.CancelCauseFunc
	share  *fairshare.Client
	meter  fairshare.Meter

	// These are the most bytes that each use of memory has needed.
	literals, listing, inventory int64
	// shared is the part of their sum that comes from Runner.memory.
	shared int64

	connections int
	received    *uint64 // bytes, in all turns
	maxReceived uint64
}

func (r *Runner) newBudget(
	ctx context.Context, stop context.CancelCauseFunc, id mailstore.AccountID, received *uint64,
) *budget {
	share := r.cfg.Fair.Join(id)
	return &budget{runner: r, ctx: ctx, stop: stop, share: share, meter: share.Meter(ctx), received: received}
}

func (b *budget) releaseResources() {
	b.runner.memory.Release(b.shared)
	b.share.Leave()
}

// endTurn ends the turn, and returns the reason. An error alone would make package remote reconnect.
func (b *budget) endTurn(why Reason) error {
	b.stop(why)
	return why
}

func (b *budget) limitTraffic(q lookup.Quota) {
	b.maxReceived = maxTraffic
	if q.LimitBytes > 0 && q.LimitBytes < (maxTraffic-baseTraffic)/trafficFactor {
		b.maxReceived = baseTraffic + trafficFactor*q.LimitBytes
	}
}

func (b *budget) buildLimits() *remote.Limits {
	cfg := b.runner.cfg
	return &remote.Limits{
		Message:         min(cfg.MessageSize(), cfg.Memory/2, migrate.MaxMessage),
		Text:            maxText,
		Mailboxes:       maxFolders,
		Path:            maxPath,
		ReserveLiterals: func(bytes int64) error { return b.reserveMemory(&b.literals, bytes) },
		ReserveListing:  func(bytes int64) error { return b.reserveMemory(&b.listing, bytes) },
	}
}

// reserveMemory raises one use of memory to so many bytes, for the rest of the turn. A turn gets at
// most three quarters of the shared memory.
func (b *budget) reserveMemory(use *int64, bytes int64) error {
	*use = max(*use, bytes)
	need := b.literals + b.listing + b.inventory - ownMemory
	switch {
	case need <= b.shared:
		return nil
	case need > b.runner.cfg.Memory/4*3:
		return b.endTurn(ReasonTooLarge)
	case !b.runner.memory.TryAcquire(need - b.shared):
		return b.endTurn(ReasonBusy)
	}
	b.shared = need
	return nil
}

// dialServer opens a connection that ends with the turn.
func (b *budget) dialServer(ctx context.Context, network, server string) (net.Conn, error) {
	b.connections++
	if b.connections > maxConnections {
		return nil, b.endTurn(ReasonInterrupted)
	}
	defer b.meter.Skip()
	conn, err := b.runner.cfg.Dial(ctx, network, server)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(b.ctx, func() { conn.Close() })
	return meteredConn{conn, b}, nil
}

// meteredConn charges the account for the bytes that arrive, and for the time between two reads.
type meteredConn struct {
	net.Conn
	budget *budget
}

func (c meteredConn) Read(p []byte) (int, error) {
	b := c.budget
	if *b.received > b.maxReceived {
		return 0, b.endTurn(ReasonTooLarge)
	}
	b.meter.Pay()
	n, err := c.Conn.Read(p)
	b.meter.Skip()
	*b.received += uint64(n)
	return n, err
}
