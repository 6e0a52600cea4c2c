package imap

import (
	"context"
	"errors"
	"sync"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/cluster/host/ram"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// keyPass extracts a key from each message for SORT and THREAD. It reads rows or
// summaries, and a header only for fields too large for the summary.
type keyPass struct {
	c *call
	// summaries is set if rows do not suffice.
	summaries bool
	// make appends the key of a message. It runs on several goroutines.
	make func(dst []byte, row *mailstore.Message, o *messageReader) ([]byte, error)
	// take receives the keys in UID order and may retain them.
	take func(u mailstore.UID, key []byte)

	reserved int64     // of Server.sorting
	progress *progress // optional
}

// maxSorting bounds the bytes that all SORTs and THREADs of a server may hold.
const maxSorting = 512 << 20

// reserveMemory reserves n bytes of the sorting budget.
func (p *keyPass) reserveMemory(n int) error {
	s := p.c.s
	// One account leaves a quarter to the others.
	if s.usage.sorting.Add(int64(n)) > ram.Scale[int64](maxSorting)/4*3 || !s.srv.sorting.TryAcquire(int64(n)) {
		s.usage.sorting.Add(-int64(n))
		return no(goimap.ResponseCodeLimit, "Too many messages to sort at this time")
	}
	p.reserved += int64(n)
	return nil
}

// releaseMemory returns the reserved bytes.
func (p *keyPass) releaseMemory() {
	p.c.s.srv.sorting.Release(p.reserved)
	p.c.s.usage.sorting.Add(-p.reserved)
}

// readKeys reads the messages with these UIDs. Those that were expunged meanwhile are
// skipped.
func (p *keyPass) readKeys(ctx context.Context, uids []mailstore.UID) error {
	if len(uids) == 0 {
		return nil
	}
	rs := mailstore.UIDSetOf(uids)
	return p.scanBatches(ctx, rs)
}

func (p *keyPass) scanBatches(ctx context.Context, uids mailstore.UIDSet) error {
	s := p.c.s
	size := uint32(rowBatch)
	reserved := int64(rowBatch) << 8
	if p.summaries {
		size, reserved = summaryBatch, summaryBatch<<10
	}
	next := func() (*keyBatch, int64, bool, error) {
		b := keyBatches.Get().(*keyBatch)
		b.p, b.ctx = p, ctx
		b.uids, uids = s.box.list.cutRanges(uids, size)
		return b, reserved, len(uids) == 0, ctx.Err()
	}
	put := func(b *keyBatch) error {
		if b.err != nil {
			return b.err
		}
		if err := p.reserveMemory(len(b.keys)); err != nil {
			return err
		}
		// Copy to the exact size, because the keys live until the command ends.
		keys := append([]byte(nil), b.keys...)
		meter := s.budget.Meter(ctx)
		for i := range b.marks {
			m := &b.marks[i]
			p.take(m.uid, keys[m.off:m.end:m.end])
		}
		meter.Pay()
		n := len(b.rows)
		b.p = nil
		b.ctx = nil
		b.o = messageReader{}
		b.meter = fairshare.Meter{}
		clear(b.rows)
		keyBatches.Put(b)
		return p.progress.step(n)
	}
	return inOrder(&s.srv.ahead, next, (*keyBatch).buildKeys, put)
}

// keyBatch covers a few messages of a keyPass.
type keyBatch struct {
	p    *keyPass // read-only
	ctx  context.Context
	uids mailstore.UIDSet
	err  error

	keys  []byte
	marks []keyMark

	rows     []mailstore.Message
	ids      []mailstore.ContentID
	gathered lookup.Gathered
	content  lookup.Content
	o        messageReader
	meter    fairshare.Meter
}

type keyMark struct {
	uid      mailstore.UID
	off, end uint32
}

var keyBatches = sync.Pool{New: func() any { return new(keyBatch) }}

func (b *keyBatch) buildKeys() {
	b.meter = b.p.c.s.budget.Meter(b.ctx)
	b.err = b.readMessages()
	b.meter.Pay()
}

func (b *keyBatch) readMessages() error {
	s := b.p.c.s
	b.keys, b.marks = b.keys[:0], b.marks[:0]
	v := s.box.owner.Read()
	defer v.Close()
	if _, err := collectRows(v, s.box.id, &b.rows, b.uids, rowBatch); err != nil {
		return err
	}
	if b.p.summaries {
		b.ids = b.ids[:0]
		for i := range b.rows {
			b.ids = append(b.ids, b.rows[i].Content)
		}
		if err := v.Gather(&b.gathered, b.ids); err != nil {
			return err
		}
	}
	v.Close()
	for i := range b.rows {
		if err := b.ctx.Err(); err != nil {
			return err
		}
		b.meter.Step()
		at := len(b.keys)
		err := b.readMessage(i)
		if errors.Is(err, mailstore.ErrExpunged) {
			b.keys = b.keys[:at]
			continue
		}
		if err != nil {
			return err
		}
		b.marks = append(b.marks, keyMark{b.rows[i].UID, uint32(at), uint32(len(b.keys))})
	}
	return nil
}

func (b *keyBatch) readMessage(i int) (err error) {
	if !b.p.summaries {
		b.keys, err = b.p.make(b.keys, &b.rows[i], nil)
		return err
	}
	ok, err := b.gathered.Open(i, &b.content)
	if err != nil {
		return err
	}
	if !ok {
		return mailstore.ErrExpunged
	}
	b.o, err = b.p.c.s.newMessageReader(b.ctx, &b.meter, b.p.c.s.box.owner, &b.content)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.o.close()) }()
	b.keys, err = b.p.make(b.keys, &b.rows[i], &b.o)
	return err
}

// headerValue returns the first field of the header with a name, unfolded; nil if
// there is none.
func (o *messageReader) headerValue(name string) ([]byte, error) {
	if v, ok := o.sum.Value(name); ok {
		return v, nil
	}
	h, err := o.sharedHeader()
	if isLost(err) {
		return nil, nil // sorted as if it had none
	}
	if err != nil {
		return nil, err
	}
	return message.Lookup(h, name), nil
}

// sentDate returns the sent date (RFC 5256 section 2.2) in seconds, as a sortable
// unsigned number.
func sentDate(row *mailstore.Message, o *messageReader) (uint64, error) {
	v, err := o.headerValue("Date")
	if err != nil {
		return 0, err
	}
	t, ok := message.ParseDate(v)
	if !ok {
		t = row.InternalDate
	}
	return orderedTime(t.Unix()), nil
}

// orderedTime flips the sign bit, so that times before 1970 sort first as unsigned numbers.
func orderedTime(seconds int64) uint64 { return uint64(seconds) ^ 1<<63 }
