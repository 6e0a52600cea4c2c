package imap

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"time"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/session/membudget"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// appendLiteral runs before each literal of an APPEND, so that it can refuse a message
// before the client sends it.
func appendLiteral(s *clientSession, f *imapwire.Frame, l *imapwire.Literal) error {
	name, n, err := imapwire.NewScanner(f, s.utf8).AppendSoFar()
	if err != nil || n == 0 {
		return err
	}
	return s.mayAppend(f, l, name, uint64(n), 0)
}

// mayAppend checks whether a literal may be added to a mailbox, as one of count
// messages or replacing a message of freed bytes.
func (s *clientSession) mayAppend(f *imapwire.Frame, l *imapwire.Literal, name string, count, freed uint64) error {
	limit := s.srv.config().Limits.MessageSize
	if l.Size > limit {
		return no(goimap.ResponseCodeTooBig, fmt.Sprintf("A message may have at most %d octets", limit))
	}
	if err := s.mayAppendMany(int(count)); err != nil {
		return err
	}
	to, q, err := s.findAppendTarget(name)
	if err != nil {
		return err
	}
	// The store checks this again. Checking here avoids a useless upload.
	total := uint64(l.Size)
	for i := range f.Literals {
		total += uint64(f.Literals[i].Size)
	}
	exceeds := func(q lookup.Quota) bool {
		tooLarge := q.LimitBytes != 0 && q.UsedBytes+total > q.LimitBytes+freed
		tooMany := q.LimitMessages != 0 && q.UsedMessages+count > q.LimitMessages
		return tooLarge || tooMany
	}
	// An empty literal needs no upload. It gets the same refusal later, however full the account is.
	if l.Size > 0 && exceeds(s.pipeline.projectQuota(q)) {
		// Space may have been freed through another node, or by an earlier command. Negative answers
		// need a read index (H8).
		c := call{s: s, ctx: s.ctx}
		if err := c.syncOwner(to.owner); err != nil {
			return err
		}
		q, err = to.owner.Quota()
		if err != nil {
			return err
		}
		if exceeds(q) {
			return mailstore.ErrOverQuota
		}
	}
	if int64(total) > 2*limit {
		return no(goimap.ResponseCodeLimit, "Too much for one command")
	}
	if err := s.allocateLiteral(l); err != nil {
		return err
	}
	s.target = target{name, to}
	return nil
}

// allocateLiteral gives a literal its first buffer, and the means to grow it.
func (s *clientSession) allocateLiteral(l *imapwire.Literal) (err error) {
	size := l.Size
	l.Data, err = s.growLiteral(nil, size)
	if err != nil {
		return err
	}
	if int64(len(l.Data)) < size {
		l.Grow = func(data []byte) ([]byte, error) {
			data, err := s.growLiteral(data, size)
			if err != nil {
				s.unchargeMemory(s.reserved) // the reader drops all literals of the command
			}
			return data, err
		}
	}
	return nil
}

// growLiteral returns the next buffer for a literal of the announced size. Memory is
// charged as the bytes arrive, so an announcement alone holds little.
func (s *clientSession) growLiteral(data []byte, size int64) ([]byte, error) {
	have := int64(len(data))
	n := membudget.BufferSize(have+1, size)
	if err := s.chargeMemory(n - have); err != nil {
		return nil, err
	}
	next := make([]byte, n)
	copy(next, data)
	return next, nil
}

// target is the mailbox for which a command's literals were accepted.
type target struct {
	name string
	found
}

// findAppendTarget returns the destination mailbox and its quota.
func (s *clientSession) findAppendTarget(name string) (found, lookup.Quota, error) {
	c := call{s: s, ctx: s.ctx}
	v := s.account.Read()
	defer v.Close()
	box, err := v.MailboxByName(name)
	if errors.Is(err, mailstore.ErrNoMailbox) {
		v.Close()
		f, err := c.findDestination(name)
		if err != nil {
			return f, lookup.Quota{}, err
		}
		q, err := f.owner.Quota()
		return f, q, err
	}
	f := found{owner: s.account, box: box, rights: mailstore.AllRights}
	if err != nil {
		return f, lookup.Quota{}, err
	}
	q, err := v.Quota()
	return f, q, err
}

// appendBox returns the named mailbox as it was when this command's literals were
// accepted. Apply looks it up again.
func (c *call) appendBox(name string) (found, error) {
	if t := c.s.target; t.owner != nil && t.name == name {
		return t.found, nil
	}
	return c.findDestination(name)
}

// cmdAppend implements RFC 9051 section 6.3.12 and RFC 3502.
func cmdAppend(c *call) error {
	a := c.args.Append()
	if err := c.args.End(); err != nil {
		return err
	}
	s := c.s
	if err := s.mayAppendMany(len(a.Messages)); err != nil {
		return err
	}
	if err := c.catenateMessages(a.Messages); err != nil {
		return err
	}
	msgs := make([]commit.AppendMessage, len(a.Messages))
	for i := range a.Messages {
		if err := c.prepareNew(&msgs[i], &a.Messages[i]); err != nil {
			return err
		}
	}
	to, err := c.appendBox(a.Mailbox)
	if err != nil {
		return err
	}

	batch := s.openPipeline().batch
	appended := batch.Append(to.owner, s.toDestination(&to), msgs)
	if s.isSelected(to.owner, to.box.ID) && !s.rev2 && !s.box.readOnly && !s.notify.mutesSelected() {
		batch.TouchRecent(to.box.ID) // this session is about to announce them
	}
	c.finish = func() error {
		done, err := appended(c.ctx)
		if errors.Is(err, mailstore.ErrNoMailbox) {
			return errTryCreate
		}
		if err != nil {
			return err
		}
		c.recordAppended(&done, &to, msgs)
		return nil
	}
	return nil
}

// recordAppended sets the response code of a committed APPEND, and notes the messages as the
// session's own.
func (c *call) recordAppended(done *commit.Appended, to *found, msgs []commit.AppendMessage) {
	s := c.s
	for i := range msgs {
		s.srv.stats.appended.Add(uint64(len(msgs[i].Raw)))
	}
	if to.rights.Has(mailstore.RightRead) { // RFC 4315 section 3: only for a readable mailbox
		c.code = withArgs(codeAppendUID, "%d %s", done.UIDValidity, imapwire.AppendSet(nil, numRanges(done.UIDs)))
	}
	if s.isSelected(to.owner, done.Mailbox) {
		s.recordOwnChange(done.ModSeq)
		s.notify.recordOwnMessages(done.UIDs)
	}
}

// prepareNew checks and indexes a message that the client sent.
func (c *call) prepareNew(m *commit.AppendMessage, a *imapwire.AppendMessage) error {
	if err := ingest.CheckHeader(a.Literal.Data); err != nil {
		return no(goimap.ResponseCodeTooBig, capitalize(err.Error()))
	}
	return c.prepareMessage(m, a)
}

// prepareMessage indexes one message.
func (c *call) prepareMessage(m *commit.AppendMessage, a *imapwire.AppendMessage) error {
	var err error
	m.Flags, m.Keywords, err = parseFlags(dropRecent(a.Flags))
	if err != nil {
		return err
	}
	m.InternalDate = a.Date
	if a.Date.IsZero() {
		m.InternalDate = time.Now()
	}
	raw := a.Literal.Data
	if len(raw) == 0 {
		// RFC 3502 section 6.3.11: a client cancels with an empty message.
		return no("", "Message is empty")
	}
	if !a.Literal.Binary && bytes.IndexByte(raw, 0) >= 0 {
		// RFC 9051 section 9: a literal has no NUL; literal8 may (H22).
		return &imapwire.SyntaxError{Text: "NUL needs a binary literal"}
	}
	if len(raw) > commit.SmallMessage {
		// The time for its preview depends on the content, so commandCPU cannot estimate it.
		meter := c.s.budget.Meter(c.ctx)
		defer meter.Pay()
	}
	m.Message, err = ingest.Message(raw)
	return err
}

// dropRecent removes \Recent, which clients copy along from other servers.
func dropRecent(flags []string) []string {
	out := flags[:0]
	for _, f := range flags {
		if !strings.EqualFold(f, `\Recent`) {
			out = append(out, f)
		}
	}
	return out
}
