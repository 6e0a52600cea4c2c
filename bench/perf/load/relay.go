package load

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"sync/atomic"
	"time"

	"github.com/emersion/go-smtp"

	"altmail.se/altmail/bench/perf/corpus"
)

// Sink is an SMTP server on loopback that counts and discards messages.
type Sink struct {
	Addr   string
	server *smtp.Server
	l      net.Listener
	served chan error
	count  atomic.Int64
}

// NewSink starts a Sink.
func NewSink() (*Sink, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	s := &Sink{Addr: l.Addr().String(), l: l, served: make(chan error, 1)}
	s.server = smtp.NewServer(smtp.BackendFunc(func(*smtp.Conn) (smtp.Session, error) { return sinkSession{s}, nil }))
	s.server.Domain, s.server.EnableSMTPUTF8 = "sink.example", true
	go func() { s.served <- s.server.Serve(l) }()
	return s, nil
}

// Close stops the server.
func (s *Sink) Close() error {
	err := s.server.Close()
	// The server closes the listener only if Serve has begun.
	if cerr := s.l.Close(); !errors.Is(cerr, net.ErrClosed) {
		err = errors.Join(err, cerr)
	}
	return errors.Join(err, <-s.served)
}

type sinkSession struct{ *Sink }

func (sinkSession) Reset()                               {}
func (sinkSession) Logout() error                        { return nil }
func (sinkSession) Mail(string, *smtp.MailOptions) error { return nil }
func (sinkSession) Rcpt(string, *smtp.RcptOptions) error { return nil }

func (s sinkSession) Data(r io.Reader) error {
	_, err := io.Copy(io.Discard, r)
	if err == nil {
		s.count.Add(1)
	}
	return err
}

// Submit submits o.Count messages for the outside and fails if the server refuses one.
// Each connection sends as one account, and logs in if the account has a password.
func Submit(ctx context.Context, t *Target, o Options, src corpus.Source) (*Result, error) {
	if err := errors.Join(o.check(), t.canDeliver()); err != nil {
		return nil, err
	}
	workers := make([]worker, o.Connections)
	for c := range workers {
		a := t.Accounts[c%len(t.Accounts)]
		f, err := newFeed(authored{src, a.Address, c, o.Connections}, o.Count/o.Connections+1, defaultPool/o.Connections)
		if err != nil {
			return nil, err
		}
		workers[c] = &submitter{deliverer: deliverer{t: t, feed: f, addr: addressInTurn(t.Delivery.Addrs, c)}, as: a}
	}
	r, err := measure(ctx, "submit", t, o, workers)
	if err == nil && r.Failed() > 0 {
		return nil, fmt.Errorf("%s refused submissions: %v", t.Name, r.Errors)
	}
	return r, err
}

// Relay is Submit to a server that sends its mail to sink. Time, rate and CPU cover the
// span until the sink has every message; the latency is that of the submissions.
func Relay(ctx context.Context, t *Target, o Options, src corpus.Source, sink *Sink) (*Result, error) {
	before := sink.count.Load()
	r, err := Submit(ctx, t, o, src)
	if err != nil {
		return nil, err
	}
	mark := markCPU(t)
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for got, progress := int64(0), time.Now(); got != r.Ops; {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-tick.C:
		}
		if n := sink.count.Load() - before; n > r.Ops || time.Since(progress) > opTimeout {
			return nil, fmt.Errorf("%s sent %d messages for %d submissions", t.Name, n, r.Ops)
		} else if n > got {
			got, progress = n, time.Now()
		}
	}
	r.extend("relay", mark, t)
	return r, nil
}

// DeliverFully is Deliver for a server with a queue. Time, rate and CPU cover the span
// until settle returns; the latency is that of the answers.
func DeliverFully(ctx context.Context, t *Target, o DeliverOptions, settle func(context.Context) error) (*Result, error) {
	r, err := Deliver(ctx, t, o)
	if err != nil {
		return nil, err
	}
	mark := markCPU(t)
	if err := settle(ctx); err != nil {
		return nil, err
	}
	r.extend(r.Work, mark, t)
	return r, nil
}

// extend adds the time and the CPU use since mark.
func (r *Result) extend(work string, mark *cpuMark, t *Target) {
	r.Work, r.Seconds = work, time.Since(r.Start).Seconds()
	r.Rate, r.MBps = float64(r.Ops)/r.Seconds, float64(r.Bytes)/1e6/r.Seconds
	rest := mark.since(t)
	r.CPU.Server += rest.Server
	r.CPU.Client += rest.Client
	r.CPU.Busy = (r.CPU.Server + r.CPU.Client) / r.Seconds
	r.CPU.computeRates(r.Ops, r.Seconds)
}

// authored is every step-th message of a source, with another From field.
type authored struct {
	src         corpus.Source
	from        string
	first, step int
}

var fromField = regexp.MustCompile(`(?mi)^From:.*\n(?:[ \t].*\n)*`)

func (a authored) Len() int { return a.src.Len() / a.step }

func (a authored) Message(i int) []byte {
	head, body, _ := bytes.Cut(a.src.Message(a.first+i*a.step), []byte("\r\n\r\n"))
	head = fromField.ReplaceAll(fmt.Appendf(nil, "%s\r\n", head), nil)
	return fmt.Appendf(head, "From: %s\r\n\r\n%s", a.from, body)
}

// submitter is a deliverer that sends as one account to 100 addresses at the outside.
type submitter struct {
	deliverer
	as   Account
	sent int64
}

func (s *submitter) open(ctx context.Context) (err error) {
	if s.c, err = s.t.openSMTP(ctx, s.addr); err != nil || s.as.Password == "" {
		return err
	}
	plain := base64.StdEncoding.EncodeToString([]byte("\x00" + s.as.user() + "\x00" + s.as.Password))
	return s.c.Do("AUTH PLAIN " + plain)
}

func (s *submitter) do(_ context.Context, i int64) (done, error) {
	m := s.feed.get(s.sent)
	s.sent++
	_, err := s.c.Send(m.withEnvelope(s.as.Address, fmt.Sprintf("friend%d@outside%d.example", i%100, i%10), false))
	return done{bytes: int64(m.size())}, err
}
