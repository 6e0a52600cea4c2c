package transport

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math/bits"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
)

// readBuffer holds decrypted bytes: two TLS records.
const readBuffer = 32 << 10

// serverConn answers the calls of one RPC connection.
type serverConn struct {
	t      *Transport
	c      *secureConn
	r      *bufio.Reader
	w      *frameWriter
	peer   *peer
	limit  laneLimit
	ctx    context.Context
	cancel context.CancelFunc

	mu     sync.Mutex
	calls  map[uint64]context.CancelFunc
	weight int64
}

// serveRPC serves an accepted connection until it ends.
func (t *Transport) serveRPC(sc *secureConn) {
	s := &serverConn{
		t:     t,
		c:     sc,
		r:     bufio.NewReaderSize(sc, readBuffer),
		w:     newFrameWriter(sc),
		peer:  t.peer(sc.peer),
		calls: make(map[uint64]context.CancelFunc),
	}
	s.ctx, s.cancel = context.WithCancel(t.ctx)
	t.mu.Lock()
	t.servers[s] = struct{}{}
	t.mu.Unlock()
	var writer sync.WaitGroup
	writer.Go(func() {
		// A failed write ends the reader too.
		if err := s.w.run(); err != nil {
			t.discardConn(sc)
		}
	})
	err := s.readFrames()
	s.w.stop()
	t.mu.Lock()
	delete(t.servers, s)
	t.mu.Unlock()
	s.cancel()
	t.closeRegistered(sc)
	writer.Wait()
	if errors.Is(err, ErrProtocol) {
		t.log.warn("rpc connection closed", "node", sc.peer.String(), "err", err)
	}
}

// closeWrite ends our direction once all answers are written.
func (s *serverConn) closeWrite() {
	s.w.flush()
	c, ok := s.c.raw.Conn.(interface{ CloseWrite() error })
	if !ok || c.CloseWrite() != nil {
		s.t.discardConn(s.c)
	}
}

// extendDeadline gives the client time until its next sign of life.
func (s *serverConn) extendDeadline() error {
	return s.c.SetReadDeadline(time.Now().Add(idlePings * s.t.cfg.ping))
}

func (s *serverConn) exchangeHello() error {
	if err := s.c.SetReadDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return err
	}
	h, err := readHello(s.r)
	if err != nil {
		return err
	}
	s.limit = laneLimits[h.lane]
	if h.lane == laneFetch {
		s.c.raw.paceWrites()
	}
	if err := s.extendDeadline(); err != nil {
		return err
	}
	out := hello{version: helloVersion, lane: h.lane, calls: uint32(s.limit.calls), bytes: uint32(s.limit.bytes)}
	return sendHello(s.w, out)
}

func sendHello(w *frameWriter, h hello) error {
	p := h.payload()
	_, err := w.send(&header{kind: kindHello, size: uint32(len(p))}, [][]byte{p}, true, false)
	return err
}

func readHello(r *bufio.Reader) (hello, error) {
	h, err := readHeader(r)
	if err != nil {
		return hello{}, err
	}
	if h.kind != kindHello {
		return hello{}, fmt.Errorf("%w: frame of kind %d before the hello", ErrProtocol, h.kind)
	}
	b := make([]byte, h.size)
	if _, err := io.ReadFull(r, b); err != nil {
		return hello{}, err
	}
	return parseHello(b)
}

func readHeader(r *bufio.Reader) (header, error) {
	b, err := r.Peek(headerSize)
	if err != nil {
		return header{}, err
	}
	h, err := parseHeader(b)
	if err != nil {
		return h, err
	}
	_, err = r.Discard(headerSize)
	return h, err
}

func (s *serverConn) readFrame() error {
	h, err := readHeader(s.r)
	if err != nil {
		return err
	}
	switch h.kind {
	case kindRequest:
		return s.readRequest(h)
	case kindCancel:
		s.mu.Lock()
		cancel := s.calls[h.id]
		s.mu.Unlock()
		if cancel != nil {
			cancel()
		}
		return nil
	case kindPing:
		s.peer.recordContact(time.Now())
		// The client pings regularly, so silence means that it is gone.
		if err := s.extendDeadline(); err != nil {
			return err
		}
		_, err := s.w.send(&header{kind: kindPong}, nil, false, false)
		return err
	default:
		return fmt.Errorf("%w: frame of kind %d from a client", ErrProtocol, h.kind)
	}
}

// readRequest reads a request and starts its handler.
func (s *serverConn) readRequest(h header) error {
	weight := s.limit.requestCredit(int(h.size))
	var ctx context.Context
	var cancel context.CancelFunc
	if h.timeout > 0 {
		ctx, cancel = context.WithTimeout(s.ctx, time.Duration(h.timeout)*time.Millisecond)
	} else {
		ctx, cancel = context.WithCancel(s.ctx)
	}
	s.mu.Lock()
	_, again := s.calls[h.id]
	over := s.weight+weight > int64(s.limit.bytes)
	if !again && !over {
		s.calls[h.id] = cancel
		s.weight += weight
	}
	s.mu.Unlock()
	if again || over {
		cancel()
		return fmt.Errorf("%w: more in flight than allowed, or an id used twice", ErrProtocol)
	}
	buf := getBuffer(int(h.size))
	if err := s.readPayload((*buf)[:h.size]); err != nil {
		cancel()
		return err
	}
	s.t.running.enter()
	s.t.wg.Add(1) // from a goroutine that is itself counted, so never after Wait
	go s.handleRequest(ctx, cancel, h, buf, weight)
	return nil
}

// readPayload reads a payload. While a large one comes in, the pings wait
// behind it; so its pieces count as pings and are answered as such.
func (s *serverConn) readPayload(b []byte) error {
	const piece = 256 << 10
	if len(b) <= piece {
		_, err := io.ReadFull(s.r, b)
		return err
	}
	last := time.Now()
	for len(b) > 0 {
		n, err := io.ReadFull(s.r, b[:min(piece, len(b))])
		if err != nil {
			return err
		}
		b = b[n:]
		if time.Since(last) < s.t.cfg.ping/2 {
			continue
		}
		last = time.Now()
		if err := s.extendDeadline(); err != nil {
			return err
		}
		if _, err := s.w.send(&header{kind: kindAlive}, nil, false, false); err != nil {
			return err
		}
	}
	return nil
}

// readFrames serves the connection, and returns the error that ends it.
func (s *serverConn) readFrames() error {
	if err := s.exchangeHello(); err != nil {
		return err
	}
	for {
		if err := s.readFrame(); err != nil {
			return err
		}
	}
}

// callHandler returns the response to a request.
func (s *serverConn) callHandler(ctx context.Context, method cluster.Method, req []byte) ([]byte, error) {
	handler := s.t.handler(method)
	if handler == nil {
		return nil, ErrNoMethod
	}
	if s.t.draining.Load() {
		return nil, cluster.ErrStopped
	}
	s.w.waitForBacklog()
	resp, err := handler(ctx, s.c.peer, req)
	if err != nil {
		return nil, err
	}
	if len(resp) > maxPayload(method) {
		return nil, fmt.Errorf("%w: response of %d bytes", cluster.ErrTooLarge, len(resp))
	}
	return resp, nil
}

// handleRequest answers a request, and returns its buffer and its credit.
func (s *serverConn) handleRequest(ctx context.Context, cancel context.CancelFunc, h header, buf *[]byte, weight int64) {
	defer s.t.wg.Done()
	defer s.t.running.leave()
	cluster.GrowStack()
	resp, err := s.callHandler(ctx, h.method, (*buf)[:h.size])
	cancel()
	putBuffer(buf)
	// The credit goes back before the answer can reach the client, which
	// spends it again at once.
	s.mu.Lock()
	delete(s.calls, h.id)
	s.weight -= weight
	alone := len(s.calls) == 0
	s.mu.Unlock()
	out := header{kind: kindResponse, method: h.method, id: h.id}
	if err != nil {
		out.kind, out.code = kindError, codeOf(err)
		resp = []byte(errorText(err))
	}
	out.size = uint32(len(resp))
	// A lone response is fastest when written here. Concurrent responses are cheaper in
	// one batched write.
	if _, err := s.w.send(&out, [][]byte{resp}, alone, false); err != nil {
		return // the connection, and thus the caller, is gone
	}
}

// Request buffers are pooled in powers of two from 1 KiB to 1 MiB; larger
// ones are left to the collector.
const (
	minClass = 10
	maxClass = 20
)

var bufferPools [maxClass - minClass + 1]sync.Pool

// getBuffer returns a buffer of at least n bytes. Its class is the next power of two.
func getBuffer(n int) *[]byte {
	class := max(minClass, bits.Len(uint(max(n, 1)-1)))
	if class > maxClass {
		b := make([]byte, n)
		return &b
	}
	if b, ok := bufferPools[class-minClass].Get().(*[]byte); ok {
		return b
	}
	b := make([]byte, 1<<class)
	return &b
}

func putBuffer(b *[]byte) {
	class := bits.Len(uint(len(*b))) - 1
	if class >= minClass && class <= maxClass && len(*b) == 1<<class {
		bufferPools[class-minClass].Put(b)
	}
}
