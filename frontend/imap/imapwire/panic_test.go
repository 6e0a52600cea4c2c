package imapwire

import (
	"net"
	"testing"

	"altmail.se/altmail/cluster/host/boundary"
)

type panickingConn struct{ net.Conn }

func (panickingConn) Read([]byte) (int, error) { panic("odd") }

func TestPanicInBackgroundReadBreaksConnection(t *testing.T) {
	rd := NewReader(panickingConn{}, nil)
	<-rd.Watch(true)
	err := rd.Unwatch()
	if !boundary.IsPanic(err) {
		t.Errorf("got %v", err)
	}
}
