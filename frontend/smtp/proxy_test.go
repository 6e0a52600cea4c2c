package smtp

import (
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/host/admission/admissiontest"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/session/proxyproto"
)

// Behind a proxy it is the client's address that is traced and counted.
func TestProxied(t *testing.T) {
	w := &world{}
	_, addr := startOn(t, w, MX, nil, func(l net.Listener) net.Listener {
		l = proxyproto.Listen(l, proxyproto.Config{From: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}})
		return admissiontest.NewGate(10, 1).Listen(l, admission.Service{FormatRefusal: FormatRefusal})
	})
	through := func(client string) *client {
		c := dial(t, addr)
		c.send("PROXY TCP4 " + client + " 127.0.0.1 4711 25\r\n")
		return c
	}
	c := through("192.0.2.1")
	c.talk(`
S: 220 mx.here.example ESMTP
C: EHLO client.example
S: 250-Hello client.example
C: MAIL FROM:<x@far.example>
S: 250 2.1.0
C: RCPT TO:<anna@here.example>
S: 250 2.1.5
C: DATA
S: 354
C: Subject: hi\n\nx\n.
S: 250 2.0.0 stored as 
`)
	if raw := w.got()[0].raw; !strings.HasPrefix(raw, "Received: from client.example ([192.0.2.1])\r\n") {
		t.Errorf("%q", raw)
	}
	through("192.0.2.1").want("421 4.7.0 too many connections from your address")
	through("192.0.2.2").want("220")
}

// The chunks of a message cost a stranger nothing, but commands that come with them do.
func TestOnlyMessageDataIsFree(t *testing.T) {
	testkit.MarkSlow(t)
	gate := admissiontest.NewGate(100, 100)
	_, addr := startOn(t, &world{}, MX, nil, func(l net.Listener) net.Listener {
		l = proxyproto.Listen(l, proxyproto.Config{From: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}})
		return gate.Listen(l, admission.Service{})
	})
	c := dial(t, addr)
	c.send("PROXY TCP4 192.0.2.1 127.0.0.1 4711 25\r\n")
	c.talk("S: 220\nC: EHLO x\nS: 250\nC: MAIL FROM:<a@b>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250")
	chunk := "BDAT 8000\r\n" + strings.Repeat("X-Field: 123456789\r\n", 400)
	for range 2000 {
		c.send(chunk)
		c.want("250")
	}
	isSlowed := func() bool { return gate.Stats().Hits[admission.LimitCPU] > 0 }
	if isSlowed() {
		t.Fatal("a message in small chunks was slowed down")
	}
	go io.Copy(io.Discard, c.nc) //nolint:errcheck // the replies do not matter
	// The server may close the connection at any time now.
	go io.WriteString(c.nc, strings.Repeat("BDAT 1\r\nx"+strings.Repeat("NOOP\r\n", 1000), 50)) //nolint:errcheck // see above
	testkit.WaitUntil(t, 20*time.Second, "commands are slowed down", isSlowed)
}

func TestAbandonedMessageCountsTowardsRate(t *testing.T) {
	s, addr := start(t, &world{}, MX, func(c *Config) { c.Rates.Bytes = 100 })
	c := dial(t, addr)
	c.talk("S: 220\nC: EHLO x\nS: 250\nC: MAIL FROM:<a@b>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250")
	c.send("BDAT 1000\r\n" + strings.Repeat("x", 1000))
	c.talk("S: 250\nC: RSET\nS: 250")
	testkit.WaitUntil(t, 20*time.Second, "its bytes are counted", func() bool {
		_, err := s.config().limiter.checkRates(origin{network: "127.0.0.1"}, time.Now())
		return err == errRate
	})
}
