package smtp

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/frontend/session/membudget"
	"altmail.se/altmail/mailstore"
)

const (
	maxLine     = 4 << 10  // of a command
	maxAuthLine = 64 << 10 // of AUTH and its responses (RFC 4954 section 4.5: 12288 at least)
	maxSkip     = 1 << 20  // of a line that is too long, before the link is cut
	maxBad      = 20       // commands answered here with an error, before the link is cut
	maxOut      = 64 << 10 // of buffered replies
	maxDrain    = 64 << 20 // of a message that is too big, read and dropped

	commandBuffer = 4 << 10
	dataBuffer    = 64 << 10
)

// errCut is returned to the engine's reads after the link has ended.
var errCut = errors.New("link is closed")

// mode determines how the client's next bytes are interpreted.
type mode uint8

const (
	modeCommand mode = iota
	modeData         // message data up to CRLF . CRLF: only readData takes it
	modeChunk        // the bytes of a BDAT
)

// link is one TCP connection. The engine reads and writes it through a view,
// one before STARTTLS and one after.
//
// Reads come from one goroutine at a time. Replies may be written by another
// while message data is read, so they are under mu.
type link struct {
	srv    *Server
	raw    net.Conn
	remote net.Addr
	began  time.Time
	origin origin

	admitted *admission.Conn
	account  mailstore.AccountID // 0 before AUTH; guarded by Server.mu

	receiving atomic.Bool // from DATA or the first BDAT to the end of the transaction
	// accepting counts the messages that the session is taking. An abandoned one may overlap the next.
	accepting atomic.Int32
	slow      atomic.Bool // the connection was ended by tooSlow

	nc       net.Conn // raw, or TLS over it
	tls      *tls.ConnectionState
	in       []byte // in[a:b] is read and not yet used
	a, b     int
	pending  []byte // what the engine reads next
	mode     mode
	chunk    int64          // bytes left in modeChunk
	pace     membudget.Pace // of the message being read
	took     int64          // bytes of that message so far
	unpaid   bool           // in has bytes that admission has not charged
	bad      int
	authFail int
	plain    bool // the client said HELO

	mu           sync.Mutex
	view         *view
	out          []byte
	partialReply []byte // a reply line not yet complete
	verb         string // of the command being answered
	code         int    // of the last complete reply
	first        bool   // the next line is the first of a reply
	muted        bool   // the engine's replies are dropped
	closed       bool
	draining     bool
	idle         bool // waiting for a command
}

// view is the engine's net.Conn.
type view struct {
	l *link
	// quiet drops the greeting after STARTTLS (RFC 3207 section 4.2: the
	// protocol begins anew, but without one).
	quiet bool
}

func newLink(s *Server, nc net.Conn) *link {
	l := &link{
		srv:      s,
		raw:      nc,
		nc:       nc,
		remote:   nc.RemoteAddr(),
		admitted: admission.Find(nc),
		began:    time.Now(),
		first:    true,
	}
	l.view = &view{l: l}
	l.origin = s.config().Rates.clientOrigin(l.remote)
	return l
}

// Read gives the engine its next command line, or bytes of a chunk.
func (v *view) Read(p []byte) (n int, err error) {
	// The engine recovers from a panic only while it executes a command.
	panicked := boundary.Contain(boundary.SMTP, func() { n, err = v.l.read(v, p) })
	if panicked {
		v.l.bye(421, "4.3.0 internal error, try again later")
		return 0, errCut
	}
	return n, err
}

// Write queues the engine's replies.
func (v *view) Write(p []byte) (int, error) { return v.l.writeReplies(v, p) }

// Close ends the connection, unless another view has taken it over.
func (v *view) Close() error {
	v.l.mu.Lock()
	mine := v.l.view == v
	v.l.mu.Unlock()
	if mine {
		v.l.close()
	}
	return nil
}

func (v *view) LocalAddr() net.Addr              { return v.l.raw.LocalAddr() }
func (v *view) RemoteAddr() net.Addr             { return v.l.remote }
func (v *view) SetDeadline(time.Time) error      { return nil } // deadlines are the link's own
func (v *view) SetReadDeadline(time.Time) error  { return nil }
func (v *view) SetWriteDeadline(time.Time) error { return nil }

// isSecure reports whether the client's bytes are protected.
func (l *link) isSecure() bool { return l.tls != nil }

// close flushes pending replies and closes the connection, once.
func (l *link) close() {
	l.flush()
	l.mu.Lock()
	done, nc := l.closed, l.nc
	l.closed, l.muted = true, true
	l.mu.Unlock()
	if !done {
		if err := nc.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			l.srv.config().Log.Debug("smtp: close", "err", err)
		}
		l.srv.removeLink(l)
	}
}

// fillBuffer reads more of the client's bytes into the buffer, until deadline.
// The replies are sent first: the client may wait for them.
func (l *link) fillBuffer(deadline time.Time) error {
	l.flush()
	if l.a == l.b {
		l.a, l.b = 0, 0
	} else if l.b == len(l.in) && l.a > 0 {
		l.b = copy(l.in, l.in[l.a:l.b])
		l.a = 0
	}
	if l.in == nil {
		l.in = make([]byte, commandBuffer)
	}
	if l.b == len(l.in) {
		l.swapBuffer(make([]byte, 2*len(l.in)))
	}
	if err := l.nc.SetReadDeadline(deadline); err != nil {
		return err
	}
	l.mu.Lock()
	if l.draining && l.idle {
		// drain was called before the deadline above was set.
		l.mu.Unlock()
		return os.ErrDeadlineExceeded
	}
	l.mu.Unlock()
	l.prepareCharge()
	n, err := l.nc.Read(l.in[l.b:])
	l.b += n
	if n > 0 {
		return nil
	}
	if err != nil {
		return err
	}
	return io.ErrNoProgress
}

// read serves the engine.
func (l *link) read(v *view, p []byte) (int, error) {
	l.mu.Lock()
	mine := l.view == v
	dead := l.closed || l.muted
	l.mu.Unlock()
	if mine && dead && l.mode == modeChunk {
		// The engine would treat EOF as the end of the chunk.
		l.mode = modeCommand
		return 0, errCut
	}
	if !mine || dead {
		return 0, io.EOF
	}
	if len(l.pending) > 0 {
		n := copy(p, l.pending)
		l.pending = l.pending[n:]
		return n, nil
	}
	switch l.mode {
	case modeChunk:
		return l.readChunk(p)
	case modeData:
		l.mu.Lock()
		agreed := l.code == 354
		l.mu.Unlock()
		if agreed {
			// The client was asked for a message that was never read, so the next bytes are
			// not a command.
			l.bye(421, "4.3.0 closing connection")
			return 0, errCut
		}
		l.mode = modeCommand
	}
	if err := l.readCommand(v); err != nil {
		return 0, err
	}
	n := copy(p, l.pending)
	l.pending = l.pending[n:]
	return n, nil
}

// readCommand reads command lines until there is one for the engine.
func (l *link) readCommand(v *view) error {
	l.mu.Lock()
	code, verb := l.code, l.verb
	l.mu.Unlock()
	response := verb == "AUTH" && code == 334
	if verb == "DATA" || verb == "BDAT" {
		l.flush() // send the reply to a message at once
	}
	if len(l.in) > commandBuffer && l.b-l.a <= commandBuffer {
		// Release the large buffer of a message or long line.
		l.swapBuffer(make([]byte, commandBuffer))
	}
	for {
		line, err := l.readLine(response)
		if err != nil {
			return err
		}
		if err := l.chargeCommand(line); err != nil {
			l.mute()
			return io.EOF
		}
		if response {
			if line == nil {
				return l.replyAndClose(500, "5.5.6 authentication exchange line is too long")
			}
			l.setEngineInput("AUTH", line)
			return nil
		}
		if ok, err := l.dispatchCommand(v, line); ok || err != nil {
			return err
		}
	}
}

// setEngineInput makes line the engine's next input and records the verb being answered.
func (l *link) setEngineInput(verb string, line []byte) {
	l.mu.Lock()
	l.verb = verb
	l.code = 0
	l.first = true
	l.mu.Unlock()
	l.pending = append(append(l.pending[:0], line...), '\r', '\n')
}

// replyAndClose answers and ends the connection.
func (l *link) replyAndClose(code int, text string) error {
	l.bye(code, text)
	return io.EOF
}

// refuseCommand answers a command that the engine does not get to see.
func (l *link) refuseCommand(code int, text string) (bool, error) {
	l.bad++
	if l.bad > maxBad {
		return false, l.replyAndClose(421, "4.7.0 too many errors")
	}
	l.reply(code, text)
	return false, nil
}

// dispatchCommand looks at one command line and reports whether the engine gets it.
func (l *link) dispatchCommand(v *view, line []byte) (bool, error) {
	if line == nil {
		return l.refuseCommand(500, "5.5.2 line is too long")
	}
	if bytes.IndexByte(line, 0) >= 0 || bytes.IndexByte(line, '\r') >= 0 {
		return l.refuseCommand(500, "5.5.2 control character in command")
	}
	// RFC 5321 section 4.1.1 tolerates trailing white space; the engine does not.
	line = bytes.TrimRight(line, " \t")
	verb := strings.ToUpper(string(line[:min(len(line), 4)]))
	switch verb {
	case "STAR":
		// Require the exact word. The engine would accept any word with this prefix.
		if !strings.EqualFold(strings.TrimSpace(string(line)), "STARTTLS") {
			return l.refuseCommand(501, "5.5.4 STARTTLS has no parameters")
		}
		return false, l.startTLS(v)
	case "BDAT":
		// The bytes follow whatever the answer is (RFC 3030 section 2), so a size that
		// cannot be read leaves no way to find the next command.
		n, ok := chunkSize(line)
		if !ok {
			return false, l.replyAndClose(501, "5.5.4 BDAT needs a size")
		}
		if n > 0 {
			l.mode = modeChunk
			l.chunk = n
			l.startData()
		}
	case "RCPT":
		line = completePostmaster(line, l.srv.config().PostmasterDomain)
	case "HELO", "EHLO", "LHLO":
		l.plain = verb == "HELO"
	case "DATA":
		// If the engine agrees, it calls the session, which calls readData.
		l.mode = modeData
	}
	if l.srv.config().Role == Submission {
		line = completePath(line)
	}
	l.setEngineInput(verb, line)
	return true, nil
}

// completePostmaster adds a domain to RCPT TO:<postmaster>, which a server must accept (RFC 5321
// section 4.5.1). It returns any other line unchanged.
func completePostmaster(line []byte, domain string) []byte {
	const bare = "<postmaster>"
	start := bytes.IndexByte(line, '<')
	end := start + len(bare)
	if start < 0 || end > len(line) || !strings.EqualFold(string(line[start:end]), bare) {
		return line
	}
	return slices.Concat(line[:start], []byte("<postmaster@"+domain+">"), line[end:])
}

// chunkSize reads a BDAT command just as the engine does.
func chunkSize(line []byte) (int64, bool) {
	if len(line) < 6 || line[4] != ' ' {
		return 0, false
	}
	f := strings.Fields(string(line[5:]))
	isLast := len(f) == 2 && strings.EqualFold(f[1], "LAST")
	if len(f) != 1 && !isLast {
		return 0, false
	}
	n, err := strconv.ParseUint(f[0], 10, 32)
	return int64(n), err == nil
}

// readLine reads a line and strips its line end. It skips an overlong line and returns
// nil. A bare LF also ends a command: a person may type one, and it is harmless here,
// unlike at the end of data.
func (l *link) readLine(response bool) ([]byte, error) {
	deadline := time.Now().Add(l.srv.config().CommandTimeout)
	if l.receiving.Load() {
		deadline = l.dataDeadline() // other commands between chunks earn no time
	}
	scanned, skipped := 0, 0
	for {
		if i := bytes.IndexByte(l.in[l.a+scanned:l.b], '\n'); i >= 0 {
			line := l.in[l.a : l.a+scanned+i]
			l.a += scanned + i + 1
			if skipped > 0 {
				return nil, nil
			}
			line = bytes.TrimSuffix(line, []byte{'\r'})
			if len(line) > chooseLineLimit(line, response) {
				return nil, nil
			}
			return line, nil
		}
		scanned = l.b - l.a
		limit := chooseLineLimit(l.in[l.a:l.b], response) + len("\r\n")
		if skipped > 0 || scanned > limit {
			skipped += scanned
			l.a, l.b, scanned = 0, 0, 0
			if skipped > maxSkip {
				return nil, l.replyAndClose(421, "4.7.0 line is too long")
			}
		}
		if err := l.awaitInput(deadline); err != nil {
			return nil, err
		}
	}
}

// chooseLineLimit returns the greatest length of a line, without its end. response is set for a
// line within an AUTH exchange.
func chooseLineLimit(line []byte, response bool) int {
	if response || authLine(line) {
		return maxAuthLine
	}
	return maxLine
}

func authLine(line []byte) bool {
	return len(line) > 5 && strings.EqualFold(string(line[:5]), "AUTH ")
}

// awaitInput reads more of a command, and ends the connection if there is none.
func (l *link) awaitInput(deadline time.Time) error {
	l.mu.Lock()
	l.idle = true
	l.mu.Unlock()
	err := l.fillBuffer(deadline)
	l.mu.Lock()
	l.idle = false
	draining := l.draining
	l.mu.Unlock()
	switch {
	case err == nil:
		return nil
	case draining:
		return l.replyAndClose(421, "4.3.2 shutting down")
	case errors.Is(err, os.ErrDeadlineExceeded) && l.receiving.Load():
		l.tooSlow()
	case errors.Is(err, os.ErrDeadlineExceeded):
		return l.replyAndClose(421, "4.4.2 timeout")
	}
	l.mute()
	return io.EOF
}

// drain makes the link close before the next command (RFC 5321 section 3.8).
func (l *link) drain() {
	l.mu.Lock()
	l.draining = true
	idle := l.idle
	l.mu.Unlock()
	if idle {
		// fillBuffer checks draining after idle is set and before it reads.
		if err := l.raw.SetReadDeadline(time.Unix(1, 0)); err != nil {
			l.srv.config().Log.Debug("smtp: drain", "err", err)
		}
	}
}

// startTLS performs the handshake and starts a new session, because RFC 3207 section
// 4.2 requires discarding all earlier state.
func (l *link) startTLS(v *view) error {
	if l.srv.config().TLS == nil || l.tls != nil {
		_, err := l.refuseCommand(502, "5.5.1 STARTTLS is not available")
		return err
	}
	if l.a != l.b {
		// If plaintext commands after STARTTLS were answered under TLS, the client would
		// mistake them for protected ones.
		return l.replyAndClose(501, "5.5.1 nothing may follow STARTTLS")
	}
	l.reply(220, "2.0.0 ready for TLS")
	l.flush()
	if err := l.handshake(); err != nil {
		l.mute() // the client could not read a reply
		return io.EOF
	}
	next := &view{l: l, quiet: true}
	l.mu.Lock()
	l.view = next
	l.verb = ""
	l.code = 0
	l.first = true
	l.mu.Unlock()
	l.authFail = 0
	if !l.srv.passToEngine(next) {
		l.close()
	}
	return io.EOF // to the old session
}

// handshake puts TLS over the connection.
func (l *link) handshake() error {
	t := tls.Server(l.raw, l.srv.config().TLS)
	if err := l.raw.SetDeadline(time.Now().Add(l.srv.config().HandshakeTimeout)); err != nil {
		return err
	}
	if err := t.Handshake(); err != nil {
		l.srv.stats.handshakes.Add(1)
		return err
	}
	state := t.ConnectionState()
	l.mu.Lock()
	l.nc, l.tls = t, &state
	l.mu.Unlock()
	return l.raw.SetDeadline(time.Time{})
}
