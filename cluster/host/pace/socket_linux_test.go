package pace

import (
	"errors"
	"io"
	"net"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

func TestKernelMeasuresAndLimits(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(t, err)
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	testkit.NoError(t, err)
	defer client.Close()
	server, err := WrapListener(l).Accept()
	testkit.NoError(t, err)
	for _, ends := range [][2]net.Conn{{server, client}, {client, server}} {
		_, err := ends[0].Write(make([]byte, 1000))
		testkit.NoError(t, err)
		_, err = io.ReadFull(ends[1], make([]byte, 1000))
		testkit.NoError(t, err)
	}
	tcp := server.(*net.TCPConn) // loopback is not wrapped
	for _, d := range []Direction{Out, In} {
		socket := kernelSocket{tcp, d}
		s, err := socket.readSample()
		testkit.NoError(t, errors.Join(err, socket.setLimit(50_000), socket.setLimit(0)))
		if s.bytes != 1000 {
			t.Errorf("direction %d: %+v", d, s)
		}
	}
	testkit.NoError(t, server.Close())
	if _, err := (kernelSocket{tcp, Out}).readSample(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("after the close: %v", err)
	}
}
