package faults

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/textproto"
	"strings"
	"time"
)

// errUndefended marks a reply that proves a missing defence. Any other error of an
// attack proves nothing: another fault may hit the node at the same time.
var errUndefended = errors.New("port 25 is not defended")

// playStranger attacks port 25 of one node from an address of its own. The node does
// not count as degraded, and none of the stranger's messages may be stored.
func playStranger(ctx context.Context, f *field, rng *rand.Rand) error {
	n := f.c.Nodes[rng.IntN(len(f.c.Nodes))]
	over := f.rec.recordFault("hostile stranger at " + n.Name)
	defer over()
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel() // closes the connections
	s := stranger{f: f, rng: rng, addr: n.SMTP}
	for _, attack := range []func(context.Context) error{s.slowSenders, s.headerBomb, s.guessAddresses} {
		if err := attack(ctx); errors.Is(err, errUndefended) {
			return fmt.Errorf("%s: %w", n.Name, err)
		} else if err != nil {
			f.rec.logLine("stranger at %s: %v", n.Name, err)
			waitInRound(ctx, time.Second)
		}
	}
	return nil
}

type stranger struct {
	f    *field
	rng  *rand.Rand
	addr string
}

// open connects, greets and sends commands that must succeed. The connection is
// closed when ctx ends.
func (s stranger) open(ctx context.Context, commands ...string) (*textproto.Conn, error) {
	var conn net.Conn
	var err error
	if h := s.f.guestHost; h != nil {
		conn, err = h.Dial(s.addr, time.Second)
	} else {
		d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 66)}}
		conn, err = d.DialContext(ctx, "tcp", s.addr)
	}
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { conn.Close() })
	c := textproto.NewConn(conn)
	if _, _, err := c.ReadResponse(220); err != nil {
		return nil, err
	}
	for _, command := range append([]string{"EHLO stranger.example"}, commands...) {
		if code, text, err := s.sendCommand(c, command); err != nil {
			return nil, err
		} else if code >= 400 {
			return nil, fmt.Errorf("%s: %d %s", command, code, text)
		}
	}
	return c, nil
}

func (stranger) sendCommand(c *textproto.Conn, line string) (int, string, error) {
	if err := c.PrintfLine("%s", line); err != nil {
		return 0, "", err
	}
	return c.ReadResponse(0)
}

// beginData opens a connection and begins a message announced with the largest size.
func (s stranger) beginData(ctx context.Context) (*textproto.Conn, error) {
	return s.open(ctx, "MAIL FROM:<x@stranger.example> SIZE=52428800", "RCPT TO:<"+s.f.c.Account.Address+">", "DATA")
}

// slowSenders trickles six messages. A seventh must still get memory; it has a NUL,
// so it is refused after it was read.
func (s stranger) slowSenders(ctx context.Context) error {
	var slow []*textproto.Conn
	for range 6 {
		c, err := s.beginData(ctx)
		if err != nil {
			return err
		}
		slow = append(slow, c)
	}
	for range 5 + s.rng.IntN(20) {
		for _, c := range slow {
			if err := c.PrintfLine("X: slow."); err != nil {
				return err
			}
		}
		waitInRound(ctx, 100*time.Millisecond)
	}
	c, err := s.beginData(ctx)
	if err != nil {
		return err
	}
	code, text, err := s.sendCommand(c, "\x00\r\n.")
	if code == 452 && !strings.Contains(text, "disk") { // another fault may have filled the disk
		return fmt.Errorf("%w: six slow senders cause 452 %s", errUndefended, text)
	}
	return err
}

func (s stranger) headerBomb(ctx context.Context) error {
	c, err := s.beginData(ctx)
	if err != nil {
		return err
	}
	piece := []string{"a@b.example, ", "a@b.example,\r\n ", "a@b.example\r\nTo: "}[s.rng.IntN(3)]
	header := "To: " + strings.Repeat(piece, (1<<20+s.rng.IntN(3<<20))/len(piece))
	code, _, err := s.sendCommand(c, header+"\r\n\r\nbody\r\n.")
	if code == 250 {
		return fmt.Errorf("%w: a header of %d bytes was stored", errUndefended, len(header))
	}
	return err
}

// guessAddresses guesses addresses until an answer is slow or the guess is deferred. A busy
// machine can only end it early.
func (s stranger) guessAddresses(ctx context.Context) error {
	c, err := s.open(ctx, "MAIL FROM:<>")
	if err != nil {
		return err
	}
	_, domain, _ := strings.Cut(s.f.c.Account.Address, "@")
	const guesses = 100
	for range guesses {
		began := time.Now()
		code, _, err := s.sendCommand(c, fmt.Sprintf("RCPT TO:<guess%d@%s>", s.rng.Uint32(), domain))
		if err != nil || code != 550 || time.Since(began) > 500*time.Millisecond {
			return err
		}
	}
	return fmt.Errorf("%w: %d unknown recipients were answered at once", errUndefended, guesses)
}
