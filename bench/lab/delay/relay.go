// Package delay puts distance between programs on loopback, with TCP relays that hold
// every byte for half a round trip. It needs no privileges. It does not simulate loss,
// limited bandwidth or slow start.
package delay

import (
	"bytes"
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// One direction of a connection holds at most maxChunks reads of readSize bytes.
const (
	readSize  = 64 << 10
	maxChunks = 1024
)

// Relay forwards the connections to one address with a delay.
type Relay struct {
	Addr string // host:port at which it listens

	extra atomic.Int64 // see SetExtraRTT

	stop context.CancelFunc
	wg   sync.WaitGroup
	once sync.Once
	err  error // the first failure of the relay itself
}

// Listen starts a relay from addr to target, both host:port. rtt returns the round trip
// time of an accepted connection; an error refuses the connection. If the target is
// down, a caller sees its connection closed, not refused.
func Listen(addr, target string, rtt func(net.Conn) (time.Duration, error)) (*Relay, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	ctx, stop := context.WithCancel(context.Background())
	r := &Relay{Addr: l.Addr().String(), stop: stop}
	r.wg.Go(func() {
		<-ctx.Done()
		r.recordError(l.Close())
	})
	r.wg.Go(func() {
		for {
			caller, err := l.Accept()
			if err != nil {
				if ctx.Err() == nil {
					r.recordError(err)
					stop()
				}
				return
			}
			r.wg.Go(func() { r.recordError(r.serveCaller(ctx, caller, target, rtt)) })
		}
	})
	return r, nil
}

// Fixed returns an argument for Listen that gives every connection the same round trip.
func Fixed(rtt time.Duration) func(net.Conn) (time.Duration, error) {
	return func(net.Conn) (time.Duration, error) { return rtt, nil }
}

// SetExtraRTT lengthens the round trip of all connections, also of open ones, until the next call.
func (r *Relay) SetExtraRTT(rtt time.Duration) {
	r.extra.Store(int64(rtt))
}

// Close ends all connections. It returns the first failure of the relay itself, such as
// a lack of file descriptors. Connections that either end breaks are not failures.
func (r *Relay) Close() error {
	r.stop()
	r.wg.Wait()
	return r.err
}

func (r *Relay) recordError(err error) {
	if err != nil && !errors.Is(err, ErrNoCaller) {
		r.once.Do(func() { r.err = err })
	}
}

func (r *Relay) serveCaller(ctx context.Context, caller net.Conn, target string, rttOf func(net.Conn) (time.Duration, error)) error {
	defer caller.Close()
	accepted := time.Now()
	rtt, err := rttOf(caller)
	if err != nil {
		return err
	}
	dial := func() (net.Conn, error) { return new(net.Dialer).DialContext(ctx, "tcp", target) }
	return link{accepted, rtt, &r.extra, newPreciseTimer}.connect(ctx, caller, dial)
}

// timer waits for points in time. One goroutine uses it at a time.
type timer interface {
	sleepUntil(time.Time) error
	Close() error
}

// runtimeTimer uses the Go runtime's clock.
type runtimeTimer struct{}

func (runtimeTimer) Close() error { return nil }

func (runtimeTimer) sleepUntil(t time.Time) error {
	time.Sleep(time.Until(t))
	return nil
}

// link is one delayed connection.
type link struct {
	accepted time.Time
	rtt      time.Duration
	extra    *atomic.Int64 // nanoseconds that are added to rtt for now
	newTimer func() (timer, error)
}

// connect carries bytes both ways until both directions have ended, or ctx has. As in
// TCP's handshake, the caller can send after one round trip, and the target after one
// and a half.
func (l link) connect(ctx context.Context, caller net.Conn, dial func() (net.Conn, error)) error {
	var timers [2]timer
	for i := range timers {
		t, err := l.newTimer()
		if err != nil {
			return err
		}
		defer t.Close()
		timers[i] = t
	}
	if err := timers[0].sleepUntil(l.accepted.Add(l.rtt)); err != nil {
		return err
	}
	target, err := dial()
	if err != nil {
		return nil // the target is down, which the caller sees
	}
	defer target.Close()
	defer context.AfterFunc(ctx, func() {
		caller.Close()
		target.Close()
	})()
	back := make(chan error, 1)
	go func() { back <- l.copyDelayed(caller, target, timers[1], l.accepted.Add(l.rtt*3/2)) }()
	return errors.Join(l.copyDelayed(target, caller, timers[0], l.accepted), <-back)
}

// chunk is the result of one read. One without data is the end of the stream.
type chunk struct {
	data []byte
	read time.Time
}

// copyDelayed copies one direction. Each chunk arrives half a round trip after it was
// read, or after open if that is later. It returns only errors of the timer.
func (l link) copyDelayed(dst, src net.Conn, t timer, open time.Time) (err error) {
	chunks := make(chan chunk, maxChunks)
	go func() {
		defer close(chunks)
		for buf := make([]byte, readSize); ; {
			n, err := src.Read(buf)
			if n > 0 {
				chunks <- chunk{bytes.Clone(buf[:n]), time.Now()}
			}
			if err != nil {
				chunks <- chunk{nil, time.Now()}
				return
			}
		}
	}()
	broken := false
	for c := range chunks {
		if broken {
			continue // until the reader notices
		}
		if c.read.Before(open) {
			c.read = open
		}
		err = t.sleepUntil(c.read.Add((l.rtt + time.Duration(l.extra.Load())) / 2))
		if err != nil || !writeChunk(dst, c.data) {
			broken = true
			src.Close()
			dst.Close()
		}
	}
	return err
}

// writeChunk writes data, or ends the stream if there is none. It reports success.
func writeChunk(dst net.Conn, data []byte) bool {
	if data != nil {
		_, err := dst.Write(data)
		return err == nil
	}
	half, ok := dst.(interface{ CloseWrite() error })
	return ok && half.CloseWrite() == nil
}
