package server

import (
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/config"
)

// By default an idle connection is silent for over 10 minutes, but is still probed.
func TestKeepAlive(t *testing.T) {
	k := config.Default().KeepAlive
	// The TCP timer restarts with each "Still here", so only one of them fires.
	if time.Duration(k.Interval) <= 10*time.Minute || k.ProbeDelay() <= time.Duration(k.Interval) {
		t.Errorf("defaults: %+v", k)
	}
	l, err := listenAddr("127.0.0.1:0", func() time.Duration { return k.ProbeDelay() })
	testkit.NoError(t, err)
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	testkit.NoError(t, err)
	defer client.Close()
	conn, err := l.Accept()
	testkit.NoError(t, err)
	defer conn.Close()
	f, err := conn.(*net.TCPConn).File()
	testkit.NoError(t, err)
	defer f.Close()
	for _, o := range []struct{ level, option, want int }{
		{unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1},
		{unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, int(k.ProbeDelay().Seconds())},
		{unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, 30},
	} {
		if got, err := unix.GetsockoptInt(int(f.Fd()), o.level, o.option); got != o.want || err != nil {
			t.Errorf("%+v: got %d, %v", o, got, err)
		}
	}
}
