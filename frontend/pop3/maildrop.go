package pop3

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"
	"unsafe"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/provision/uidl"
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
	d := &maildrop{account: a}
	s.drop, s.budget = d, s.cfg.Conns.Fair.Join(a.ID())
	s.budget.Work(s.link.Context, 0) // a new connection does not escape the account's debt
	ctx, cancel := context.WithTimeout(s.link.Context, s.cfg.Logins.Timeout)
	defer cancel()
	// In this order, a table that reports no import comes with all imported mail.
	if err := s.cfg.Logins.Lookup.SyncTo(ctx, cluster.Directory, at); err != nil {
		return err
	}
	if d.uidls, err = uidl.Read(a); err != nil {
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
	d.reserved, d.inbox, d.messages = need, inbox.ID, make([]message, 0, inbox.Exists)
	s.meter = s.budget.Meter(s.link.Context)
	v := a.Read()
	defer v.Close()
	if err := v.Messages(d.inbox, mailstore.UIDSet{{First: 1, Last: math.MaxUint32}}, func(m *mailstore.Message) error {
		d.messages = append(d.messages, message{uid: m.UID, size: m.Size})
		return nil
	}); err != nil {
		return err
	}
	v.Close()
	if err = d.uidls.Load(a, inbox); errors.Is(err, mailstore.ErrImporting) {
		s.waiting.Store(a)
	}
	return err
}

func (s *clientSession) closeMaildrop() {
	if s.drop != nil {
		s.memory.Release(s.drop.sender(), s.drop.reserved)
		s.budget.Leave()
		s.drop, s.budget = nil, nil
		s.meter = s.budget.Meter(s.link.Context)
	}
}

// ListWarnings returns the line of cluster status about an import that has kept a user out
// for more than an hour.
func (srv *Server) ListWarnings() []string {
	if a := srv.waiting.Load(); a != nil {
		if t, err := uidl.Read(a); err == nil && !t.ImportingSince().IsZero() && time.Since(t.ImportingSince()) > time.Hour {
			return []string{fmt.Sprintf("it refuses POP3 logins of %[1]s during an unfinished import; repeat that, or run altmail account import %[1]s --abandon", a.Address())}
		}
	}
	return nil
}

// findMessage returns the index of the message with a number.
func (d *maildrop) findMessage(arg string) (int, error) {
	switch n, err := parseNumber(arg); {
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
			count, size = count+1, size+uint64(m.size)
		}
	}
	s.writeLine("+OK %d %d", count, size)
	return nil
}

func (s *clientSession) listSizes(args []string) error {
	return s.listMessages(args, func(b []byte, m message) []byte { return strconv.AppendUint(b, uint64(m.size), 10) })
}

func (s *clientSession) listUIDLs(args []string) error {
	return s.listMessages(args, func(b []byte, m message) []byte { return s.drop.uidls.Append(b, m.uid) })
}

// listMessages writes the number and one value of a message, or of all that are not deleted.
func (s *clientSession) listMessages(args []string, appendValue func([]byte, message) []byte) error {
	writeItem := func(i int) {
		s.out = append(strconv.AppendInt(s.out, int64(i+1), 10), ' ')
		s.out = append(appendValue(s.out, s.drop.messages[i]), "\r\n"...)
	}
	if len(args) == 1 {
		i, err := s.drop.findMessage(args[0])
		if err == nil {
			s.out = append(s.out, "+OK "...)
			writeItem(i)
		}
		return err
	}
	s.writeLine("+OK")
	for i, m := range s.drop.messages {
		if !m.deleted {
			writeItem(i)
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
	if err := cmp.Or(err, s.drop.account.CheckWritable()); err != nil {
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
	for i := 0; s.drop != nil && i < len(s.drop.messages); i++ {
		if m := s.drop.messages[i]; m.deleted {
			uids = append(uids, m.uid)
		}
	}
	if len(uids) > 0 {
		// Mail that cannot be sent any more is not deleted.
		if err := s.flushOutput(); err != nil {
			return err
		}
		s.budget.Begin(s.link.Context, 0, len(uids))
		defer s.budget.End()
		err := s.cfg.Commit.RemoveAtOnce(s.link.Context, s.drop.account, s.drop.inbox, uids)
		if s.meter.Skip(); err != nil {
			return err
		}
	}
	s.writeLine("+OK Bye")
	return nil
}
