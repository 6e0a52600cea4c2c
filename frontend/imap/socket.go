package imap

import (
	"net"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// socket is the connection under TLS and compression. It lets a session read what has
// arrived without waiting for more. A deadline cannot do that: one in the past prevents
// the read, and one in the future delays every command.
type socket struct {
	net.Conn
	// noWait makes a Read that would wait fail with os.ErrDeadlineExceeded, which the layers
	// above survive.
	noWait bool
}

func (c *socket) Read(p []byte) (int, error) {
	if c.noWait && !c.isReadable() {
		return 0, os.ErrDeadlineExceeded
	}
	return c.Conn.Read(p)
}

// isReadable reports whether a read is known to return at once.
func (c *socket) isReadable() (readable bool) {
	conn, ok := c.Conn.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := conn.SyscallConn()
	if err != nil {
		return false
	}
	err = raw.Control(func(fd uintptr) {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		readable = err == nil && n > 0
	})
	return err == nil && readable
}
