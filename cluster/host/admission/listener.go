package admission

import (
	"context"
	"errors"
	"net"
	"slices"
	"syscall"
	"time"
)

// Service describes the protocol of a listener.
type Service struct {
	Name string
	// FormatRefusal returns the last line for a client that is turned away with ErrCrowded or
	// ErrFull. It is nil if the protocol has none, as before a TLS handshake.
	FormatRefusal func(why error) string
	// Trusted means that the clients are no strangers, although they do not log in.
	Trusted bool
}

// Listen returns a listener that accepts only admitted connections, each a *Conn. Its Accept
// outlasts a shortage of descriptors or memory, so an error of it is final.
func (g *Gate) Listen(l net.Listener, s Service) net.Listener {
	return &listener{Listener: l, gate: g, service: s}
}

type listener struct {
	net.Listener
	gate    *Gate
	service Service
}

var (
	// shortages are the errors of accept(2) that last until others have closed something.
	shortages = []syscall.Errno{syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS, syscall.ENOMEM}
	// connectionErrors are those that concern only the one connection.
	connectionErrors = []syscall.Errno{
		syscall.ECONNABORTED, syscall.ECONNRESET, syscall.EPERM, syscall.EPROTO, syscall.ETIMEDOUT,
		syscall.ENETDOWN, syscall.ENETUNREACH, syscall.EHOSTDOWN, syscall.EHOSTUNREACH,
	}
)

// retryAfter is the pause after an error of accept(2).
const retryAfter = 50 * time.Millisecond

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	for {
		raw, err := l.Listener.Accept()
		errno, _ := errors.AsType[syscall.Errno](err)
		switch {
		case slices.Contains(shortages, errno):
			l.gate.freeDescriptors()
			time.Sleep(retryAfter)
		case slices.Contains(connectionErrors, errno):
			time.Sleep(retryAfter)
		case err != nil:
			return nil, err
		default:
			c := l.wrapConn(raw)
			if l.gate.admitConn(c, l.service.Trusted) {
				return c, nil
			}
		}
	}
}

func (l *listener) wrapConn(raw net.Conn) *Conn {
	c := &Conn{Conn: raw, gate: l.gate, service: &l.service, ip: FindIP(raw.RemoteAddr())}
	c.isPeer = l.gate.cfg.IsPeer != nil && l.gate.cfg.IsPeer(c.ip)
	isTrusted := l.gate.cfg.IsTrustedServer != nil && l.gate.cfg.IsTrustedServer(c.ip)
	c.isShared = isTrusted || isThisHost(c.ip)
	c.ctx, c.cancel = context.WithCancel(context.Background())
	return c
}
