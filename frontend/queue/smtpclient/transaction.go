package smtpclient

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/frontend/queue/refusal"
	"altmail.se/altmail/mailstore/address"
)

const (
	// groupBytes bounds the commands that are written before their replies are read. They
	// fit the TCP window, so the two sides cannot block each other (RFC 2920 section 3.1).
	groupBytes = 4096
	chunkBytes = 32 << 10
	// permitAhead is the rest of the body at which the permit is requested. An earlier permit could
	// expire while a large body is on its way.
	permitAhead = 2 * chunkBytes
	// sendBuffer bounds the kernel's share of a large body. On a slow link, megabytes in the
	// kernel would use up the time for a write, and then that for the reply to the dot.
	sendBuffer = 256 << 10
)

// step is the action that follows a transaction.
type step int

const (
	done      step = iota // the pending recipients get the attempt's reason
	nextHost              // the pending recipients may go to another host
	reconnect             // a reused connection was stale, or pipelining does not work
)

// transaction is one use of a connection.
type transaction struct {
	*attempt
	conn   *conn
	host   string
	reused bool
	detach func() bool // stops the context from aborting the connection; false if it has

	commands       []string
	sent, received int
	active         []int // the recipients that this host has not refused
	refused        bool  // the transaction counts for maxRefusals
	slow           bool  // time ran out before the last RCPT

	lost     bool // the connection failed in the transaction
	broken   bool // the connection cannot even take QUIT
	complete bool // the connection is ready for MAIL
}

// runTransaction runs a transaction and then pools or ends the connection.
func (a *attempt) runTransaction(ctx context.Context, cn *conn, t target) step {
	if r, lacking := a.checkExtensions(cn.ext, t.host); lacking {
		r.Remote = t.host
		if cn.degraded && r.Cause != refusal.Size {
			r = r.asDeferred()
		}
		a.recordSetback(&setback{Result: r, answered: true})
		a.client.pool.put(cn)
		return nextHost
	}
	x := transaction{attempt: a, conn: cn, host: t.host, reused: cn.expiry != nil}
	x.detach = context.AfterFunc(ctx, cn.abort)
	cn.messages++
	cn.ext.pipelining = cn.ext.pipelining && !a.serial
	a.Security = cn.security
	a.PassedDSN = cn.ext.dsn
	a.Again = false
	next := x.run(ctx)
	x.detach()
	if next != reconnect {
		a.last = t
	}
	if x.lost && t.relay == nil && ctx.Err() == nil {
		a.recordLoss(t)
	}
	if next == nextHost && x.refused {
		a.refusals++
	}
	switch {
	case x.broken:
		cn.abort()
	case x.complete:
		a.client.pool.put(cn)
	default:
		a.client.pool.quit(cn)
	}
	return next
}

// checkExtensions returns the failure for a server that cannot take this message.
func (a *attempt) checkExtensions(e extensions, host string) (Result, bool) {
	m := a.message
	switch {
	case m.RequireTLS && !e.requireTLS:
		return localResult("5.7.30", "%s does not support REQUIRETLS", host), true
	case !e.utf8 && (m.UTF8 || !address.IsASCII(a.from)):
		return localResult("5.6.7", "%s does not support SMTPUTF8, which the message needs", host), true
	case !e.utf8 && !slices.ContainsFunc(a.pending, func(i int) bool { return address.IsASCII(a.to[i]) }):
		return localResult("5.6.7", "%s does not support SMTPUTF8, which the address needs", host), true
	case e.maxSize > 0 && m.Size > e.maxSize:
		return localResult("5.3.4", "the message has %d bytes, and %s accepts %d", m.Size, host, e.maxSize), true
	}
	return Result{}, false
}

// nextReply returns the reply to the next command. It first writes that command, if necessary,
// and with PIPELINING those that follow.
func (x *transaction) nextReply(timeout time.Duration) (reply, error) {
	x.received++
	if x.received > x.sent {
		group := make([]byte, 0, 256)
		for _, command := range x.commands[x.sent:] {
			if len(group) > 0 && (!x.conn.ext.pipelining || len(group)+len(command)+2 > groupBytes) {
				break
			}
			group = append(append(group, command...), "\r\n"...)
			x.sent++
		}
		if err := x.conn.write(group, time.Now().Add(timeout)); err != nil {
			return x.lastWords(err)
		}
	}
	rep, err := x.conn.readReply(timeout)
	if rep.noise && x.sent > x.received { // the noise may have been a reply
		return reply{}, errPipelining
	}
	return rep, err
}

var errPipelining = errors.New("the replies to pipelined commands are malformed or too slow")

// lastWords returns the refusal that a server sent before a write failed, or else err.
func (x *transaction) lastWords(err error) (reply, error) {
	x.broken = true
	if rep, readErr := x.conn.readReply(quitTimeout); readErr == nil && rep.isRefusal() {
		return rep, nil
	}
	return reply{}, err
}

// prepareCommands builds MAIL, the RCPT commands and DATA. It returns the recipients that have a
// command, and gives the others a result.
func (x *transaction) prepareCommands() (offered []int) {
	ext := x.conn.ext
	offered = make([]int, 0, len(x.pending))
	x.commands = append(make([]string, 0, len(x.pending)+2), x.mailCommand(ext))
	for _, i := range x.pending {
		switch {
		case !ext.utf8 && !address.IsASCII(x.to[i]):
			r := x.localResult("5.6.7", "%s does not support SMTPUTF8, which the address needs", x.host)
			if x.conn.degraded {
				x.offerResult([]int{i}, r.asDeferred())
			} else {
				x.failRecipients([]int{i}, r)
			}
		case ext.maxRecipients > 0 && int64(len(offered)) == ext.maxRecipients:
			x.Again = true
			r := x.localResult("4.5.3", "%s accepts %d recipients in a transaction", x.host, ext.maxRecipients)
			x.offerResult([]int{i}, r)
		default:
			offered = append(offered, i)
			x.commands = append(x.commands, x.rcptCommand(ext, i))
		}
	}
	x.commands = append(x.commands, "DATA")
	return offered
}

// run holds the dialogue from MAIL to the reply to the final dot.
func (x *transaction) run(ctx context.Context) step {
	limit := x.client.limit
	offered := x.prepareCommands()
	x.active = x.pending

	rep, err := x.nextReply(limit.command)
	if x.reused && (err != nil || !rep.ok()) { // servers limit idle time and messages per connection
		x.broken = true
		return reconnect
	}
	if err != nil || !rep.ok() {
		return x.handleEarlyEnd(refusal.Mail, rep, err)
	}
	if rep, err := x.sendRecipients(offered); err != nil || rep.code != 0 {
		return x.handleEarlyEnd(refusal.Rcpt, rep, err)
	}
	if len(x.active) == 0 {
		if x.sent > x.received { // DATA was pipelined
			if err := x.cancelData(); err != nil {
				x.broken = true
			}
		}
		return nextHost
	}
	if x.message.VerifyOnly {
		x.setResults(x.active, Result{Status: Delivered, Code: "2.1.5", Remote: x.host})
		return done
	}
	if x.message.AllOrNone && len(x.active) < len(x.to) {
		x.setResults(x.active, x.localResult("4.5.3", "%s has refused another recipient", x.host))
		return done
	}
	rep, err = x.nextReply(limit.data)
	if err != nil || rep.code/100 != 3 {
		return x.handleEarlyEnd(refusal.Data, rep, err)
	}
	return x.sendData(ctx)
}

// cancelData reads the reply to a DATA that was pipelined in vain. A server that agrees to it
// gets an empty message (RFC 2920 section 3.1).
func (x *transaction) cancelData() error {
	timeout := x.client.limit.data
	rep, err := x.nextReply(timeout)
	if err != nil {
		return err
	}
	if rep.code/100 != 3 {
		return nil
	}
	_, err = x.conn.sendCommand(".", timeout)
	return err
}

// sendRecipients reads the replies to RCPT and leaves the accepted recipients in active. It
// returns any reply that ends the transaction.
//
// A tarpit gets only the recipients for which the attempt has time, so each attempt makes
// progress. Pipelined commands cannot be taken back, which costs a new connection.
func (x *transaction) sendRecipients(offered []int) (reply, error) {
	limit := x.client.limit
	start := time.Now()
	x.active = slices.Clone(offered)
	accepted := 0
	for n, i := range offered {
		spent := time.Since(start)
		left := time.Until(x.deadline) - limit.reserve
		isTarpit := n > 0 && spent >= limit.tarpit
		if isTarpit && x.sent == x.received && left < 0 {
			x.skipRecipients(offered[n:])
			x.active = x.active[:accepted]
			break
		}
		if isTarpit && x.awaitsPipelinedReply() {
			perRecipient := spent / time.Duration(n)
			needed := perRecipient * time.Duration(len(offered)-n)
			if needed > left {
				return reply{}, errPipelining
			}
		}

		rep, err := x.nextReply(limit.command)
		if err != nil || rep.code == 421 || rep.code/100 == 3 {
			return rep, err
		}
		if rep.ok() {
			accepted++
			continue
		}
		x.active = slices.Delete(x.active, accepted, accepted+1)
		r := rep.result(x.host, refusal.Rcpt, x.listEnvelope(i)...)
		if accepted > 0 && isRecipientLimit(rep.code, r.Cause) {
			x.Again = true
			r = r.asDeferred()
		}
		x.recordRefusal([]int{i}, rep.code, r)
	}
	return reply{}, nil
}

// skipRecipients defers the recipients for which no time is left, and makes DATA the next command.
func (x *transaction) skipRecipients(unsent []int) {
	x.offerResult(unsent, x.localResult("4.4.2", "%s answers too slowly for all recipients", x.host))
	x.commands = append(x.commands[:x.sent], "DATA")
	x.slow = true
}

// awaitsPipelinedReply reports whether the next command is already sent and its reply has not arrived.
func (x *transaction) awaitsPipelinedReply() bool {
	return x.sent > x.received && x.conn.in.Buffered() == 0
}

// isRecipientLimit reports whether a refusal of RCPT says that the transaction is full (RFC 5321
// section 4.5.3.1.10).
func isRecipientLimit(code int, cause refusal.Cause) bool {
	if cause == refusal.Other {
		return code == 452 || code == 552
	}
	return cause == refusal.TooManyRecipients
}

// localResult returns a result of our own that names the host.
func (x *transaction) localResult(code, format string, a ...any) Result {
	r := localResult(code, format, a...)
	r.Remote = x.host
	return r
}

var commandNames = map[refusal.Stage]string{refusal.Mail: "MAIL", refusal.Rcpt: "RCPT", refusal.Data: "DATA"}

// handleEarlyEnd handles an error or a refusal that ends the transaction before the final dot.
func (x *transaction) handleEarlyEnd(stage refusal.Stage, rep reply, err error) step {
	x.Again = false
	if err != nil {
		return x.handleBrokenConnection(stage, err)
	}
	if !rep.isRefusal() {
		return x.handleBrokenConnection(stage, fmt.Errorf("unexpected reply %s", rep))
	}
	x.recordRefusal(x.active, rep.code, rep.result(x.host, stage, x.listEnvelope(x.active...)...))
	return nextHost
}

// handleBrokenConnection decides whether the host gets a new connection after an error.
func (x *transaction) handleBrokenConnection(stage refusal.Stage, err error) step {
	x.broken = true
	if err == errPipelining {
		x.serial = true
	}
	if (x.reused || err == errPipelining) && len(x.pending) > 0 {
		return reconnect
	}
	x.lost = true
	r := x.localResult("4.4.2", "connection to %s failed during %s: %v", x.host, commandNames[stage], err)
	x.recordSetback(&setback{Result: r})
	return nextHost
}

// recordRefusal gives recipients the result of a refusal, and records what it says about this
// node. After a temporary refusal they stay pending.
func (x *transaction) recordRefusal(recipients []int, code int, r Result) {
	x.refused = x.refused || (r.Cause != refusal.Other && r.Cause != refusal.Busy)
	demandsTLS := code == 530 || r.Cause == refusal.Encryption || r.Code == "5.7.10"
	switch {
	case r.Cause == refusal.Blocklisted:
		x.client.refused.put(x.destination.Key, x.conn.remote.Is6(), refusedTime)
		r = r.asDeferred()
	case code == 530 && x.destination.relay != nil: // the operator must configure a login
		r = r.asDeferred()
	case x.conn.degraded && demandsTLS: // the next handshake may work
		r = r.asDeferred()
	case x.message.FirstTry && r.Cause == refusal.Policy && strings.HasPrefix(r.Code, "5.7."):
		x.client.refused.put(x.destination.Key, x.conn.remote.Is6(), refusedTime)
		x.Pass = true
		x.setResults(recipients, r.asDeferred())
		return
	case r.Cause == refusal.RateLimit:
		x.RateLimited = true
		x.Pass = x.Pass || (r.Status == Deferred && strings.Contains(r.Reply, x.conn.local.String()))
	default:
		x.Throttled = x.Throttled || code == 421 || r.Cause == refusal.Busy
	}
	if r.Status == Failed {
		x.failRecipients(recipients, r)
	} else {
		x.offerResult(recipients, r)
	}
}

// permit is the call of Message.RequestPermit.
type permit struct {
	deadline time.Time
	cancel   context.CancelFunc
	done     chan struct{}
	err      error
}

// requestPermit asks for a permit, or renews one that has used half of its time.
func (a *attempt) requestPermit(ctx context.Context) {
	if old := a.permit; old != nil {
		select {
		case <-old.done:
		default:
			return
		}
		if old.err != nil || time.Until(old.deadline) > a.client.limit.permit/2 {
			return
		}
		old.cancel()
	}
	c := &permit{deadline: time.Now().Add(a.client.limit.permit), done: make(chan struct{})}
	ctx, c.cancel = context.WithDeadline(ctx, c.deadline)
	a.permit = c
	go func() {
		defer close(c.done)
		c.err = a.message.RequestPermit(ctx)
	}()
}

// wait returns nil if the final dot may be sent now. It reads both clocks, because the
// monotonic one stops while the machine sleeps and the wall clock can be set back.
func (c *permit) wait() error {
	<-c.done
	if c.err != nil {
		return c.err
	}
	now := time.Now()
	if now.After(c.deadline) || now.Round(0).After(c.deadline.Round(0)) {
		return errors.New("the permit has expired")
	}
	return nil
}

type buffers struct {
	in  [chunkBytes]byte
	out []byte
}

var bufferPool = sync.Pool{New: func() any { return new(buffers) }}

// sendData sends the body and, with a permit, the final dot. The end of a small body waits
// for the dot and shares its write. The end of a large one could delay the dot.
func (x *transaction) sendData(ctx context.Context) step {
	body, err := x.message.Open()
	if err != nil {
		return x.giveUp("cannot read the message: %v", err)
	}
	b := bufferPool.Get().(*buffers)
	release := sync.OnceFunc(func() { bufferPool.Put(b) })
	defer release()
	var enc encoder
	readErr, writeErr := x.writeBody(ctx, body, &enc, b)
	closeErr := body.Close()
	if readErr == io.EOF {
		readErr = closeErr
	}
	if readErr != nil {
		return x.giveUp("cannot read the message: %v", readErr)
	}
	if writeErr != nil {
		rep, err := x.lastWords(writeErr)
		return x.handleEarlyEnd(refusal.Data, rep, err)
	}

	b.out = enc.finish(b.out)
	x.requestPermit(ctx)
	if err := x.permit.wait(); err != nil {
		return x.giveUp("the delivery was not permitted: %v", err)
	}
	if !x.detach() {
		return x.giveUp("the attempt was interrupted: %v", context.Cause(ctx))
	}

	err = x.conn.write(b.out, x.permit.deadline)
	release()
	rep, err := x.readDotReply(err)
	if err != nil {
		return x.handleUnansweredDot(err)
	}
	return x.handleDotReply(rep)
}

// giveUp ends the attempt before the final dot, for a reason on this side.
func (x *transaction) giveUp(format string, err error) step {
	x.broken = true
	x.Again = false
	x.why = localResult("4.3.0", format, err)
	return done
}

// writeBody encodes and writes the body until a read or a write fails. At the end of the body,
// readErr is io.EOF, and b.out holds what is not yet written.
func (x *transaction) writeBody(ctx context.Context, body io.Reader, enc *encoder, b *buffers) (readErr, writeErr error) {
	b.out = b.out[:0]
	if x.message.Size > sendBuffer {
		if err := x.conn.tcp.SetWriteBuffer(sendBuffer); err != nil {
			return nil, err
		}
	}
	large := x.message.Size > permitAhead
	left := x.message.Size
	for {
		if left <= permitAhead {
			x.requestPermit(ctx)
		}
		var n int
		n, readErr = body.Read(b.in[:])
		left -= int64(n)
		b.out = enc.append(b.out, b.in[:n])
		if len(b.out) >= chunkBytes || (large && len(b.out) > 0) {
			writeErr = x.conn.write(b.out, time.Now().Add(x.client.limit.block))
			b.out = b.out[:0]
		}
		if readErr != nil || writeErr != nil {
			return readErr, writeErr
		}
	}
}

// readDotReply returns the reply to the final dot. writeErr is the result of writing the dot.
func (x *transaction) readDotReply(writeErr error) (reply, error) {
	if writeErr != nil {
		return x.lastWords(writeErr)
	}
	rep, err := x.conn.readReply(x.client.limit.dot)
	if err != nil {
		return reply{}, err
	}
	if rep.code/100 == 3 {
		return reply{}, fmt.Errorf("unexpected reply %s", rep)
	}
	return rep, nil
}

// handleUnansweredDot ends the attempt. The host may have the message, so no other may get it
// now (P10).
func (x *transaction) handleUnansweredDot(err error) step {
	x.broken = true
	x.lost = true
	x.Unknown = true
	x.Again = false
	r := x.localResult("4.4.2", "%s did not confirm the message, which may have arrived: %v", x.host, err)
	x.setResults(x.active, r)
	return done
}

// handleDotReply gives the active recipients the server's decision.
func (x *transaction) handleDotReply(rep reply) step {
	result := rep.result(x.host, refusal.Data, x.listEnvelope(x.active...)...)
	if rep.ok() {
		// The caller records the delivery first. The next attempt offers the rest to other hosts.
		x.complete = true
		x.setResults(x.active, result)
		if len(x.pending) > 0 && len(x.destination.hosts) > 1 {
			x.Again = true
		}
		if x.slow || x.RateLimited {
			x.Again = false
		}
		return done
	}
	x.refused = true
	x.recordRefusal(x.active, rep.code, result)
	x.Again = x.Again && x.Results[x.active[0]].Status == Failed
	if x.Again {
		return done
	}
	return nextHost
}
