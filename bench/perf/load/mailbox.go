package load

import (
	"cmp"
	"context"
	"strconv"
	"strings"
	"time"

	"altmail.se/altmail/bench/lab/client"
)

// Append adds messages by IMAP. Each connection uses the account with its index.
func Append(ctx context.Context, t *Target, o AppendOptions) (*Result, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	if err := t.canRead(); err != nil {
		return nil, err
	}
	f, err := newFeed(o.Source, poolCount(o.Options), o.PoolBytes)
	if err != nil {
		return nil, err
	}
	workers := make([]worker, o.Connections)
	for c := range workers {
		workers[c] = &appender{session{
			t:    t,
			addr: addressInTurn(t.IMAP.Addrs, c),
			a:    t.Accounts[c%len(t.Accounts)],
		}, &o, f}
	}
	return measure(ctx, "append", t, o.Options, workers)
}

// session is a worker's login.
type session struct {
	t    *Target
	addr string
	a    Account
	c    *client.IMAP
}

func (s *session) open(ctx context.Context) (err error) {
	s.c, err = s.t.openIMAP(ctx, s.addr, s.a, false, smallReads)
	return err
}

// openMailbox logs in and selects a mailbox.
func (s *session) openMailbox(ctx context.Context, name string) error {
	if err := s.open(ctx); err != nil {
		return err
	}
	_, err := s.c.Do(selectCommand(name))
	return err
}

func (s *session) close() {
	if s.c == nil {
		return
	}
	s.c.Timeout = time.Second
	_ = s.c.Logout() // an unanswered LOGOUT does not affect the results
	s.c = nil
}

type appender struct {
	session
	o    *AppendOptions
	feed *feed
}

func (a *appender) open(ctx context.Context) error {
	if err := a.session.open(ctx); err != nil {
		return err
	}
	_, err := a.c.Do("CAPABILITY")
	return err
}

func (a *appender) do(_ context.Context, i int64) (done, error) {
	s := a.feed.get(i)
	parts := s.parts(false)
	if _, _, err := a.c.Append(cmp.Or(a.o.Mailbox, "INBOX"), strings.Fields(a.o.Flags), parts[:]...); err != nil {
		return done{}, err
	}
	return done{bytes: int64(s.size())}, nil
}

// Store sets and clears \Flagged on one message after the other.
func Store(ctx context.Context, t *Target, o StoreOptions) (*Result, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	if err := t.canRead(); err != nil {
		return nil, err
	}
	workers := make([]worker, o.Connections)
	for c := range workers {
		a := c % len(t.Accounts)
		if o.SameAccount {
			a = 0
		}
		workers[c] = &storer{
			session: session{t: t, addr: addressInTurn(t.IMAP.Addrs, c), a: t.Accounts[a]},
			o:       &o,
			msg:     c,
			step:    o.Connections,
		}
	}
	return measure(ctx, "store", t, o.Options, workers)
}

type storer struct {
	session
	o         *StoreOptions
	msg, step int
	set       bool // the message's flag is set now
}

func (s *storer) open(ctx context.Context) error {
	if err := s.openMailbox(ctx, s.o.Mailbox); err != nil {
		return err
	}
	if s.c.Exists == 0 {
		return badTarget("the mailbox to change flags in holds no message")
	}
	return nil
}

// do sets a flag, and the next time clears it, so that every operation is a
// change and a run leaves the mailbox as it was.
func (s *storer) do(context.Context, int64) (done, error) {
	item := "+FLAGS"
	if s.set {
		item = "-FLAGS"
	}
	if s.o.Silent {
		item += ".SILENT"
	}
	if _, err := s.c.Do("STORE " + strconv.Itoa(1+s.msg%s.c.Exists) + " " + item + ` (\Flagged)`); err != nil {
		return done{}, err
	}
	if s.set {
		s.msg += s.step
	}
	s.set = !s.set
	return done{}, nil
}

// Login repeatedly logs the same accounts in and out, each time on a new connection.
func Login(ctx context.Context, t *Target, o LoginOptions) (*Result, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	if err := t.canRead(); err != nil {
		return nil, err
	}
	workers := make([]worker, o.Connections)
	for c := range workers {
		workers[c] = &visitor{t: t, o: &o, addr: addressInTurn(t.IMAP.Addrs, c)}
	}
	return measure(ctx, "login", t, o.Options, workers)
}

type visitor struct {
	t    *Target
	o    *LoginOptions
	addr string
}

func (v *visitor) open(context.Context) error { return nil }
func (v *visitor) close()                     {}

func (v *visitor) do(ctx context.Context, i int64) (done, error) {
	c, err := v.t.openIMAP(ctx, v.addr, v.t.Accounts[i%int64(len(v.t.Accounts))], v.o.Plain, smallReads)
	if err != nil {
		return done{}, err
	}
	return done{}, c.Logout()
}
