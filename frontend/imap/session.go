package imap

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/frontend/imap/deflate"
	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/frontend/session/membudget"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/change"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// state is where a connection is in RFC 9051 section 3. The values are bits:
// a command lists the states it is allowed in.
type state uint8

const (
	notAuthenticated state = 1 << iota
	authenticated
	selected

	anyState = notAuthenticated | authenticated | selected
	loggedIn = authenticated | selected
)

var (
	errLogout   = errors.New("logout")
	errShutdown = session.ErrShutdown
	errKicked   = session.ErrKicked
	errLoginDue = errors.New("no login in time")
)

// clientSession is one connection.
type clientSession struct {
	srv    *Server
	link   *session.Conn
	conn   net.Conn // the top layer: socket, or TLS or compression over it
	cork   *cork    // under TLS
	socket socket   // link.Raw
	// loginFrom is when the time to log in began.
	loginFrom time.Time

	ctx    context.Context // ends when the session is cut off
	cancel context.CancelFunc

	rd    *imapwire.Reader
	w     *imapwire.Writer
	frame imapwire.Frame
	// received counts the bytes of input that are known to have come in by the instant arrived.
	received int64
	arrived  lookup.Instant
	pipeline *pipeline // nil if no command is deferred
	// identified is set once the client has sent ID.
	identified bool

	tls       bool
	rev2      bool // ENABLE IMAP4rev2
	utf8      bool // ENABLE UTF8=ACCEPT or IMAP4rev2
	condStore bool // any command that enables CONDSTORE was given
	qresync   bool // ENABLE QRESYNC
	uidonly   bool // ENABLE UIDONLY
	bad       int  // BAD commands in a row
	badAuth   int
	// reserved is the share of Server.memory used by this command's literals. target is
	// their mailbox.
	reserved int64
	target   target
	upload   membudget.Pace

	budget  *fairshare.Client // nil before login, as is usage
	usage   *usage
	account *lookup.Account
	sub     *change.Subscription
	box     *view
	stale   bool // changes of box were hinted at
	reset   bool // the state was replaced since box was compared with it
	signal  bool // sub has something to take
	notify  *notify
	masked  map[string]bool // capabilities kept from this account's clients
	// optional are those that are off by default and turned on for them.
	optional []string
	most     uint32 // per-command message limit (RFC 9738); 0 for none

	with mailstore.AccountID // the account of budget and usage

	endOnce sync.Once
}

func newSession(srv *Server, link *session.Conn) *clientSession {
	s := &clientSession{srv: srv, link: link, socket: socket{Conn: link.Raw}, loginFrom: time.Now()}
	s.conn = &s.socket
	s.ctx, s.cancel = context.WithCancel(commit.WithPacer(link.Context, s))
	s.rd = imapwire.NewReader(s.conn, s.readInput)
	s.w = imapwire.NewWriter(&output{s})
	return s
}

// output writes in pieces with one deadline each, so the deadline measures progress
// rather than a whole response.
type output struct{ s *clientSession }

func (o *output) Write(p []byte) (int, error) {
	n := 0
	for n < len(p) {
		o.s.payOutput(min(len(p)-n, outputPiece))
		if err := o.s.conn.SetWriteDeadline(time.Now().Add(o.s.srv.config().Limits.Progress)); err != nil {
			return n, err
		}
		m, err := o.s.writeOutput(p[n:min(len(p), n+outputPiece)])
		n += m
		if err != nil {
			return n, err
		}
	}
	return n, nil
}

// outputPiece is the number of bytes written under one deadline.
const outputPiece = 64 << 10

// writeOutput writes one piece of output, with one write to the system.
func (s *clientSession) writeOutput(p []byte) (int, error) {
	if s.cork == nil || len(p) < 16<<10 {
		return s.conn.Write(p)
	}
	s.cork.cork()
	n, err := s.conn.Write(p)
	sendErr := s.cork.uncork()
	if err != nil {
		return n, err
	}
	return n, sendErr
}

// beforeRead is called before every read that may wait.
func (s *clientSession) beforeRead() error {
	if err := s.w.Flush(); err != nil {
		return err
	}
	lim, now := &s.srv.config().Limits, time.Now()
	deadline := now.Add(lim.Idle)
	switch {
	case s.account == nil:
		due := s.loginFrom.Add(lim.Login)
		if now.After(due) {
			return errLoginDue
		}
		deadline = now.Add(lim.PreAuth)
		if due.Before(deadline) {
			deadline = due
		}
	case s.reserved > 0:
		deadline = s.upload.Deadline(now, s.rd.Received(), membudget.MinRate, lim.Progress)
	case s.rd.Begun():
		deadline = now.Add(lim.Progress)
	}
	if err := s.conn.SetReadDeadline(deadline); err != nil {
		return err
	}
	return s.link.Ending()
}

// releaseResources releases the session's resources.
func (s *clientSession) releaseResources() {
	s.endOnce.Do(func() {
		s.cancel()
		s.deselect()
		if s.sub != nil {
			s.sub.Close()
		}
		s.releaseMemory()
		if s.pipeline != nil {
			s.releaseBytes(s.pipeline.reserved)
		}
		s.srv.stats.fetched.Add(uint64(s.w.Sent))
	})
}

func (s *clientSession) state() state {
	switch {
	case s.account == nil:
		return notAuthenticated
	case s.box == nil:
		return authenticated
	}
	return selected
}

// startTLS begins TLS on the connection, within a deadline.
func (s *clientSession) startTLS() error {
	under := &cork{Conn: &s.socket}
	c := tls.Server(under, s.srv.config().TLS)
	if err := s.link.Raw.SetDeadline(time.Now().Add(s.srv.config().Limits.Handshake)); err != nil {
		return err
	}
	if err := s.link.Ending(); err != nil {
		return err
	}
	if err := runOnNewGoroutine(func() error { return c.HandshakeContext(s.ctx) }); err != nil {
		s.srv.stats.handshakeFailed.Add(1)
		return fmt.Errorf("handshake: %w", err)
	}
	// The peer's name in it may be anything; nothing of it is kept.
	s.conn = c
	s.cork = under
	s.tls = true
	s.link.TLS.Store(true)
	s.rd.Discard(c)
	return nil
}

// serve runs the connection to its end.
func (s *clientSession) serve(implicitTLS bool) {
	if implicitTLS {
		if err := s.startTLS(); err != nil {
			return
		}
	}
	s.w.Status("*", goimap.StatusResponseTypeOK, withArgs(codeCapability, "%s", s.capabilities()), "altmail ready")
	s.sayGoodbye(s.executeCommands())
	s.link.Part()
	s.srv.detachBudgets(s)
	if s.w.Flush() != nil || !s.tls {
		return
	}
	// Send close_notify, so the peer knows that nothing was truncated.
	if c, ok := s.tlsConn(); ok {
		if err := c.CloseWrite(); err != nil {
			s.srv.log.Debug("imap: close notify", "err", err)
		}
	}
}

// sayGoodbye sends the last line for the error that ends the connection, if the client can still get one.
func (s *clientSession) sayGoodbye(err error) {
	switch {
	case errors.Is(err, errLogout):
	case s.w.Err() != nil:
		s.srv.stats.lost.Add(1)
		s.srv.log.Debug("imap: client is gone", "err", s.w.Err())
	case errors.Is(err, errShutdown):
		s.sendAway()
	case errors.Is(err, errKicked):
		s.bye("", "Connection ended by an operator")
	case errors.Is(err, errLoginDue):
		s.bye("", "Login took too long")
	case errors.Is(err, errIdleOver):
		s.bye("", "Idle for too long")
	case errors.Is(err, os.ErrDeadlineExceeded):
		// A shutdown or an operator interrupts a read with a deadline in the past.
		if why := s.link.Ending(); errors.Is(why, errShutdown) {
			s.sendAway()
		} else if why != nil {
			s.bye("", "Connection ended by an operator")
		} else {
			s.bye("", "Idle for too long")
		}
	case errors.Is(err, imapwire.ErrTooMuch):
		s.bye("", "Command too long")
	case errors.As(err, new(*deflate.CorruptError)):
		s.bye("", "Compressed data is corrupt")
	case errors.Is(err, errBoxGone):
		s.bye("", "Selected mailbox is gone, connect again")
	case errors.Is(err, errTransfer):
		s.srv.stats.unavailable.Add(1)
		s.bye(goimap.ResponseCodeUnavailable, "A message cannot be transferred at this time, try again later")
	case errors.Is(err, errTooBad):
		s.bye("", "Too many bad commands")
	case errors.Is(err, errTooManyLogins):
		s.bye("", "Too many failed logins")
	case errors.Is(err, io.EOF), errors.Is(err, net.ErrClosed):
	default:
		if errors.Is(err, errCutShort) {
			s.srv.stats.lost.Add(1)
		}
		s.srv.log.Debug("imap: connection ended", "err", err)
	}
}

// sendAway sends the last line to a client that should go on at another node.
//
// A client that has logged in gets an untagged OK instead of the BYE of RFC 9051 section 3.4. After BYE
// or a plain close, Thunderbird 153.9 stays away until its next check, for up to ten minutes. The OK
// makes it end IDLE, notice the close and connect again (TestThunderbirdComesBack). Geary 46 connects
// again after a close, but not after BYE.
func (s *clientSession) sendAway() {
	const text = "Server is shutting down, connect again"
	if s.account == nil {
		s.bye(goimap.ResponseCodeUnavailable, text)
		return
	}
	s.w.Status("*", goimap.StatusResponseTypeOK, "", text)
}

// bye sends BYE and ignores errors.
func (s *clientSession) bye(code goimap.ResponseCode, text string) {
	s.w.Status("*", goimap.StatusResponseTypeBye, code, text)
}

// findEndReason returns why the connection must end after a command that returned err, or nil.
func (s *clientSession) findEndReason(err error) error {
	if err != nil {
		return err
	}
	if err := s.w.Err(); err != nil {
		return err
	}
	return s.link.Ending()
}

// executeCommands executes commands until the connection ends.
func (s *clientSession) executeCommands() error {
	for {
		if s.notify != nil {
			if err := s.notifyUntilCommand(); err != nil {
				return err
			}
		}
		err := s.serveNextCommand()
		s.releaseMemory()
		if breaksOutput(err) {
			return err
		}
		if reason := s.findEndReason(err); reason != nil {
			if err := s.finishPipeline(); err != nil {
				return err
			}
			return reason
		}
	}
}

// serveNextCommand reads a command, and executes or refuses it. An error ends the connection.
func (s *clientSession) serveNextCommand() error {
	err := s.rd.ReadFrame(&s.frame, s)
	if err == nil {
		return s.executeCommand()
	}
	refused, ok := errors.AsType[*imapwire.Refused](err)
	if !ok {
		return err
	}
	if isFatal(refused.Err) {
		return refused.Err
	}
	return s.refuseCommand(refused.Err)
}

// refuseCommand answers a command that is not executed, after those before it.
func (s *clientSession) refuseCommand(why error) error {
	if err := s.finishPipeline(); err != nil {
		return err
	}
	return s.replyError(s.frame.Tag, s.frame.Name, why)
}

// executeCommand executes a command, or starts it and defers the rest.
func (s *clientSession) executeCommand() error {
	f := &s.frame
	s.srv.stats.commands.Add(1)
	s.recordArrival()
	cmd, err := s.findCommand(f.Name)
	if isFatal(err) {
		return err
	}
	if f.Tag == "" {
		err = &imapwire.SyntaxError{Text: "Expected a tag"}
	}
	if err == nil && cmd.syncs {
		s.readAhead()
	}
	if s.pipeline != nil && (err != nil || !s.pipeline.admits(cmd)) {
		if err := s.finishPipeline(); err != nil {
			return err
		}
	}
	s.budget.Work(s.ctx, commandCPU(f))
	if err != nil {
		return s.refuseCommand(err)
	}
	if cmd.proposes {
		s.budget.AwaitLog(s.ctx)
	}
	c := &call{s: s, cmd: cmd, ctx: s.ctx, tag: f.Tag, name: f.Name, args: imapwire.NewScanner(f, s.utf8)}
	if s.box != nil && !cmd.quiet && s.pipeline == nil {
		// Announce known changes first, so that "*" means the newest message (RFC 9051
		// section 5.2).
		err := s.announceChanges(announce{omitUID: c.takesUpdatesAsResults()})
		if isFatal(err) {
			return err
		}
		if err != nil {
			return s.refuseCommand(err)
		}
	}
	return s.runCommand(c)
}

// runCommand runs a command that was admitted. It answers it, or leaves that to the pipeline.
func (s *clientSession) runCommand(c *call) error {
	var err error
	if c.cmd.apart {
		err = runOnNewGoroutine(func() error { return c.cmd.run(c) })
	} else {
		err = c.cmd.run(c)
	}
	switch {
	case s.pipeline == nil:
	case err == nil:
		if c.finish == nil {
			c.finish = func() error { return nil }
		}
		return s.deferCommand(c)
	case breaksOutput(err):
		return err
	default:
		if err := s.finishPipeline(); err != nil {
			return err
		}
	}
	return s.completeCommand(c, err)
}

// completeCommand sends the updates that follow a command, and its tagged response.
func (s *clientSession) completeCommand(c *call, err error) (fatal error) {
	if isFatal(err) {
		return err
	}
	defer func() {
		if s.box != nil {
			s.box.saidFlags = false
		}
	}()
	if s.box != nil && !c.cmd.quiet && !c.done {
		announceErr := s.announceAfter(c, err)
		isCommitted := c.finish != nil && err == nil
		switch {
		case isCommitted && errors.Is(announceErr, errBoxGone):
			fatal = announceErr // after the OK, or the client would repeat a committed change
		case isFatal(announceErr):
			return announceErr
		case announceErr != nil:
			// Keep the command's result: if a committed change looked refused, the client
			// would repeat it. The updates follow after the next command.
			s.srv.log.Warn("imap: could not read changes of the selected mailbox", "err", announceErr)
		}
		s.finishCommand()
	}
	if err != nil {
		return s.replyError(c.tag, c.name, err)
	}
	s.bad = 0
	if !c.done {
		s.replyOK(c)
	}
	return fatal
}

// replyOK sends the tagged OK of a command.
func (s *clientSession) replyOK(c *call) {
	text := c.text
	if text == "" {
		text = c.name + " completed"
	}
	if c.highest && s.condStore {
		// RFC 7162 section 3.2.7.
		if c.code == "" {
			c.code = withArgs(codeHighestModSeq, "%d", s.box.announcedModSeq())
		} else {
			s.reportHighestModSeq(s.box.announcedModSeq())
		}
	}
	s.w.Status(c.tag, goimap.StatusResponseTypeOK, c.code, text)
}

// allowsExpunge reports whether EXPUNGE responses may follow the command. They may not while
// sequence numbers are in use (RFC 9051 section 7.5.1, RFC 7162 section 3.2.10.2).
func (c *call) allowsExpunge() bool { return !c.cmd.sequence || (c.isUIDCommand() && !c.numbered) }

// announceAfter sends updates after a command, unless its result is a syntax error.
func (s *clientSession) announceAfter(c *call, result error) error {
	if _, ok := errors.AsType[*imapwire.SyntaxError](result); ok {
		return nil
	}
	return s.announceChanges(announce{
		expunge: c.allowsExpunge(),
		uid:     c.isUIDCommand(),
		omitUID: c.takesUpdatesAsResults(),
		// A FETCH may have seen what the feed has not hinted at yet.
		force: s.condStore && s.box.shown > s.box.modseq,
	})
}

// call is one command in execution.
type call struct {
	s         *clientSession
	cmd       *command
	ctx       context.Context
	tag, name string
	args      *imapwire.Scanner
	// finish is the rest of a command whose change is queued in the pipeline. The frame holds
	// another command by then.
	finish func() error
	// storeSeen is set for a FETCH that stores \Seen before its responses. It waits for that commit.
	storeSeen func(context.Context) commit.StoreResult
	// code and text are those of the tagged OK.
	code goimap.ResponseCode
	text string
	// highest is set when HIGHESTMODSEQ goes with the tagged OK.
	highest bool
	// cut is set when the command was done for a part of its messages.
	cut bool
	// numbered is set for a UID command that has sequence numbers all the
	// same.
	numbered bool
	// done is set when the tagged response was written already.
	done bool
	// unindexed holds the accounts in which this command has searched for a text without an index.
	unindexed []*lookup.Account
	// keys counts the keys of the search that is being compiled.
	keys int
	// scorers holds the fuzzy texts of the search. relevancyOf returns the resulting
	// scores.
	scorers     []scorer
	relevancyOf func(mailstore.UID) uint8
}

// isUIDCommand reports whether the command is one of the UID commands.
func (c *call) isUIDCommand() bool { return c.cmd.uid }

// quorumContext returns the context for an operation that needs a quorum.
func (c *call) quorumContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(c.ctx, c.s.srv.config().Limits.Quorum)
}

// Limits implements imapwire.LiteralPolicy.
func (s *clientSession) Limits() imapwire.Limits {
	if s.account == nil {
		return imapwire.Limits{Command: 64 << 10, Literal: 8 << 10, Drain: 64 << 10}
	}
	return imapwire.Limits{Command: 1 << 20, Literal: 1 << 20, Drain: 2*s.srv.config().Limits.MessageSize + 1<<20}
}

// Continue implements imapwire.LiteralPolicy.
func (s *clientSession) Continue() error {
	if err := s.finishPipeline(); err != nil {
		return err
	}
	s.w.Raw("+ Ready\r\n")
	return s.w.Err()
}

// Literal implements imapwire.LiteralPolicy. It refuses a command that is certain to fail
// before the client sends the literal.
func (s *clientSession) Literal(f *imapwire.Frame, l *imapwire.Literal) error {
	cmd, err := s.findCommand(f.Name)
	if err != nil {
		return err
	}
	s.recordArrival()
	if s.pipeline != nil && !s.pipeline.admits(cmd) {
		if err := s.finishPipeline(); err != nil {
			return err
		}
	}
	if cmd.literal != nil {
		return cmd.literal(s, f, l)
	}
	if cmd.noArgs {
		return &imapwire.SyntaxError{Text: "Unexpected arguments"}
	}
	return nil
}
