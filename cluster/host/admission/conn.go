package admission

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"sync/atomic"
	"syscall"
	"time"
)

// Conn is an admitted connection. The methods that protocols call to report its state do nothing
// for a nil Conn, which stands for a connection without a Gate.
type Conn struct {
	net.Conn
	gate     *Gate
	service  *Service
	ip       netip.Addr
	isPeer   bool
	isShared bool // it comes from this host or a trusted server, which speak for many clients
	ctx      context.Context
	cancel   context.CancelFunc

	isStranger atomic.Bool  // changed only under Gate.mu
	inTransfer atomic.Bool  // see SetTransfer
	isBusy     atomic.Bool  // see RecordRequest
	isQueued   atomic.Bool  // its login has waited for hangUpEvery
	hasSpoken  atomic.Bool  // the client has sent something
	waits      atomic.Int32 // calls of Read and Write in progress
	progress   atomic.Int64 // when it last did something useful, as time since epoch

	// Gate.mu guards the rest.
	counted  bool
	networks [levels]*network // nil where it is not counted
	places   int
	received int           // bytes since the last progress
	work     time.Duration // charged since then
	// pending is the part of work that waits in Read. It is returned if it is never done.
	pending time.Duration
}

// epoch is the origin of Conn.progress. It has a reading of the monotonic clock.
var epoch = time.Now()

// Find returns the admitted connection that c is, or that is under its TLS, or else nil.
func Find(c net.Conn) *Conn {
	if secure, ok := c.(*tls.Conn); ok {
		c = secure.NetConn()
	}
	admitted, _ := c.(*Conn)
	return admitted
}

type connKey struct{}

// WithConn returns a context that carries a connection. It fits http.Server.ConnContext.
func WithConn(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, Find(c))
}

// FromContext returns the connection of WithConn, or nil.
func FromContext(ctx context.Context) *Conn {
	c, _ := ctx.Value(connKey{}).(*Conn)
	return c
}

// Context ends when the connection is closed. A protocol that waits on behalf of a stranger must
// use it, or an evicted connection would keep its memory.
func (c *Conn) Context() context.Context {
	if c == nil {
		return context.Background()
	}
	return c.ctx
}

// RecordLogin reports that the client has authenticated. It is no stranger any more, and its
// network gets back what it was charged. The protocol must bound the connections of each account.
func (c *Conn) RecordLogin() {
	if c == nil {
		return
	}
	c.gate.mu.Lock()
	defer c.gate.mu.Unlock()
	c.addWork(c.pending - c.work)
	c.gate.removeStranger(c)
}

// RecordLogout makes the client a stranger again. At a limit, that may close the connection.
func (c *Conn) RecordLogout() {
	if c == nil {
		return
	}
	var victims []victim
	c.gate.mu.Lock()
	if c.counted && !c.isStranger.Load() {
		c.gate.addStranger(c)
		victims = c.gate.makeRoom(c, c.gate.cfg.Limits())
	}
	c.gate.mu.Unlock()
	c.gate.closeVictims(victims)
}

// RecordMessage reports that a stranger has sent a message within the rate limits. Its network gets
// back what it was charged.
func (c *Conn) RecordMessage() {
	if c == nil || !c.isStranger.Load() {
		return
	}
	c.gate.mu.Lock()
	defer c.gate.mu.Unlock()
	c.addWork(c.pending - c.work)
	c.received = 0
	c.setPlaces(min(c.places, 1))
	c.recordProgress()
}

// SetTransfer says whether reads are for the data of a message, which the protocol bounds itself.
// They are not charged, and a stranger that keeps sending them is not idle.
func (c *Conn) SetTransfer(on bool) {
	if c != nil {
		c.inTransfer.Store(on)
	}
}

// RecordRequest reports that the client has sent its only request and waits for the answer. It is not
// idle then, although net/http keeps reading to notice a hang-up.
func (c *Conn) RecordRequest() {
	if c != nil {
		c.isBusy.Store(true)
	}
}

func (c *Conn) recordProgress() { c.progress.Store(int64(time.Since(epoch))) }

// isWaiting reports whether the server waits for the client, and not the reverse.
func (c *Conn) isWaiting() bool { return c.waits.Load() > 0 && !c.isBusy.Load() }

func (c *Conn) isIdle() bool {
	return c.isWaiting() && time.Since(epoch)-time.Duration(c.progress.Load()) >= patience
}

// setPlaces changes the places that the connection takes in its networks. Gate.mu is held.
func (c *Conn) setPlaces(places int) {
	for _, n := range c.networks {
		if n != nil {
			n.places += places - c.places
		}
	}
	c.places = places
}

// addWork charges CPU time to the connection's networks, or returns it if cost is negative. It
// returns how long the connection has to wait. Gate.mu is held.
func (c *Conn) addWork(cost time.Duration) (pause time.Duration) {
	if !c.isStranger.Load() || c.isPeer || c.isShared {
		return 0
	}
	now := time.Now()
	c.work += cost
	sitePause := c.networks[site].addWork(now, cost)
	if c.networks[home].addWork(now, cost) == 0 {
		sitePause = 0
	}
	return max(sitePause, c.networks[source].addWork(now, cost))
}

// Read implements net.Conn. It pauses if the stranger's network is over its share of the CPU.
func (c *Conn) Read(p []byte) (int, error) {
	if !c.isStranger.Load() {
		return c.Conn.Read(p)
	}
	c.waits.Add(1)
	defer c.waits.Add(-1)
	n, err := c.Conn.Read(p)
	if n == 0 {
		return 0, err
	}
	cost := estimateWork(n)
	if !c.hasSpoken.Swap(true) {
		cost += handshakeCost
	}
	if c.inTransfer.Load() {
		c.recordProgress()
		return n, err
	}
	if err := c.payForInput(n, cost); err != nil {
		return 0, err
	}
	return n, err
}

// Charge makes a stranger pay for n bytes that were read in a transfer but are no part of a
// message. Like Read, it may pause. After an error the connection is closed.
func (c *Conn) Charge(n int) error {
	if c == nil || !c.isStranger.Load() {
		return nil
	}
	return c.payForInput(n, estimateWork(n))
}

func (c *Conn) payForInput(n int, cost time.Duration) error {
	pause, limit := c.gate.chargeInput(c, n, cost)
	if pause == 0 {
		return nil
	}
	c.gate.reportLimit(LimitCPU, c.ip)
	if pause > limit || !c.awaitShare(pause) {
		return errors.Join(net.ErrClosed, c.Close())
	}
	return nil
}

// awaitShare pauses, and reports whether the connection may go on.
func (c *Conn) awaitShare(pause time.Duration) bool {
	select {
	case <-time.After(pause):
	case <-c.ctx.Done():
		return false
	}
	c.gate.mu.Lock()
	defer c.gate.mu.Unlock()
	c.pending = 0
	return true
}

// Write implements net.Conn.
func (c *Conn) Write(p []byte) (int, error) {
	if c.isStranger.Load() {
		c.waits.Add(1)
		defer c.waits.Add(-1)
	}
	return c.Conn.Write(p)
}

// Close implements net.Conn.
func (c *Conn) Close() error {
	c.gate.mu.Lock()
	c.gate.removeConn(c)
	c.gate.mu.Unlock()
	defer c.cancel() // a protocol that this wakes can send nothing more
	return c.Conn.Close()
}

// refuse closes a connection that is not counted any more. It first sends the reason, unless the
// client has spoken and may have begun TLS.
func (c *Conn) refuse(why error) {
	var err error
	if c.service.FormatRefusal != nil && !c.hasSpoken.Load() {
		err = c.sendLine(c.service.FormatRefusal(why))
	}
	if err = errors.Join(err, c.Close()); err != nil {
		c.gate.cfg.Log.Debug("could not say goodbye to a refused client", "service", c.service.Name, "err", err)
	}
}

// sendLine does not wait for a client that is not reading.
func (c *Conn) sendLine(line string) error {
	if err := c.SetWriteDeadline(time.Now().Add(10 * time.Millisecond)); err != nil {
		return err
	}
	_, err := c.Conn.Write([]byte(line))
	return err
}

// SyscallConn implements syscall.Conn, if the connection below does.
func (c *Conn) SyscallConn() (syscall.RawConn, error) {
	if under, ok := c.Conn.(syscall.Conn); ok {
		return under.SyscallConn()
	}
	return nil, errors.ErrUnsupported
}

// CloseWrite ends the server's direction, if the connection below can.
func (c *Conn) CloseWrite() error {
	if under, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return under.CloseWrite()
	}
	return errors.ErrUnsupported
}
