package imap

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"altmail.se/altmail/cluster/host/ram"
	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/frontend/session/membudget"
)

// Estimated CPU time of the work that no meter measures.
const (
	cpuPerCommand        = 20 * time.Microsecond
	cpuPerCommandByte    = 50 * time.Nanosecond // parsing
	cpuPerLiteralByte    = 2 * time.Nanosecond  // sealing
	cpuPerSentByte       = time.Nanosecond
	cpuPerCompressedByte = 10 * time.Nanosecond
	cpuPerRow            = time.Microsecond
)

// commandCPU estimates the time that the arguments of a command take.
func commandCPU(f *imapwire.Frame) time.Duration {
	cpu := cpuPerCommand + time.Duration(len(f.Text))*cpuPerCommandByte
	for i := range f.Literals {
		cpu += time.Duration(f.Literals[i].Size) * cpuPerLiteralByte
	}
	return cpu
}

// chargeMemory charges n bytes of the current command to the memory budget of incoming
// messages. A pipeline grows only into spare memory, and never waits for any.
func (s *clientSession) chargeMemory(n int64) error {
	p := s.pipeline
	if p == nil || p.reserved+s.reserved+n > maxPipelineOctets || !s.srv.memory.TakeSpare(s.sender(), n) {
		if err := s.finishPipeline(); err != nil {
			return err
		}
		if !s.srv.memory.Take(s.ctx, s.sender(), s.reserved, n, s.srv.config().Limits.Quorum) {
			return errUploadsBusy
		}
	}
	s.reserved += n
	return nil
}

// unchargeMemory releases n bytes that chargeMemory charged to the current command.
func (s *clientSession) unchargeMemory(n int64) {
	s.releaseBytes(n)
	s.reserved -= n
}

func (s *clientSession) releaseBytes(n int64) {
	if n > 0 {
		s.srv.memory.Release(s.sender(), n)
	}
}

func (s *clientSession) sender() membudget.Sender {
	return membudget.Sender{Class: membudget.Any, Account: uint64(s.account.ID())}
}

// releaseMemory releases what the literals of the current command hold.
func (s *clientSession) releaseMemory() {
	s.target, s.upload = target{}, membudget.Pace{}
	if s.reserved > 0 {
		s.unchargeMemory(s.reserved)
		s.frame.Reset()
	}
}

// Piece implements commit.Pacer for the account that is logged in.
func (s *clientSession) Piece(ctx context.Context, want int) (int, func(), error) {
	return s.budget.Piece(ctx, want)
}

// payOutput pays for sending n bytes. Short responses are part of cpuPerCommand.
func (s *clientSession) payOutput(n int) {
	switch {
	case n < 4<<10:
	case s.isCompressed():
		s.budget.Work(s.ctx, time.Duration(n)*cpuPerCompressedByte)
	default:
		s.budget.Work(s.ctx, time.Duration(n)*cpuPerSentByte)
	}
}

// usage is what the sessions of one account hold together on this node.
type usage struct {
	sessions int                 // guarded by Server.mu
	sorting  atomic.Int64        // bytes of Server.sorting
	oversize *semaphore.Weighted // one message at a time
}

const (
	// maxPlainRead is the most that is read into memory without a reservation.
	// Only a huge header, or a part tree too large for a summary, needs more.
	maxPlainRead = 64 << 10
	// maxOversize bounds the total size of the messages with such a reservation.
	maxOversize = 128 << 20
)

// reserveMemory waits until the session may hold a message of the given size in memory.
func (s *clientSession) reserveMemory(ctx context.Context, size int64) (release func(), err error) {
	ctx, cancel := context.WithTimeout(ctx, s.srv.config().Limits.Progress)
	defer cancel()
	own := s.usage.oversize
	if err := own.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	// Parsed addresses and parts can be much larger than a small message.
	size = min(max(size, 4<<20), ram.Scale[int64](maxOversize)/2)
	if err := s.srv.oversize.Acquire(ctx, size); err != nil {
		own.Release(1)
		return nil, err
	}
	return func() {
		s.srv.oversize.Release(size)
		own.Release(1)
	}, nil
}

// meteredBody reads the open body of a message and pays between reads.
type meteredBody struct{ o *messageReader }

func (r meteredBody) ReadAt(p []byte, off int64) (int, error) {
	r.o.meter.Tick()
	return r.o.body.ReadAt(p, off)
}

// unmetered is a sink that keeps the wait for a slow client off a meter.
type unmetered struct {
	sink
	meter *fairshare.Meter
}

func (u unmetered) Write(p []byte) (int, error) {
	u.meter.Pay()
	defer u.meter.Skip()
	return u.sink.Write(p)
}

func (u unmetered) SetBuf(b []byte) {
	u.meter.Pay()
	defer u.meter.Skip()
	u.sink.SetBuf(b)
}
