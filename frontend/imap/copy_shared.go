package imap

import (
	"errors"
	"fmt"
	"time"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
)

// Limits of one step of a COPY to another account.
const (
	acrossMessages = 100
	acrossOctets   = 16 << 20
)

// countStepRows returns how many of the first rows fit into one step, and their size in
// bytes. The first row always fits.
func countStepRows(rows []mailstore.Message) (n int, size int64) {
	for _, row := range rows {
		if n > 0 && size+int64(row.Size) > acrossOctets {
			break
		}
		size += int64(row.Size)
		n++
	}
	return n, size
}

// copyAcross implements COPY and MOVE to another account. It appends the messages in
// steps, under that account's keys. MOVE removes them from the source after each step.
// A failed COPY undoes its earlier steps (RFC 9051 section 6.4.7). A failed MOVE may
// be partial, but each message is always in at least one mailbox (RFC 6851 section
// 3.3).
func (c *call) copyAcross(uids mailstore.UIDSet, to *found, move bool) error {
	s := c.s
	var rows []mailstore.Message // of one step: there may be millions
	done := commit.Copied{}
	most := acrossMessages
	abort := func(err error) error {
		s.stale = true
		if move {
			c.reportMoved(&done, to)
			return err
		}
		return s.srv.config().Commit.UndoCopy(c.ctx, to.owner, to.box.ID, done.Dest, err)
	}
	for len(uids) > 0 {
		rest, err := s.box.readRows(&rows, uids, most)
		if err != nil {
			return abort(err)
		}
		n, size := countStepRows(rows)
		if n < len(rows) {
			rest = uids.After(rows[n-1].UID)
		}
		err = c.copyStep(rows[:n], size, to, move, &done)
		if errors.Is(err, cluster.ErrTooLarge) && n > 1 {
			most = n / 2 // messages with many parts have large summaries
			continue
		}
		if err != nil {
			return abort(err)
		}
		uids = rest
	}
	if len(done.Source) == 0 {
		return nil
	}
	if !move {
		c.code = copyUID(&done, to)
		return nil
	}
	c.reportMoved(&done, to)
	return c.reportExpunged()
}

// reportMoved sends the UID mapping of moved messages before they are expunged (RFC 6851
// section 4.3).
func (c *call) reportMoved(done *commit.Copied, to *found) {
	if code := copyUID(done, to); len(done.Source) > 0 && code != "" {
		c.s.w.Status("*", goimap.StatusResponseTypeOK, code, "Moved")
	}
}

// copyStep copies a few messages and adds them to done.
func (c *call) copyStep(rows []mailstore.Message, size int64, to *found, move bool, done *commit.Copied) error {
	s := c.s
	s.budget.Work(c.ctx, time.Duration(len(rows))*cpuPerCommand+time.Duration(size)*cpuPerLiteralByte)
	s.budget.AwaitLog(c.ctx)
	if err := s.chargeMemory(size); err != nil {
		return err
	}
	defer s.unchargeMemory(size)
	var msgs []commit.AppendMessage
	var source []mailstore.UID
	for i := range rows {
		m := &rows[i]
		raw, err := c.readWholeMessage(m, rows[i+1:])
		if errors.Is(err, mailstore.ErrExpunged) {
			continue // just expunged; copy the others
		}
		if err != nil {
			return err
		}
		var msg commit.AppendMessage
		literal := &imapwire.Literal{Data: raw, Binary: true}
		if err := c.prepareMessage(&msg, &imapwire.AppendMessage{Date: m.InternalDate, Literal: literal}); err != nil {
			return err
		}
		msg.Flags, msg.Keywords = m.Flags, m.Keywords
		msgs = append(msgs, msg)
		source = append(source, m.UID)
	}
	if len(msgs) == 0 {
		return nil
	}

	res, err := s.srv.config().Commit.Append(c.ctx, to.owner, to.box.ID, msgs, 0)
	if errors.Is(err, mailstore.ErrNoMailbox) {
		return errTryCreate
	}
	if err != nil {
		return err
	}
	done.UIDValidity = res.UIDValidity
	done.Source = append(done.Source, source...)
	done.Dest = append(done.Dest, res.UIDs...)
	if !move {
		return nil
	}

	rs := mailstore.UIDSetOf(source)
	err = s.srv.config().Commit.Remove(c.ctx, s.box.owner, s.box.id, rs)
	if err != nil && !errors.Is(err, cluster.ErrUnavailable) && !errors.Is(err, cluster.ErrStopped) {
		// The originals certainly remain, so undo the copy.
		n := len(done.Dest) - len(res.UIDs)
		done.Source = done.Source[:n]
		done.Dest = done.Dest[:n]
		return s.srv.config().Commit.UndoCopy(c.ctx, to.owner, to.box.ID, res.UIDs, err)
	}
	return err
}

// readWholeMessage returns the bytes of a message, as FETCH BODY[] has them. The caller reads the
// later ones next.
func (c *call) readWholeMessage(m *mailstore.Message, later []mailstore.Message) (raw []byte, err error) {
	owner := c.s.box.owner
	content, err := owner.ReadContent(m.Content)
	if err != nil {
		return nil, err
	}
	body, err := owner.OpenInOrder(c.ctx, content, later)
	if err != nil {
		return nil, err
	}
	raw, err = body.AppendRange(make([]byte, 0, m.Size), 0, int64(m.Size))
	err = errors.Join(err, body.Close())
	if err != nil {
		return nil, err
	}
	if len(raw) != int(m.Size) {
		return nil, fmt.Errorf("%w: a message is shorter than its summary says", mailstore.ErrDamaged)
	}
	return raw, nil
}
