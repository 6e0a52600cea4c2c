package pop3

import (
	"bytes"
	"context"
	"errors"
	"math"
	"sort"
	"time"
	"unsafe"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/frontend/pop3/uidl"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/frontend/session/membudget"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// maildrop is INBOX as it was at the login.
type maildrop struct {
	account  *lookup.Account
	inbox    mailstore.MailboxID
	uidls    *uidl.Table
	messages []message // by UID; the first has number 1
	reserved int64     // bytes of Server.memory
	// ahead serves only the commands that had arrived when it was filled, because deleted mail is no
	// longer served (H2).
	ahead map[mailstore.UID]*lookup.Content
	// reads follows the commands that read bodies.
	reads lookup.Sequence
}

type message struct {
	uid     mailstore.UID
	size    uint32
	deleted bool
	failed  bool // the last attempt to send it failed
}

func (d *maildrop) sender() membudget.Sender {
	return membudget.Sender{Class: membudget.Any, Account: uint64(d.account.ID())}
}

// openMaildrop lists INBOX with every change that was acknowledged before an instant, or
// fails: clients forget the UIDLs that a list lacks, and download those messages again.
func (s *clientSession) openMaildrop(a *lookup.Account, at lookup.Instant) (err error) {
	d := &maildrop{account: a, ahead: map[mailstore.UID]*lookup.Content{}}
	s.drop, s.budget = d, s.cfg.Conns.Fair.Join(a.ID())
	s.budget.Work(s.link.Context, 0) // a new connection does not escape the account's debt
	ctx, cancel := context.WithTimeout(s.link.Context, s.cfg.Logins.Timeout)
	defer cancel()
	// In this order, a table that reports no import comes with all imported mail.
	if err := s.cfg.Logins.Lookup.SyncTo(ctx, cluster.Directory, at); err != nil {
		return err
	}
	d.uidls, err = uidl.Read(a)
	if err != nil {
		return err
	}
	if err := a.Sync(ctx); err != nil {
		return err
	}

	inbox, err := a.Mailbox(lookup.Inbox)
	if err != nil {
		return err
	}
	need := int64(inbox.Exists)*int64(unsafe.Sizeof(message{})) + d.uidls.EstimateMemory()
	if !s.memory.Take(ctx, d.sender(), 0, need, s.cfg.Logins.Timeout) {
		return refusal{"[SYS/TEMP] Too many large mailboxes are open, try again", plain}
	}
	d.reserved = need

	d.inbox = inbox.ID
	d.messages = make([]message, 0, inbox.Exists)
	s.meter = s.budget.Meter(s.link.Context)
	err = d.scanMessages(1, math.MaxUint32, func(_ *lookup.View, m *mailstore.Message) error {
		d.messages = append(d.messages, message{uid: m.UID, size: m.Size})
		return nil
	})
	if err != nil {
		return err
	}
	err = d.uidls.Load(a)
	if errors.Is(err, mailstore.ErrImporting) {
		s.waiting.Store(a)
	}
	return err
}

func (s *clientSession) closeMaildrop() {
	if s.drop != nil {
		s.memory.Release(s.drop.sender(), s.drop.reserved)
		s.budget.Leave()
		s.drop = nil
		s.budget = nil
		s.meter = fairshare.Meter{}
	}
}

// ListWarnings returns the line of cluster status about an import that has kept a user out
// for more than an hour.
func (srv *Server) ListWarnings() []condition.Condition {
	a := srv.waiting.Load()
	if a == nil {
		return nil
	}
	table, err := uidl.Read(a)
	if err == nil {
		if time.Since(time.Unix(table.Importing, 0)) < time.Hour {
			return nil
		}
		err = table.Load(a)
	}
	switch {
	case err == nil, errors.Is(err, mailstore.ErrNoAccount):
		srv.waiting.CompareAndSwap(a, nil)
		return nil
	case errors.Is(err, mailstore.ErrImporting):
		const format = "it refuses POP3 logins of %[1]s during an unfinished import; " +
			"repeat that, or run altmail account import %[1]s --abandon"
		return []condition.Condition{importUnfinished.New(a.Address(), format, a.Address())}
	}
	return []condition.Condition{condition.Unreadable.New("pop3",
		"it cannot read whether an import still keeps a POP3 user out (%v); run there: altmail check", err)}
}

// findMessage returns the index of the message with a number.
func (d *maildrop) findMessage(arg string) (int, error) {
	n, err := parseNumber(arg)
	switch {
	case err != nil:
		return 0, err
	case n < 1 || n > len(d.messages):
		return 0, refusal{"No such message", plain}
	case d.messages[n-1].deleted:
		return 0, refusal{"Message is deleted", plain}
	default:
		return n - 1, nil
	}
}

func (s *clientSession) countMessages([]string) error {
	var count, size uint64
	for _, m := range s.drop.messages {
		if !m.deleted {
			count++
			size += uint64(m.size)
		}
	}
	s.writeLine("+OK %d %d", count, size)
	return nil
}

func (s *clientSession) listSizes(args []string) error {
	return s.listMessages(args, func(m message) any { return m.size })
}

func (s *clientSession) listUIDLs(args []string) error {
	return s.listMessages(args, func(m message) any { return s.drop.uidls.Find(m.uid) })
}

// listMessages writes the number and one value of a message, or of all that are not deleted.
func (s *clientSession) listMessages(args []string, value func(message) any) error {
	if len(args) == 1 {
		i, err := s.drop.findMessage(args[0])
		if err != nil {
			return err
		}
		s.writeLine("+OK %d %v", i+1, value(s.drop.messages[i]))
		return nil
	}
	s.writeLine("+OK")
	for i, m := range s.drop.messages {
		if !m.deleted {
			s.writeLine("%d %v", i+1, value(m))
		}
		if err := s.flushIfFull(); err != nil {
			return err
		}
	}
	s.writeLine(".")
	return nil
}

func (s *clientSession) markDeleted(args []string) error {
	i, err := s.drop.findMessage(args[0])
	if err != nil {
		return err
	}
	// A client that pipelines DELE after RETR has not seen the failure yet.
	if s.drop.messages[i].failed {
		return refusal{"[SYS/TEMP] Message could not be sent, so it is kept", plain}
	}
	s.drop.messages[i].deleted = true
	return s.writeOK(nil)
}

func (s *clientSession) unmarkDeleted([]string) error {
	for i := range s.drop.messages {
		s.drop.messages[i].deleted = false
	}
	return s.writeOK(nil)
}

// endSession implements the UPDATE state (RFC 1939 section 6).
func (s *clientSession) endSession([]string) error {
	s.done = true
	var uids []mailstore.UID
	if s.drop != nil {
		uids = s.drop.listDeleted()
	}
	if len(uids) > 0 {
		// Mail that cannot be sent any more is not deleted.
		if err := s.flushOutput(); err != nil {
			return err
		}
		done, err := s.budget.AdmitChange(s.link.Context, len(uids))
		if err != nil {
			return err
		}
		defer done()
		err = s.cfg.Commit.RemoveAtOnce(s.link.Context, s.drop.account, s.drop.inbox, uids)
		s.meter.Skip()
		if err != nil {
			return err
		}
	}
	s.writeLine("+OK Bye")
	return nil
}

// listDeleted returns the UIDs of the messages that DELE has marked.
func (d *maildrop) listDeleted() []mailstore.UID {
	var uids []mailstore.UID
	for _, m := range d.messages {
		if m.deleted {
			uids = append(uids, m.uid)
		}
	}
	return uids
}

// readAhead is how many of the next messages are considered for pipelined commands.
const readAhead = 32

// sendMessage answers RETR, and TOP if there is a second argument.
func (s *clientSession) sendMessage(args []string) error {
	w := &dotWriter{s: s, lines: math.MaxInt, inHeader: true}
	i, err := s.drop.findMessage(args[0])
	if err != nil {
		return err
	}
	if len(args) == 2 {
		w.lines, err = parseNumber(args[1])
		if err != nil {
			return err
		}
	}

	start, writes := len(s.out), s.writes
	err = s.copyMessage(w, i)
	s.drop.messages[i].failed = err != nil && !errors.Is(err, mailstore.ErrExpunged)
	if err == nil {
		return nil
	}
	if _, broken := errors.AsType[connError](err); broken {
		return err
	}
	if s.writes != writes { // the final dot would turn the part that was sent into a message
		return connError{s.findRefusal(err)}
	}
	s.out = s.out[:start]
	return err
}

// copyMessage writes the whole response for the message at index i.
func (s *clientSession) copyMessage(w *dotWriter, i int) (err error) {
	d := s.drop
	content, err := d.readContent(i, bytes.Count(s.peekInput(), []byte{'\n'}))
	if err != nil {
		return err
	}
	body, err := s.openMessage(i, content, w.lines)
	if errors.Is(err, mailstore.ErrLost) {
		return s.sendLossNotice(w, content)
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, body.Close()) }()
	s.writeLine("+OK %d octets", body.Size())
	if err := body.WriteRange(w, 0, body.Size()); err != nil && !errors.Is(err, errEnough) {
		return err
	}
	if w.column > 0 {
		w.endLine()
	}
	s.writeLine(".")
	return nil
}

// openMessage opens the message at index i for reading so many lines of its body. If it is
// offloaded, those that the client will probably ask for next are read ahead.
func (s *clientSession) openMessage(i int, content *lookup.Content, lines int) (*lookup.Body, error) {
	d := s.drop
	ctx := s.link.Context
	if lines == 0 {
		return d.account.OpenHeader(ctx, content)
	}
	m := d.messages[i]
	forecast := d.reads.RecordRead(time.Now(), d, mailstore.Range{First: m.uid, Last: m.uid})
	// fetchmail asks for a whole message by TOP with more lines than it can have.
	whole := lines >= int(m.size)
	open := d.account.OpenBody
	if whole {
		open = d.account.OpenWholeBody
	}
	body, err := open(ctx, content)
	if err != nil {
		return nil, err
	}
	if body.IsOffloaded() {
		s.meter.Skip() // waiting for the bucket is no work
		d.account.PrefetchForecast(ctx, d.inbox, forecast, whole)
	}
	return body, nil
}

// readContent returns the content of the message at index i. It reads ahead for the pending
// commands, because opening a view costs more than reading a row.
func (d *maildrop) readContent(i, pending int) (*lookup.Content, error) {
	uid := d.messages[i].uid
	if c := d.ahead[uid]; c != nil {
		return c, nil
	}
	clear(d.ahead)
	size := 0
	err := d.scanMessages(uid, d.FindUID(i+min(pending, readAhead)), func(v *lookup.View, m *mailstore.Message) error {
		c, err := v.Content(m.Content)
		if err != nil {
			return err
		}
		d.ahead[m.UID] = c
		size += len(c.Prefix) + len(c.Summary)
		if size >= writeSize {
			return errEnough
		}
		return nil
	})
	if c := d.ahead[uid]; c != nil {
		return c, nil // an error of a later message recurs when that one is asked for
	}
	if err != nil && len(d.ahead) == 0 {
		return nil, err
	}
	return nil, mailstore.ErrExpunged
}

// CountUpTo implements lookup.MessageList.
func (d *maildrop) CountUpTo(uid mailstore.UID) int {
	return sort.Search(len(d.messages), func(i int) bool { return d.messages[i].uid > uid })
}

// FindUID returns the UID of the message at index i, or of the last if there are fewer.
func (d *maildrop) FindUID(i int) mailstore.UID { return d.messages[min(i, len(d.messages)-1)].uid }

// scanMessages calls fn for the messages from UID first to last. fn must not wait, since an open
// view keeps deleted mail from being erased in time (P6).
func (d *maildrop) scanMessages(first, last mailstore.UID, fn func(*lookup.View, *mailstore.Message) error) error {
	v := d.account.Read()
	defer v.Close()
	uids := mailstore.UIDSet{{First: first, Last: last}}
	return v.Messages(d.inbox, uids, func(m *mailstore.Message) error { return fn(v, m) })
}

// errEnough ends a scan, or the copy of a message after the last line that TOP asks for.
var errEnough = errors.New("enough")

// dotWriter writes a message as the lines of a response (RFC 1939 section 3). It turns a bare
// LF into CRLF, as Dovecot does, so that all clients agree on where a line begins.
type dotWriter struct {
	s        *clientSession
	lines    int // of the body that may still be written
	inHeader bool
	column   int  // bytes of the current line so far
	afterCR  bool // the last of them is CR
}

// Write implements io.Writer.
func (w *dotWriter) Write(p []byte) (int, error) {
	s := w.s
	for rest := p; len(rest) > 0; {
		if w.column == 0 && !w.inHeader {
			rest = w.copyLines(rest)
		}
		var text []byte
		var ended bool
		text, rest, ended = bytes.Cut(rest, []byte{'\n'})
		if len(text) > 0 {
			if w.column == 0 && text[0] == '.' {
				s.out = append(s.out, '.')
			}
			s.out = append(s.out, text...)
			w.column += len(text)
			w.afterCR = text[len(text)-1] == '\r'
		}
		if ended {
			w.endLine()
			if !w.inHeader && w.lines == 0 {
				return len(p) - len(rest), errEnough
			}
		}
		if err := s.flushIfFull(); err != nil {
			return len(p) - len(rest), err
		}
	}
	return len(p), nil
}

// copyLines writes the first lines of p that need no change in one piece, and returns the rest.
func (w *dotWriter) copyLines(p []byte) []byte {
	n, lines := 0, w.lines
	for ; lines > 1 && n < min(len(p), writeSize) && p[n] != '.'; lines-- {
		end := bytes.IndexByte(p[n:], '\n')
		if end < 1 || p[n+end-1] != '\r' {
			break
		}
		n += end + 1
	}
	w.s.out = append(w.s.out, p[:n]...)
	w.lines = lines
	return p[n:]
}

func (w *dotWriter) endLine() {
	if !w.afterCR {
		w.s.out = append(w.s.out, '\r')
		w.column++
	}
	w.s.out = append(w.s.out, '\n')
	if !w.inHeader {
		w.lines--
	}
	w.inHeader = w.inHeader && w.column > 1 // a line of only CR ends the header
	w.column, w.afterCR = 0, false
}
