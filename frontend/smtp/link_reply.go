package smtp

import (
	"bytes"
	"fmt"
	"net"
	"strconv"
	"time"
)

// reply queues a reply of the link's own.
func (l *link) reply(code int, text string) {
	l.mu.Lock()
	if !l.muted {
		l.out = strconv.AppendInt(l.out, int64(code), 10)
		l.out = append(l.out, ' ')
		l.out = append(l.out, text...)
		l.out = append(l.out, "\r\n"...)
	}
	l.mu.Unlock()
}

// bye sends a last reply; whatever the engine says after it is dropped.
func (l *link) bye(code int, text string) {
	l.reply(code, text)
	l.mute()
}

func (l *link) mute() {
	l.mu.Lock()
	l.muted = true
	l.mu.Unlock()
}

// writeReplies queues replies line by line. The link sends them when it next waits for the
// client, so a pipelined batch or a long EHLO reply needs one packet (RFC 2920 section
// 3.2).
func (l *link) writeReplies(v *view, p []byte) (int, error) {
	full, err := l.bufferReply(v, p)
	if full {
		// LMTP's per-recipient replies can exceed the buffer. flush gives up on a client
		// that does not read them.
		l.flush()
	}
	return len(p), err
}

// bufferReply buffers reply bytes and reports whether they must be sent now.
func (l *link) bufferReply(v *view, p []byte) (full bool, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return false, net.ErrClosed
	}
	if l.view != v || l.muted {
		return false, nil
	}
	l.partialReply = append(l.partialReply, p...)
	for {
		i := bytes.IndexByte(l.partialReply, '\n')
		if i < 0 {
			break
		}
		l.queueLine(v, l.partialReply[:i+1])
		l.partialReply = append(l.partialReply[:0], l.partialReply[i+1:]...)
	}
	return len(l.out) > maxOut, nil
}

// queueLine queues one reply line and replaces the engine's hard-coded texts.
func (l *link) queueLine(v *view, line []byte) {
	first := l.first
	last := len(line) < 4 || line[3] != '-'
	l.first = last
	if last {
		l.code, _ = strconv.Atoi(string(line[:min(3, len(line))]))
	}
	if v.quiet {
		v.quiet = !last
		return
	}
	switch {
	case l.verb == "MAIL" && l.code == 250 && last:
		line = []byte("250 2.1.0 sender ok\r\n")
	case l.verb == "RCPT" && l.code == 250 && last:
		line = []byte("250 2.1.5 recipient ok\r\n")
	case l.verb == "AUTH" && bytes.HasPrefix(line, []byte("454 4.7.0 Invalid base64")):
		// RFC 4954 section 4.
		line = []byte("501 5.5.2 not base64\r\n")
	case l.verb == "EHLO" || l.verb == "LHLO":
		line = l.replaceLimit(line)
	}
	l.out = append(l.out, line...)
	if first && !last && l.verb == "EHLO" {
		l.announceTLS()
	}
}

// replaceLimit puts the configured limit into the SIZE or LIMITS line of the engine's reply to EHLO.
func (l *link) replaceLimit(line []byte) []byte {
	keyword := bytes.TrimRight(line[min(4, len(line)):], "\r\n")
	switch {
	case string(keyword) == "SIZE":
		return fmt.Appendf(nil, "%sSIZE %d\r\n", line[:4], l.srv.config().MaxMessage)
	case bytes.HasPrefix(keyword, []byte("LIMITS ")):
		return fmt.Appendf(nil, "%sLIMITS RCPTMAX=%d\r\n", line[:4], l.srv.config().MaxRecipients)
	}
	return line
}

// announceTLS queues the extensions that depend on TLS, of which the engine knows nothing.
func (l *link) announceTLS() {
	if l.tls == nil && l.srv.config().TLS != nil {
		l.out = append(l.out, "250-STARTTLS\r\n"...)
	}
	if l.tls != nil && l.srv.engine.EnableREQUIRETLS {
		l.out = append(l.out, "250-REQUIRETLS\r\n"...)
	}
}

// flush sends the queued replies.
func (l *link) flush() {
	l.mu.Lock()
	out := l.out
	l.out = nil
	closed, nc := l.closed, l.nc
	l.mu.Unlock()
	if len(out) == 0 || closed {
		return
	}
	// After an error the client is gone, and the next read fails too.
	if err := nc.SetWriteDeadline(time.Now().Add(l.srv.config().WriteTimeout)); err != nil {
		l.mute()
		return
	}
	if _, err := nc.Write(out); err != nil {
		l.mute()
	}
}
