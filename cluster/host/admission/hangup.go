package admission

import (
	"context"
	"time"

	"golang.org/x/sys/unix"
)

// HandshakeTime is how long a mail client may take for a TLS handshake. A phone on a bad link needs
// several retransmissions, each of which doubles its wait.
const HandshakeTime = time.Minute

// hangUpEvery is how often a waiting client is checked for a hang-up. A script that closes its
// direction after its last command still gets a login that takes less than that.
const hangUpEvery = time.Second

// WatchLogin returns the context for a login that may have to wait. It ends with ctx, with the
// connection, and when the client hangs up. The caller must call stop when the wait is over.
func (c *Conn) WatchLogin(ctx context.Context) (_ context.Context, stop context.CancelFunc) {
	ctx, stop = context.WithCancel(ctx)
	if c != nil {
		go func() {
			defer stop()
			c.awaitHangUp(ctx)
		}()
	}
	return ctx, stop
}

func (c *Conn) awaitHangUp(ctx context.Context) {
	defer c.isQueued.Store(false)
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.ctx.Done():
			return
		case <-time.After(hangUpEvery):
		}
		if c.hasHungUp() {
			return
		}
		c.isQueued.Store(true)
	}
}

// hasHungUp reports whether the client is known to have closed the connection. It reads nothing.
func (c *Conn) hasHungUp() (isClosed bool) {
	raw, err := c.SyscallConn()
	if err != nil {
		return false // it is no socket
	}
	err = raw.Control(func(fd uintptr) {
		ready, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: hangUpEvents}}, 0)
		isClosed = err == nil && ready > 0
	})
	return isClosed || err != nil
}
