package pace

import (
	"errors"
	"io"
	"net"
	"testing"
)

func TestKernelMeasuresAndLimits(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	check(err)
	defer client.Close()
	server, err := WrapListener(l).Accept()
	check(err)
	for _, ends := range [][2]net.Conn{{server, client}, {client, server}} {
		_, err := ends[0].Write(make([]byte, 1000))
		check(err)
		_, err = io.ReadFull(ends[1], make([]byte, 1000))
		check(err)
	}
	tcp := server.(*net.TCPConn) // loopback is not wrapped
	for _, d := range []Direction{Out, In} {
		socket := kernelSocket{tcp, d}
		s, err := socket.readSample()
		check(errors.Join(err, socket.setLimit(50_000), socket.setLimit(0)))
		if s.bytes != 1000 {
			t.Errorf("direction %d: %+v", d, s)
		}
	}
	check(server.Close())
	if _, err := (kernelSocket{tcp, Out}).readSample(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("after the close: %v", err)
	}
}
