package transport

import (
	"fmt"
	"net"
	"testing"

	"altmail.se/altmail/cluster"
)

// connFrom is an idle connection that outlasts the handshake timeout, like one
// that an attacker keeps reopening.
type connFrom struct {
	net.Conn
	ip  net.IP
	end <-chan struct{}
}

func (c connFrom) Read([]byte) (int, error) {
	<-c.end
	return 0, net.ErrClosed
}

func (c connFrom) RemoteAddr() net.Addr { return &net.TCPAddr{IP: c.ip} }

func TestHalfOpenConnections(t *testing.T) {
	a, b := newWorld(t).pair()
	for i := range 6 * maxShakingPerIP {
		c, _ := net.Pipe()
		a.acceptConn(connFrom{c, net.IPv4(192, 0, 2, byte(i%6)), t.Context().Done()})
	}
	until(t, "a member connects during the flood", func() bool {
		_, err := b.Call(t.Context(), a.id, cluster.MethodPing)
		return err == nil
	})
	// Both ends have learned the other's address; no flood displaces it now.
	for _, n := range []*testNode{a, b} {
		member := new(rawConn)
		n.shaking.begin(member, "127.0.0.1")
		for i := range 3 * maxShaking {
			if n.shaking.begin(new(rawConn), fmt.Sprintf("10.0.%d.%d", i/256, i%256)) == member {
				t.Fatal("strangers displaced a member")
			}
		}
	}
}

func TestHandshakeLimits(t *testing.T) {
	for format, want := range map[string]int{"2001:db8::%x": maxShakingPerIP, "2001:db8:%x::1": maxShaking} {
		var h handshakes
		for i := range 2 * maxShaking {
			h.begin(new(rawConn), fmt.Sprintf(format, i))
		}
		if len(h.pending) != want {
			t.Errorf("%s: %d handshakes, want %d", format, len(h.pending), want)
		}
	}
}
