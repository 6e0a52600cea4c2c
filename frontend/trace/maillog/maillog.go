// Package maillog writes the mail log: one line per message and per login, in the
// key=value format of the node's other log lines.
//
// Lines are collected for up to 100 ms and written together, so a delivery or a
// login makes no system call for its line and never waits for a slow log reader.
// A node that is killed loses the lines of that last interval.
package maillog

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"altmail.se/altmail/mailstore"
)

// Addresses selects how mail addresses and user names appear in the log.
type Addresses string

// The values of the setting log.addresses.
const (
	Pseudonymous Addresses = "pseudonymous" // a keyed hash, the same on every node
	Plain        Addresses = "plain"
	Off          Addresses = "off"
)

const (
	flushAfter = 100 * time.Millisecond
	maxPending = 4 << 20 // bytes waiting for the writer; further lines are dropped
	maxAddress = 320     // bytes of an address that are logged or hashed
)

// Log is a mail log. It is safe for concurrent use. A nil *Log logs nothing.
type Log struct {
	handler  slog.Handler
	out      batch
	mode     atomic.Value // Addresses
	key      [sha256.Size]byte
	refusals refusals
}

// New returns a log that writes whole lines to w. Pseudonyms are derived from secret.
func New(w io.Writer, mode Addresses, secret []byte) *Log {
	l := &Log{out: batch{w: w}, key: sha256.Sum256(append([]byte("altmail mail log"), secret...))}
	l.handler = slog.NewTextHandler(&l.out, nil)
	l.SetMode(mode)
	return l
}

// SetMode selects how later lines show addresses.
func (l *Log) SetMode(mode Addresses) { l.mode.Store(mode) }

// Line logs one event. Values are quoted where needed, so a client cannot forge a
// line. Put Remote first: filters can then match it before any text a client chose.
func (l *Log) Line(event string, attrs ...slog.Attr) {
	if l == nil {
		return
	}
	r := slog.NewRecord(time.Now(), slog.LevelInfo, event, 0)
	r.AddAttrs(attrs...)
	if err := l.handler.Handle(context.Background(), r); err != nil {
		l.out.dropped.Add(1)
	}
}

// Remote returns the attribute remote=IP, or remote=local for a unix socket.
func Remote(a net.Addr) slog.Attr {
	if t, ok := a.(*net.TCPAddr); ok {
		return slog.String("remote", t.IP.String())
	}
	return slog.String("remote", "local")
}

// Address returns the attribute for a mail address or user name, as the setting
// allows. With Off it returns the empty attribute, which Line omits.
func (l *Log) Address(key, address string) slog.Attr {
	if l == nil || l.mode.Load() == Off {
		return slog.Attr{}
	}
	if l.mode.Load() == Plain || address == "" {
		return slog.String(key, address[:min(len(address), maxAddress)])
	}
	return slog.String(key, l.Pseudonym(address))
}

// Host returns the attribute for another server's name, which hints at a recipient's
// domain. With Off or without a name it returns the empty attribute.
func (l *Log) Host(key, name string) slog.Attr {
	if l == nil || l.mode.Load() == Off || name == "" {
		return slog.Attr{}
	}
	return slog.String(key, name)
}

// Account returns the attribute account=ID, or the empty attribute with Off.
func (l *Log) Account(id mailstore.AccountID) slog.Attr {
	if l == nil || l.mode.Load() == Off {
		return slog.Attr{}
	}
	return slog.String("account", fmt.Sprintf("%016x", uint64(id)))
}

// Pseudonym returns the name under which an address is logged. Case is ignored.
func (l *Log) Pseudonym(address string) string {
	// The hash is truncated, so a key prefix is not open to length extension.
	b := append(make([]byte, 0, sha256.Size+maxAddress), l.key[:]...)
	sum := sha256.Sum256(append(b, strings.ToLower(address[:min(len(address), maxAddress)])...))
	return "~" + hex.EncodeToString(sum[:6])
}

// Flush writes the collected lines now.
func (l *Log) Flush() {
	if l != nil {
		l.summarizeRefusals()
		l.out.flush()
	}
}

// FlushWithin is like Flush, but waits at most limit for a stalled writer.
func (l *Log) FlushWithin(limit time.Duration) {
	if l == nil {
		return
	}
	b := &l.out
	b.mu.Lock()
	if b.written == nil {
		b.written = make(chan struct{})
		go b.flush()
	}
	written := b.written
	b.mu.Unlock()
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-written:
	case <-timer.C:
	}
}

// Dropped returns the number of lines lost because the writer failed or stalled.
func (l *Log) Dropped() uint64 { return l.out.dropped.Load() }

// batch collects lines and writes them in the background.
type batch struct {
	w       io.Writer
	dropped atomic.Uint64

	writing sync.Mutex // keeps batches in order; guards spare
	spare   []byte

	mu      sync.Mutex
	pending []byte
	lines   uint64
	written chan struct{} // if not nil, closed once pending is written
}

// Write adds one line.
func (b *batch) Write(line []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.pending)+len(line) > maxPending {
		return 0, io.ErrShortWrite
	}
	b.lines++
	if b.lines == 1 {
		time.AfterFunc(flushAfter, b.flush)
	}
	b.pending = append(b.pending, line...)
	return len(line), nil
}

func (b *batch) flush() {
	b.writing.Lock()
	defer b.writing.Unlock()
	b.mu.Lock()
	out, lines := b.pending, b.lines
	b.pending = b.spare[:0]
	b.lines = 0
	b.spare = out
	if b.written != nil {
		defer close(b.written)
		b.written = nil
	}
	b.mu.Unlock()
	if lines == 0 {
		return
	}
	if _, err := b.w.Write(out); err != nil {
		b.dropped.Add(lines)
	}
}
