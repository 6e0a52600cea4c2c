package transport

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"altmail.se/altmail/cluster"
)

// inlineMax is the number of request bytes in flight up to which a caller writes to
// the connection directly. That much always fits in the socket buffer, so the caller's
// deadline holds even if the peer has stopped reading.
const inlineMax = 32 << 10

// stuckWrite is how long a timed-out caller waits for a write to release its buffers
// before it closes the connection.
const stuckWrite = time.Second

// Call sends req, given in parts, to a node and waits for its answer, within
// ctx, whose deadline is sent along. The parts must not change until it
// returns. The error is ErrNotSent, ErrUnknown, cluster.ErrTooLarge (nothing was
// sent), or a RemoteError. While the call or those before it move bytes, it reports
// progress to ctx.
func (t *Transport) Call(ctx context.Context, to cluster.NodeID, m cluster.Method, req ...[]byte) ([]byte, error) {
	if to == t.cfg.Self {
		return t.callSelf(ctx, m, req)
	}
	if err := ctx.Err(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotSent, err)
	}
	size := 0
	for _, p := range req {
		size += len(p)
	}
	if size > maxPayload(m) {
		return nil, fmt.Errorf("%w: request of %d bytes", cluster.ErrTooLarge, size)
	}
	p := t.peer(to)
	p.sent.Add(1)
	c, err := t.laneConn(ctx, p, laneOf(m))
	if err != nil {
		p.failed.Add(1)
		return nil, fmt.Errorf("%w to node %s: %w", ErrNotSent, to, err)
	}
	resp, err := c.call(ctx, m, size, req)
	if err != nil {
		p.failed.Add(1)
	}
	return resp, err
}

// callSelf runs the handler in the caller's goroutine.
func (t *Transport) callSelf(ctx context.Context, m cluster.Method, req [][]byte) ([]byte, error) {
	h := t.handler(m)
	if h == nil {
		return nil, ErrNoMethod
	}
	t.running.enter()
	defer t.running.leave()
	if t.draining.Load() {
		return nil, cluster.ErrStopped
	}
	var b []byte
	if len(req) == 1 {
		b = req[0]
	} else {
		for _, p := range req {
			b = append(b, p...)
		}
	}
	return h(ctx, t.cfg.Self, b)
}

// clientConn carries our calls to a peer.
type clientConn struct {
	t       *Transport
	p       *peer
	c       *secureConn
	r       *bufio.Reader
	w       *frameWriter
	limit   laneLimit
	credits *semaphore.Weighted
	ended   chan struct{} // closed when no call can be made any more

	bytes    atomic.Int64 // size of the requests whose callers are waiting
	reported time.Time    // of the last progress; only the reader uses it

	mu      sync.Mutex
	err     error // why it ended
	lastID  uint64
	pending map[uint64]pendingCall
	pinged  time.Time
}

// pendingCall is a request that awaits its response. It keeps its flow control credit
// until the server answers, even if the caller has left, because the server counts it
// until then.
type pendingCall struct {
	call   *call // nil if the caller waits no more
	weight int64
}

// call is one request in flight.
type call struct {
	ctx  context.Context
	done chan struct{} // gets one value when the answer or the end is here
	resp []byte
	err  error
	lost bool // the connection ended first
}

var callPool = sync.Pool{New: func() any { return &call{done: make(chan struct{}, 1)} }}

// recycle clears a call and returns it to callPool. Its channel must be empty.
func (k *call) recycle() {
	*k = call{done: k.done}
	callPool.Put(k)
}

func (t *Transport) newClientConn(ctx context.Context, p *peer, ln lane) (*clientConn, error) {
	sc, err := t.dial(ctx, p.id, alpnRPC)
	if err != nil {
		return nil, err
	}
	c := &clientConn{
		t:       t,
		p:       p,
		c:       sc,
		r:       bufio.NewReaderSize(sc, readBuffer),
		w:       newFrameWriter(sc),
		ended:   make(chan struct{}),
		pending: make(map[uint64]pendingCall),
	}
	if err := c.exchangeHello(ctx, ln); err != nil {
		t.closeRegistered(sc)
		return nil, fmt.Errorf("greeting of node %s: %w", p.id, classifyRefusal(err))
	}
	p.recordContact(time.Now())
	writeFrames := func() { c.failCalls(c.w.run()) }
	for _, task := range []func(){writeFrames, c.readReplies, c.keepAlive} {
		if !t.spawn(task) {
			c.failCalls(cluster.ErrStopped)
			return nil, cluster.ErrStopped
		}
	}
	return c, nil
}

// exchangeHello names the lane and takes the limits from the server's hello. In TLS 1.3 the
// server may still refuse our certificate when our side of the handshake is done. Its hello
// says that it did not.
func (c *clientConn) exchangeHello(ctx context.Context, ln lane) error {
	if end, ok := ctx.Deadline(); ok {
		if err := c.c.SetReadDeadline(end); err != nil {
			return err
		}
	}
	if err := sendHello(c.w, hello{version: helloVersion, lane: ln}); err != nil {
		return err
	}
	h, err := readHello(c.r)
	if err != nil {
		return err
	}
	if h.calls < 1 || h.bytes < h.calls {
		return fmt.Errorf("%w: hello allows nothing", ErrProtocol)
	}
	c.limit = laneLimit{calls: int(h.calls), bytes: int(h.bytes)}
	c.credits = semaphore.NewWeighted(int64(h.bytes))
	return c.c.SetReadDeadline(time.Time{})
}

func (c *clientConn) isClosed() bool {
	select {
	case <-c.ended:
		return true
	default:
		return false
	}
}

// failCalls fails all calls. Only the first call of it counts.
func (c *clientConn) failCalls(err error) {
	c.mu.Lock()
	if c.err != nil {
		c.mu.Unlock()
		return
	}
	if err == nil {
		err = errWriterStopped
	}
	c.err = err
	close(c.ended)
	pending := c.pending
	c.pending = nil
	// No batch starts after stop, so unsent frames stay unsent.
	c.w.stop()
	for _, pc := range pending {
		if pc.call != nil {
			pc.call.lost = true
			pc.call.done <- struct{}{}
		}
		c.credits.Release(pc.weight)
	}
	c.mu.Unlock()
	c.t.closeRegistered(c.c)
}

// call sends a request of size bytes and waits for its response.
func (c *clientConn) call(ctx context.Context, m cluster.Method, size int, req [][]byte) ([]byte, error) {
	weight := c.limit.requestCredit(size)
	if err := c.credits.Acquire(ctx, weight); err != nil {
		return nil, c.notSent(fmt.Errorf("too much in flight: %w", err))
	}
	timeout, err := timeoutMillis(ctx)
	if err != nil {
		c.credits.Release(weight)
		return nil, c.notSent(err)
	}
	frameSize := int64(size) + headerSize
	inFlight := c.bytes.Add(frameSize)
	defer c.bytes.Add(-frameSize)

	k := callPool.Get().(*call)
	defer k.recycle()
	k.ctx = ctx
	id, isAlone, err := c.registerCall(k, weight)
	if err != nil {
		c.credits.Release(weight)
		return nil, c.notSent(err)
	}

	h := header{kind: kindRequest, method: m, size: uint32(size), id: id, timeout: timeout}
	inline := isAlone && inFlight <= inlineMax
	queued, err := c.w.send(&h, req, inline, true)
	if err != nil { // the connection is ending
		if !c.forgetCall(id, true) {
			<-k.done // failCalls was faster, and its signal must not stay in the pool
		}
		return nil, c.notSent(err)
	}
	return c.awaitResponse(ctx, k, id, queued)
}

// timeoutMillis returns the time until the deadline of ctx, rounded up, or 0 if there is no deadline.
func timeoutMillis(ctx context.Context) (uint32, error) {
	end, ok := ctx.Deadline()
	if !ok {
		return 0, nil
	}
	left := time.Until(end).Milliseconds() + 1
	if left <= 0 {
		return 0, context.DeadlineExceeded
	}
	return uint32(min(left, math.MaxUint32)), nil
}

// registerCall makes a call pending, and reports whether it is the only one. From then on, its credit
// is released by whoever answers or removes the call. It fails if the connection has ended.
func (c *clientConn) registerCall(k *call, weight int64) (id uint64, isAlone bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return 0, false, c.err
	}
	c.lastID++
	c.pending[c.lastID] = pendingCall{call: k, weight: weight}
	return c.lastID, len(c.pending) == 1, nil
}

// awaitResponse waits until a queued request is answered, the connection ends or ctx ends.
func (c *clientConn) awaitResponse(ctx context.Context, k *call, id uint64, queued queuedFrame) ([]byte, error) {
	select {
	case <-k.done:
	case <-ctx.Done():
		if c.forgetCall(id, false) {
			return nil, c.abandonCall(id, queued, ctx.Err())
		}
		<-k.done // the answer was faster
	}
	c.waitWritten(queued)
	if !k.lost {
		return k.resp, k.err
	}
	if c.w.mayHaveSent(queued) {
		return nil, fmt.Errorf("%w: node %s: connection lost: %w", ErrUnknown, c.p.id, c.err)
	}
	return nil, c.notSent(c.err)
}

func (c *clientConn) notSent(cause error) error {
	return fmt.Errorf("%w to node %s: %w", ErrNotSent, c.p.id, cause)
}

// forgetCall makes a pending call ownerless, or removes it if unsent is set. It returns false
// if the call has been answered or the connection has ended.
func (c *clientConn) forgetCall(id uint64, unsent bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	pc, ok := c.pending[id]
	if !ok {
		return false
	}
	if unsent {
		delete(c.pending, id)
		c.credits.Release(pc.weight)
	} else {
		c.pending[id] = pendingCall{weight: pc.weight}
	}
	return true
}

// abandonCall ends a call whose caller waits no more.
func (c *clientConn) abandonCall(id uint64, queued queuedFrame, cause error) error {
	if c.w.takeBack(queued) {
		c.forgetCall(id, true)
		return c.notSent(cause)
	}
	if _, err := c.w.send(&header{kind: kindCancel, id: id}, nil, false, false); err != nil {
		cause = errors.Join(cause, err)
	}
	c.waitWritten(queued)
	return fmt.Errorf("%w: node %s: %w", ErrUnknown, c.p.id, cause)
}

// waitWritten waits until the writer no longer uses the parts of a big frame. After a
// response that is immediate, unless the peer answered early or the connection has
// ended.
func (c *clientConn) waitWritten(queued queuedFrame) {
	if queued.big == nil || c.w.takeBack(queued) {
		return
	}
	select {
	case <-queued.big.written:
		return
	default:
	}
	timer := time.NewTimer(stuckWrite)
	defer timer.Stop()
	select {
	case <-queued.big.written:
		return
	case <-timer.C:
	case <-c.ended:
	}
	c.failCalls(errors.New("a write to another node is stuck"))
	<-queued.big.written // closing the connection ends the write
}

// readReplies hands out the answers until the connection ends.
func (c *clientConn) readReplies() {
	for {
		if err := c.readFrame(); err != nil {
			c.failCalls(err)
			if errors.Is(err, ErrProtocol) {
				c.t.log.warn("rpc connection closed", "node", c.p.id.String(), "err", err)
			}
			return
		}
	}
}

func (c *clientConn) readFrame() error {
	h, err := readHeader(c.r)
	if err != nil {
		return err
	}
	c.p.recordContact(time.Now())
	switch h.kind {
	case kindPong:
		c.mu.Lock()
		pinged := c.pinged
		c.pinged = time.Time{}
		c.mu.Unlock()
		if !pinged.IsZero() {
			c.p.rtt.Store(int64(time.Since(pinged)))
		}
		return nil
	case kindAlive:
		c.reportProgress(0)
		return nil
	case kindResponse, kindError:
		return c.readResponse(h)
	default:
		return fmt.Errorf("%w: frame of kind %d from a server", ErrProtocol, h.kind)
	}
}

// readResponse reads the payload of a response and passes it to the caller.
func (c *clientConn) readResponse(h header) error {
	c.mu.Lock()
	if c.err != nil { // the last frames of a connection that was given up
		err := c.err
		c.mu.Unlock()
		return err
	}
	pc, ok := c.pending[h.id]
	if ok {
		// The server has released the credit. The call stays pending until the whole
		// response is read, so that its caller can still abandon it.
		c.credits.Release(pc.weight)
		pc.weight = 0
		c.pending[h.id] = pc
	}
	c.mu.Unlock()
	if !ok {
		return fmt.Errorf("%w: answer to no call", ErrProtocol)
	}

	var resp []byte
	if pc.call != nil {
		resp = make([]byte, h.size)
	}
	if err := c.readPayload(h, resp); err != nil {
		return err // ending the connection also notifies the caller
	}
	c.mu.Lock()
	k := c.pending[h.id].call
	delete(c.pending, h.id)
	c.mu.Unlock()
	if k == nil {
		return nil
	}
	if h.kind == kindError {
		k.err = remoteError(c.p.id, h.code, resp)
	} else {
		k.resp = resp
	}
	k.done <- struct{}{}
	return nil
}

// readPayload reads the payload of a response into resp, or discards it if resp is nil.
func (c *clientConn) readPayload(h header, resp []byte) (err error) {
	movesBodies := laneOf(h.method) != laneControl
	for at := 0; at < int(h.size); at += readBuffer {
		if movesBodies && at > 0 {
			c.reportProgress(0) // any other response may wait behind this one
		}
		n := min(readBuffer, int(h.size)-at)
		if resp == nil {
			_, err = c.r.Discard(n)
		} else {
			_, err = io.ReadFull(c.r, resp[at:at+n])
		}
		if err != nil {
			return err
		}
	}
	if movesBodies {
		c.reportProgress(h.id)
	}
	return nil
}

// reportProgress reports progress to the calls with an id above after, a few times in each ping interval.
func (c *clientConn) reportProgress(after uint64) {
	if time.Since(c.reported) < c.t.cfg.ping/10 {
		return
	}
	c.reported = time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, pc := range c.pending {
		if id > after && pc.call != nil {
			cluster.ReportProgress(pc.call.ctx)
		}
	}
}

// maxSilent is the number of ping intervals for which a peer may be silent.
const maxSilent = 2

// keepAlive sends pings and closes the connection if nothing arrives within maxSilent
// intervals. A ping may queue behind a large frame on a slow link. Outgoing bytes then
// count as progress, and the server sends kindAlive while it reads the frame. The
// server relies on the pings too.
func (c *clientConn) keepAlive() {
	// Each interval ends on a beat, so a ping needs no wake-up of its own.
	step := c.t.cfg.ping / 10
	least := c.t.cfg.ping - step/2
	raw := c.c.raw
	var ping queuedFrame
	silent := 0 // intervals since the ping went out
	needsPing := true
	for {
		if needsPing {
			c.mu.Lock()
			c.pinged = time.Now()
			c.mu.Unlock()
			var err error
			ping, err = c.w.send(&header{kind: kindPing}, nil, false, false)
			if err != nil {
				c.failCalls(err)
				return
			}
			silent = 0
		}
		in, out := raw.in.Load(), raw.out.Load()
		select {
		case <-time.After(least + cluster.Until(time.Now().Add(least), step)):
		case <-c.ended:
			return
		case <-c.t.ctx.Done():
			c.failCalls(cluster.ErrStopped)
			return
		}
		switch {
		case raw.in.Load() != in:
			needsPing = true
			continue
		case c.w.mayHaveSent(ping):
			silent++
		case raw.out.Load() == out:
			silent = maxSilent // the ping is stuck, and nothing else goes out either
		}
		if silent >= maxSilent {
			c.failCalls(fmt.Errorf("node %s is silent", c.p.id))
			return
		}
		needsPing = false
	}
}
