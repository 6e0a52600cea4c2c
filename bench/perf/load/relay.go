package load

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"regexp"
	"time"

	"altmail.se/altmail/bench/perf/corpus"
)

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
// span until the sink has every message; the latency is that of the submissions. It fails
// if a message lacks a signature of t.DKIM, or if one of a sample is invalid.
func Relay(ctx context.Context, t *Target, o Options, src corpus.Source, sink *Sink) (*Result, error) {
	before := sink.count.Load()
	sink.expectKeys(t.DKIM)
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
	r.SignedFields, err = sink.verifySignatures()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", t.Name, err)
	}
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
	r.Rate = float64(r.Ops) / r.Seconds
	r.MBps = float64(r.Bytes) / 1e6 / r.Seconds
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
	s.c, err = s.t.openSMTP(ctx, s.addr)
	if err != nil || s.as.Password == "" {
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
