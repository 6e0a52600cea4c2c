package admission

import (
	"net"
	"testing"
	"time"

	"altmail.se/altmail/cluster/waittest"
)

func TestHangUpEndsLogin(t *testing.T) {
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
	c, err := New(Config{Limits: func() Limits { return usual }}).Listen(l, Service{}).Accept()
	check(err)
	defer c.Close()
	_, err = client.Write([]byte("a pipelined command"))
	check(err)

	ctx, stop := Find(c).WatchLogin(t.Context())
	defer stop()
	waittest.Until(t, time.Minute, "the first check", Find(c).isQueued.Load)
	check(ctx.Err())
	check(client.Close())
	waittest.Until(t, time.Minute, "the end of the login", func() bool { return ctx.Err() != nil })
}
