package smtp

import (
	"sync"

	"altmail.se/altmail/frontend/session/membudget"
)

const (
	// slack is kept free in front of a message for the fields added to it.
	slack = 2 << 10
	// firstBufferSize is the initial buffer size for a message without SIZE.
	firstBufferSize = 30 << 10
	// pooled is the largest buffer kept for the next message.
	pooled = 256 << 10
)

// intake collects one message in memory, which is charged as the bytes arrive.
type intake struct {
	srv       *Server
	tx        *transaction
	limit     int64 // the size of the largest message
	sender    membudget.Sender
	announced int64  // by SIZE; 0 if unknown
	buf       []byte // slack, then the message
	reserved  int64  // charged to the budget
	written   int64  // bytes taken, even if they were dropped later
	err       error  // the reply, once the message is refused
}

var buffers = sync.Pool{New: func() any { return new([]byte) }}

func (s *session) newIntake(tx *transaction, announced int64) *intake {
	t := &intake{
		srv:       s.srv,
		tx:        tx,
		limit:     tx.cfg.MaxMessage,
		announced: announced,
		sender:    membudget.Sender{Class: membudget.Any},
	}
	switch s.srv.config().Role {
	case MX:
		t.sender = membudget.Sender{Class: membudget.Stranger, Network: s.link.origin.network}
	case Submission:
		t.sender = membudget.Sender{Class: membudget.Submitter, Account: uint64(s.user.Account)}
	}
	return t
}

// grow makes the buffer large enough for a message of need bytes.
func (t *intake) grow(need int64) error {
	if need > t.limit {
		return errTooBig
	}
	size := max(need, 2*t.reserved-slack, firstBufferSize)
	if need <= t.announced {
		size = membudget.BufferSize(need, t.announced)
	}
	size = min(size, t.limit) + slack
	if !t.srv.config().Memory.Take(t.srv.ctx, t.sender, t.reserved, size-t.reserved, 0) {
		return errNoMemory
	}
	t.reserved = size
	if int64(cap(t.buf)) >= size {
		return nil
	}
	var next []byte
	if size <= pooled {
		next = *buffers.Get().(*[]byte)
	}
	if int64(cap(next)) < size {
		next = make([]byte, 0, size)
	}
	next = next[:max(slack, len(t.buf))]
	copy(next, t.buf)
	t.recycle()
	t.buf = next
	return nil
}

func (t *intake) recycle() {
	if b := t.buf; cap(b) > 0 && cap(b) <= pooled {
		buffers.Put(&b)
	}
	t.buf = nil
}

// Write adds bytes. Its error is the reply to the message.
func (t *intake) Write(p []byte) (int, error) {
	need := int64(max(slack, len(t.buf)) + len(p))
	if t.err == nil && need > t.reserved {
		t.err = t.grow(need - slack)
	}
	if t.err != nil {
		t.keepFields()
		t.drop()
		return 0, t.err
	}
	t.buf = append(t.buf, p...)
	t.written += int64(len(p))
	return len(p), nil
}

// drop releases the memory. The message must not be used afterwards.
func (t *intake) drop() {
	t.srv.config().Memory.Release(t.sender, t.reserved)
	t.reserved = 0
	t.recycle()
}

// message returns the received bytes.
func (t *intake) message() []byte { return t.buf[slack:] }

// prepend returns head followed by the message from offset start. start must not
// exceed the message's start plus the bytes cut from its front.
func (t *intake) prepend(start int, head []byte) []byte {
	at := slack + start - len(head)
	if at < 0 {
		out := make([]byte, 0, len(head)+len(t.buf))
		out = append(out, head...)
		return append(out, t.buf[slack+start:]...)
	}
	copy(t.buf[at:], head)
	return t.buf[at:]
}
