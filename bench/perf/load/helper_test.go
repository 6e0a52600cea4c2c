package load

import (
	"bytes"
	"crypto/tls"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/emersion/go-imap/v2"
	"github.com/emersion/go-imap/v2/imapserver"
	"github.com/emersion/go-imap/v2/imapserver/imapmemserver"

	"altmail.se/altmail/bench/lab/receiver"
	"altmail.se/altmail/bench/perf/corpus"
	"altmail.se/altmail/cluster/testkit"
)

// fakes is a mail server in memory: go-smtp hands what it takes to go-imap's
// memory server.
type fakes struct {
	mu       sync.Mutex
	users    map[string]*imapmemserver.User
	got      map[string][][]byte // by recipient
	from     []string
	refuse   func(to string) error // RCPT
	answer   func() error          // to a message
	hellos   int
	delivers bool // into the IMAP server
}

func newFakes(accounts ...Account) (*fakes, *imapmemserver.Server) {
	f := &fakes{users: map[string]*imapmemserver.User{}, got: map[string][][]byte{}}
	mem := imapmemserver.New()
	for _, a := range accounts {
		u := imapmemserver.NewUser(a.user(), a.Password)
		if err := u.Create("INBOX", nil); err != nil {
			panic(err)
		}
		mem.AddUser(u)
		f.users[a.Address] = u
	}
	return f, mem
}

func (f *fakes) countHello() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.hellos++
}

func (f *fakes) recordSender(from string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.from = append(f.from, from)
	return nil
}

func (f *fakes) checkRecipient(to string) error {
	if f.refuse == nil {
		return nil
	}
	return f.refuse(to)
}

func (f *fakes) storeMessage(m receiver.Message) error {
	if f.answer != nil {
		if err := f.answer(); err != nil {
			return err
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, to := range m.To {
		f.got[to] = append(f.got[to], m.Raw)
		if u := f.users[to]; u != nil && f.delivers {
			if _, err := u.Append("INBOX", literalOf{bytes.NewReader(m.Raw)}, &imap.AppendOptions{}); err != nil {
				return err
			}
		}
	}
	return nil
}

type literalOf struct{ *bytes.Reader }

func (l literalOf) Size() int64 { return l.Reader.Size() }

func (f *fakes) count() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := 0
	for _, list := range f.got {
		n += len(list)
	}
	return n
}

// listen serves SMTP or LMTP on loopback until the test ends.
func (f *fakes) listen(t *testing.T, lmtp bool, cfg *tls.Config, implicit bool) string {
	t.Helper()
	l := testkit.Must(net.Listen("tcp", "127.0.0.1:0"))
	if implicit {
		l = tls.NewListener(l, cfg)
	}
	s := testkit.Must(receiver.Start(receiver.Config{
		Listener: l, LMTP: lmtp, StartTLS: cfg,
		OnHello: f.countHello, OnMail: f.recordSender, OnRcpt: f.checkRecipient, OnMessage: f.storeMessage,
	}))
	t.Cleanup(func() { testkit.NoError(t, s.Close()) })
	return s.Addr
}

func listenIMAP(t *testing.T, mem *imapmemserver.Server, cfg *tls.Config, implicit bool) string {
	t.Helper()
	s := imapserver.New(&imapserver.Options{
		NewSession: func(*imapserver.Conn) (imapserver.Session, *imapserver.GreetingData, error) {
			return &polling{mem.NewSession().(imapserver.SessionIMAP4rev2)}, nil, nil
		},
		Caps:         imap.CapSet{imap.CapIMAP4rev1: {}, imap.CapIMAP4rev2: {}},
		InsecureAuth: cfg == nil, TLSConfig: cfg,
	})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(t, err)
	addr := l.Addr().String()
	if implicit {
		l = tls.NewListener(l, cfg)
	}
	serve(t, func() error { return s.Serve(l) }, s.Close)
	return addr
}

// polling polls for updates during IDLE. The library would delay an update that
// arrives between its IDLE reply and its wait until the next update.
type polling struct{ imapserver.SessionIMAP4rev2 }

func (s *polling) Idle(w *imapserver.UpdateWriter, stop <-chan struct{}) error {
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-stop:
			return nil
		case <-tick.C:
			if err := s.Poll(w, true); err != nil {
				return err
			}
		}
	}
}

func serve(t *testing.T, run, stop func() error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = run() // ends with the listener
	}()
	t.Cleanup(func() {
		if err := stop(); err != nil {
			t.Log(err)
		}
		<-done
	})
}

// script is a Source of given messages.
type script []string

func (s script) Message(i int) []byte { return []byte(s[i%len(s)]) }
func (s script) Len() int             { return len(s) }

func accounts(n int) []Account {
	out := make([]Account, n)
	for i := range out {
		out[i] = Account{Address: string(rune('a'+i)) + "@example.org", Password: `pass "word" \`}
	}
	return out
}

var text = corpus.New(corpus.Text, 7)
