package imap

import (
	"context"
	"errors"
	"os"
	"slices"
	"time"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Bounds of a pipeline, beside those of its batch.
const (
	maxPipelineCommands = 256
	maxPipelineText     = 256 << 10 // bytes of commands, without their messages
	maxPipelineOctets   = 4 << 20   // of messages received, and of responses sent
	maxPipelineUIDs     = 100       // of a command that joins others
)

// undoTimeout bounds the wait for taking back a change whose response could not be sent.
const undoTimeout = 3 * time.Second

// pipeline holds the commands whose changes wait to be committed together (RFC 9051 section
// 5.5). It ends when the session would wait for input, or a command depends on its outcome.
// See "Pipelining" in docs/design/imap.md.
type pipeline struct {
	batch *commit.Batch
	calls []*call
	// reported holds the messages whose flags a command will report. Later commands must
	// not touch them before.
	reported mailstore.UIDSet
	// renumbers is set if a command may be followed by EXPUNGE responses.
	renumbers bool
	// changes is set if a command is not a FETCH.
	changes  bool
	copies   bool // a command is a COPY
	literals uint64
	text     int64
	reserved int64 // of Server.memory
	sent     int64 // Writer.Sent at the start
	// owed estimates the bytes of FETCH responses that wait for the commit of their \Seen.
	owed int64
}

// openPipeline returns the session's pipeline, which it starts if there is none. The caller
// queues a change in its batch and then sets call.finish.
func (s *clientSession) openPipeline() *pipeline {
	if s.pipeline == nil {
		s.pipeline = &pipeline{batch: s.srv.config().Commit.NewBatch(s.account), sent: s.w.Sent}
	}
	return s.pipeline
}

// willReport records that the newest command reports the flags of messages.
func (p *pipeline) willReport(uids mailstore.UIDSet) {
	p.reported = mailstore.MergeRanges(slices.Concat(p.reported, uids))
}

// admits reports whether a command may start before the pipeline has ended. FETCH may send its
// data at once, so it follows only its like. If it sends them after the commit, no change may join that.
func (p *pipeline) admits(cmd *command) bool {
	if p.owed > 0 && !cmd.fetches {
		return false
	}
	return cmd.pipelined && !(cmd.fetches && p.changes)
}

// affectsSet reports whether the meaning of a message set, or the responses about it, may
// depend on the pipeline's commands. uids is what the set means before them.
func (p *pipeline) affectsSet(c *call, set imapwire.NumSet, uids mailstore.UIDSet) bool {
	last := uint32(c.s.box.list.last())
	isOpen := func(r imapwire.NumRange) bool {
		if r.First == imapwire.Star || r.Last == imapwire.Star {
			return true
		}
		return c.isUIDCommand() && max(r.First, r.Last) > last
	}
	if set.Saved || slices.ContainsFunc(set.Ranges, isOpen) {
		return true
	}
	if !c.isUIDCommand() && p.renumbers {
		return true
	}
	isLarge := uids.Count() > maxPipelineUIDs || c.s.exceedsMessageLimit(uids)
	return isLarge || len(uids.Intersect(p.reported)) > 0
}

// projectQuota returns the most that the account may use after the pipeline, which may be nil.
func (p *pipeline) projectQuota(q lookup.Quota) lookup.Quota {
	switch {
	case p == nil:
	case p.copies:
		q.UsedBytes = q.LimitBytes
		q.UsedMessages = q.LimitMessages
	default:
		q.UsedBytes += uint64(p.reserved)
		q.UsedMessages += p.literals
	}
	return q
}

// deferCommand leaves the rest of a command to the end of the pipeline.
func (s *clientSession) deferCommand(c *call) error {
	p := s.pipeline
	p.calls = append(p.calls, c)
	p.renumbers = p.renumbers || c.allowsExpunge()
	p.changes = p.changes || !c.cmd.fetches
	p.literals += uint64(len(s.frame.Literals))
	p.text += int64(len(s.frame.Text))
	for i := range s.frame.Literals {
		p.text += s.frame.Literals[i].Size
	}
	p.text -= s.reserved
	p.reserved += s.reserved
	s.reserved = 0
	s.frame.Reset()
	// NOTIFY and search updates must learn of each change before the next.
	watches := s.notify != nil || (s.box != nil && len(s.box.contexts) > 0)
	hasTooMany := p.batch.IsFull() || len(p.calls) >= maxPipelineCommands
	isTooLarge := p.text > maxPipelineText || p.reserved > maxPipelineOctets || s.w.Sent-p.sent+p.owed > maxPipelineOctets
	if watches || hasTooMany || isTooLarge {
		return s.finishPipeline()
	}
	return nil
}

// finishPipeline commits the changes of the deferred commands and answers them in order. Its
// errors end the session.
func (s *clientSession) finishPipeline() error {
	p := s.pipeline
	if p == nil {
		return nil
	}
	s.pipeline = nil
	defer s.releaseBytes(p.reserved)
	// Earlier responses must not wait for the commit.
	if err := s.w.Flush(); err != nil {
		return &connError{err}
	}
	for i, c := range p.calls {
		if b := s.box; b != nil && len(p.calls) > 1 {
			b.limited = i < len(p.calls)-1
			s.stale = true
		}
		err := c.finish()
		if errors.Is(err, errBoxGone) && s.box.limited {
			err = mailstore.ErrNoMailbox // the changes of later commands still need their responses
		}
		if err := s.completeCommand(c, err); err != nil {
			s.abandonCalls(c.ctx, p.calls[i+1:])
			return err
		}
	}
	if s.box != nil {
		s.box.sentFlags = nil
	}
	return nil
}

// abandonCalls takes back the \Seen of FETCH commands that will get no responses.
func (s *clientSession) abandonCalls(ctx context.Context, calls []*call) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	var unsent []mailstore.Range
	var since mailstore.ModSeq
	for _, c := range calls {
		if c.storeSeen != nil {
			stored := c.storeSeen(ctx)
			unsent = append(unsent, mailstore.UIDSetOf(stored.Changed)...)
			since = max(since, stored.ModSeq)
		}
	}
	s.revertSeen(ctx, mailstore.MergeRanges(unsent), since)
}

// recordOwnChange notes that the current command has changed the selected mailbox, at a
// modification sequence.
func (s *clientSession) recordOwnChange(seq mailstore.ModSeq) {
	s.stale = true
	s.box.ownUpTo = max(s.box.ownUpTo, seq)
}

// readInput reads from the client. It finishes the pipeline before it waits.
func (s *clientSession) readInput(p []byte) (int, error) {
	if s.pipeline != nil {
		if n := s.readArrived(p); n > 0 {
			return n, nil
		}
		if err := s.finishPipeline(); err != nil {
			return 0, err
		}
	}
	if err := s.beforeRead(); err != nil {
		return 0, err
	}
	return s.conn.Read(p)
}

// readArrived reads the input that has already arrived, if any.
func (s *clientSession) readArrived(p []byte) int {
	s.socket.noWait = true
	n, err := s.conn.Read(p)
	s.socket.noWait = false
	if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		s.srv.log.Debug("imap: read ahead", "err", err) // the next read fails too
	}
	return n
}

// recordArrival sets the instant by which all input that was read so far had arrived. A read index
// that begins later is valid for all of it. SELECT and LIST need a read index that began after the
// command arrived (H7).
func (s *clientSession) recordArrival() {
	if n := s.rd.Received(); n != s.received {
		s.received, s.arrived = n, s.srv.config().Lookup.Now()
	}
}

// readAhead reads the commands that have arrived, if the current one needs a read index, so
// that they can share it.
func (s *clientSession) readAhead() {
	if !s.srv.config().Lookup.IsSynced(s.account.Group(), s.arrived) {
		s.rd.ReadAhead(s.readArrived)
		s.recordArrival()
	}
}
