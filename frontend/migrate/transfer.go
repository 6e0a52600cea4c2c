package migrate

import (
	"context"
	"errors"
)

// Limits of one Sink.Append.
const (
	batchMessages = 200
	batchBytes    = 4 << 20
)

// errBatch restarts a transfer after the sink rejected a message. Each restart either
// splits a batch or leaves out a message, so their number is bounded.
var errBatch = errors.New("batch rejected")

type batch struct {
	items []*item
	msgs  []*Message
	bytes int
	read  int // messages read, including those that need not be stored
}

// transferMissing compares the mailbox and stores the missing messages. It can be repeated
// after any error.
func (b *box) transferMissing(ctx context.Context) error {
	// A virtual mailbox is created only when it has something to store.
	if !b.o.Check && (b.m.View == Ordinary || b.opened) {
		if err := b.open(ctx); err != nil {
			return err
		}
	}
	if err := b.pairWithLocal(ctx); err != nil {
		return err
	}
	var keep, rest []int
	next := b.place.UIDNext
	for i := range b.items {
		it := &b.items[i]
		switch {
		case it.isPending() && b.place.Kept && b.sharesUIDs() && it.UID >= next:
			keep = append(keep, i)
			next = it.UID + 1
		case it.isPending() || (b.o.Check && it.copy != nil):
			rest = append(rest, i)
		}
	}
	if err := b.copyBatches(ctx, keep, true, len(b.items)-len(rest)-len(keep)); err != nil {
		return err
	}
	return b.copyBatches(ctx, rest, false, len(b.items)-len(rest))
}

func (b *box) open(ctx context.Context) (err error) {
	b.opened = true
	b.place, err = b.dst.Open(ctx, b.m, b.modSeq)
	return err
}

// copyBatches reads the next batch from the source while it stores the current one.
func (b *box) copyBatches(ctx context.Context, want []int, keepUIDs bool, done int) error {
	if len(want) == 0 {
		return nil
	}
	batches := make(chan batch)
	stop := make(chan struct{})
	read := make(chan error, 1)
	go func() {
		defer close(batches)
		read <- b.readBatches(ctx, want, func(x batch) error {
			select {
			case batches <- x:
				return nil
			case <-stop:
				return context.Canceled
			}
		})
	}()
	for x := range batches {
		if err := b.storeBatch(ctx, x, keepUIDs); err != nil {
			close(stop)
			<-read // its result is replaced by err
			return err
		}
		done += x.read
		b.reportProgress(b.m.Name, done)
	}
	return <-read
}

// readBatches reads the wanted items and passes them to send, after which it does not touch them
// again. If reading fails, it still sends the messages before the error.
func (b *box) readBatches(ctx context.Context, want []int, send func(batch) error) error {
	var x batch
	err := b.src.Read(ctx, want, func(i int, c Content) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		it := &b.items[i]
		b.identifyItem(it, c)
		if it.isPending() && !b.o.Check {
			x.items = append(x.items, it)
			x.bytes += len(c.Raw)
			x.msgs = append(x.msgs, &Message{
				UID:      it.UID,
				Origin:   it.origin,
				Flags:    it.Flags,
				Keywords: it.Keywords,
				Date:     c.Date,
				Raw:      c.Raw,
			})
		}
		x.read++
		if x.read < batchMessages && x.bytes < batchBytes && !it.alone {
			return nil
		}
		full := x
		x = batch{}
		return send(full)
	})
	return errors.Join(err, send(x)) // keep the messages read before an error
}

func (b *box) storeBatch(ctx context.Context, x batch, keepUIDs bool) error {
	if len(x.msgs) == 0 {
		return nil
	}
	if !keepUIDs {
		if err := b.assignUIDs(ctx, x.msgs); err != nil {
			return err
		}
	}
	dropped, err := b.dst.Append(ctx, b.m.Name, b.place.Kept, x.msgs)
	rejected := errors.Is(err, ErrRejected)
	for _, it := range x.items {
		it.sent = true
		it.stored = err == nil
		it.newUID = !keepUIDs
		it.alone = it.alone || rejected
	}
	if rejected {
		if len(x.items) == 1 {
			x.items[0].err = err
		}
		return errBatch
	}
	if err != nil {
		return err
	}
	b.place.Last = x.msgs[len(x.msgs)-1].UID
	b.droppedKeywords += dropped
	b.report.Stored += len(x.msgs)
	b.report.Bytes += int64(x.bytes)
	return nil
}

// assignUIDs sets Message.UID for messages that cannot keep the source's UIDs.
func (b *box) assignUIDs(ctx context.Context, msgs []*Message) error {
	if !b.opened {
		if err := b.open(ctx); err != nil {
			return err
		}
	}
	floor := b.place.UIDNext
	next := b.place.Last + 1
	if b.sharesUIDs() {
		floor = max(floor, b.m.UIDNext+uidGap)
	}
	if b.place.Kept {
		next = max(next, floor)
	} else if floor > b.place.UIDNext { // the UIDVALIDITY was adopted from an earlier source
		if _, err := b.dst.Update(ctx, b.m.Name, b.place.UIDValidity, Update{UIDNext: floor}); err != nil {
			return err
		}
		b.place.UIDNext = floor
	}
	for i, m := range msgs {
		m.UID = next + uint32(i)
	}
	return nil
}
