package admission

import (
	"net"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

func TestHangUpEndsLogin(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(t, err)
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	testkit.NoError(t, err)
	c, err := New(Config{Limits: func() Limits { return usual }}).Listen(l, Service{}).Accept()
	testkit.NoError(t, err)
	defer c.Close()
	_, err = client.Write([]byte("a pipelined command"))
	testkit.NoError(t, err)

	ctx, stop := Find(c).WatchLogin(t.Context())
	defer stop()
	testkit.WaitUntil(t, time.Minute, "the first check", Find(c).isQueued.Load)
	testkit.NoError(t, ctx.Err())
	testkit.NoError(t, client.Close())
	testkit.WaitUntil(t, time.Minute, "the end of the login", func() bool { return ctx.Err() != nil })
}
