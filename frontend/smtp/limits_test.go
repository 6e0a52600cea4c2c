package smtp

import (
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/host/admission/admissiontest"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/session/membudget"
)

func newBudget(size int64) *membudget.Budget {
	return membudget.NewBudget(size, slog.New(slog.DiscardHandler))
}

func TestShutdownRightAfterStart(t *testing.T) {
	for range 100 {
		t.Run("", func(t *testing.T) { start(t, &world{}, MX, nil) })
	}
}

func TestTooBig(t *testing.T) {
	w := &world{}
	s, addr := start(t, w, MX, func(c *Config) { c.MaxMessage = 100000 })
	for _, bdat := range []bool{false, true} {
		c := dial(t, addr)
		c.talk("S: 220\nC: EHLO x\nS: 250")
		for _, size := range []int{100000, 100001, 300000} {
			c.talk("C: MAIL FROM:<a@b>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250")
			body := "A: b\r\n\r\n" + strings.Repeat("0123456789\r\n", size/12+1)
			body = body[:size-2] + "\r\n"
			if bdat {
				c.send(fmt.Sprintf("BDAT %d LAST\r\n%s", len(body), body))
			} else {
				c.talk("C: DATA\nS: 354")
				c.send(body + ".\r\n")
			}
			if size > 100000 {
				c.want("552 5.3.4")
			} else {
				c.want("250 2.0.0")
			}
			c.talk("C: NOOP\nS: 250")
		}
	}
	if n := len(w.got()); n != 2 {
		t.Errorf("%d messages stored", n)
	}
	if n := s.Stats().Memory.Used; n != 0 {
		t.Errorf("%d octets in use", n)
	}
}

func TestMemory(t *testing.T) {
	w := &world{}
	b := newBudget(200 << 10)
	_, addr := start(t, w, MX, func(c *Config) { c.Memory = b })
	body := "A: b\r\n\r\n" + strings.Repeat("0123456789\r\n", 10000)
	for _, bdat := range []bool{false, true} {
		if !b.Take(t.Context(), membudget.Sender{}, 0, 150<<10, 0) { // others
			t.Fatal("budget is not free")
		}
		c := dial(t, addr)
		c.talk("S: 220\nC: EHLO x\nS: 250\nC: MAIL FROM:<a@b>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250")
		if bdat {
			c.send(fmt.Sprintf("BDAT %d LAST\r\n%s", len(body), body))
		} else {
			c.talk("C: DATA\nS: 354")
			c.send(body + ".\r\n")
		}
		c.want("452 4.3.1")
		c.talk("C: MAIL FROM:<a@b> SIZE=1000000\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250\nC: DATA\nS: 354\nC: x\\n.\nS: 452 4.3.1")
		b.Release(membudget.Sender{}, 150<<10)
		c.talk("C: MAIL FROM:<a@b>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250\nC: DATA\nS: 354\nC: x\\n.\nS: 250")
	}
}

// A lone message of maximum size is accepted without SIZE, even with the smallest
// allowed memory budget. Otherwise its sender would retry forever.
func TestMemoryOfOneMessage(t *testing.T) {
	const size = 300 << 10
	_, addr := start(t, &world{}, MX, func(c *Config) { c.Memory, c.MaxMessage = newBudget(size), size })
	body := "A: b\r\n\r\n" + strings.Repeat("0123456789abcd\r\n", size/16)
	body = body[:size-2] + "\r\n"
	for _, param := range []string{"", " SIZE=1000", fmt.Sprintf(" SIZE=%d", size)} {
		c := dial(t, addr)
		c.talk("S: 220\nC: EHLO x\nS: 250\nC: MAIL FROM:<a@b>" + param + "\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250\nC: DATA\nS: 354")
		c.send(body + ".\r\n")
		c.want("250 2.0.0")
	}
}

func TestTimeouts(t *testing.T) {
	quick := func(c *Config) { c.CommandTimeout, c.DataTimeout = 50*time.Millisecond, 50*time.Millisecond }
	w := &world{}
	_, addr := start(t, w, MX, quick)
	c := dial(t, addr)
	c.want("220", "421 4.4.2", "EOF")
	const rcpt = "S: 220\nC: EHLO x\nS: 250\nC: MAIL FROM:<a@b>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250\n"

	// go-smtp #196: after a timeout in the data, the rest of it was executed.
	c = dial(t, addr)
	c.talk(rcpt + "C: DATA\nS: 354")
	c.send("A: b\r\n\r\nx\r\n")
	c.want("421 4.4.2", "EOF")
	c = dial(t, addr)
	c.talk(rcpt)
	c.send("BDAT 100 LAST\r\nNOOP\r\n")
	c.want("421 4.4.2", "EOF")

	// A connection that ends within the message stores nothing.
	for _, data := range []string{"DATA\r\nA: b\r\n\r\nx\r\n.", "BDAT 100 LAST\r\nA: b\r\n\r\nx\r\n", "BDAT 3\r\nA: b"} {
		c = dial(t, addr)
		c.talk(rcpt)
		c.send(data)
		testkit.NoError(t, c.nc.(*net.TCPConn).CloseWrite())
		for c.reply() != "EOF" {
		}
	}
	if n := len(w.got()); n != 0 {
		t.Errorf("%d messages stored", n)
	}
}

func TestMinRate(t *testing.T) {
	s, addr := start(t, &world{}, MX, func(c *Config) { c.DataTimeout, c.MinRate = 100*time.Millisecond, 1000 })
	c := dial(t, addr)
	c.talk("S: 220\nC: EHLO x\nS: 250\nC: MAIL FROM:<a@b>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250\nC: DATA\nS: 354")
	began := time.Now()
	for i := 0; ; i++ {
		if _, err := c.nc.Write([]byte("x")); err != nil || s.Stats().Connections == 0 {
			break
		}
		if time.Since(began) > 5*time.Second {
			t.Fatal("a trickle keeps the connection")
		}
		time.Sleep(5 * time.Millisecond)
	}
}

func TestLimits(t *testing.T) {
	s, addr := startOn(t, &world{}, MX, nil, func(l net.Listener) net.Listener {
		return admissiontest.NewGate(2, 2).Listen(l, admission.Service{FormatRefusal: FormatRefusal})
	})
	a, b := dial(t, addr), dial(t, addr)
	a.want("220")
	b.want("220")
	dial(t, addr).want("421 4.3.2", "EOF")
	a.talk("C: QUIT\nS: 221\nS: EOF")
	testkit.WaitUntil(t, 20*time.Second, "link is forgotten", func() bool { return s.Stats().Connections == 1 })
	dial(t, addr).want("220")
}
