package remote

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-imap/v2"
	"github.com/emersion/go-imap/v2/imapclient"
	"github.com/emersion/go-imap/v2/imapserver"
	"github.com/emersion/go-imap/v2/imapserver/imapmemserver"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/mailstore"
)

// old is an IMAP server of another make, with an account anna.
type old struct {
	implicit, starttls string // addresses
	trust              *tls.Config
}

func newOld(t *testing.T) *old {
	t.Helper()
	cert, err := pki.SelfSigned([]string{"127.0.0.1"}, time.Now())
	testkit.NoError(t, err)
	pool := x509.NewCertPool()
	pool.AddCert(cert.Leaf)
	o := &old{trust: &tls.Config{RootCAs: pool}}
	mem := imapmemserver.New()
	anna := imapmemserver.NewUser("anna", "secret")
	mem.AddUser(anna)
	for _, name := range []string{"INBOX", "Sent", "Archive/2024"} {
		testkit.NoError(t, anna.Create(name, nil))
	}
	own := &tls.Config{Certificates: []tls.Certificate{*cert}}
	serve := func(implicit bool) string {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		testkit.NoError(t, err)
		addr := l.Addr().String()
		if implicit {
			l = tls.NewListener(l, own)
		}
		s := imapserver.New(&imapserver.Options{
			NewSession: func(*imapserver.Conn) (imapserver.Session, *imapserver.GreetingData, error) {
				return mem.NewSession(), nil, nil
			},
			Caps:      imap.CapSet{imap.CapIMAP4rev1: {}, imap.CapIMAP4rev2: {}},
			TLSConfig: own, Logger: log.New(io.Discard, "", 0),
		})
		done := make(chan error, 1)
		go func() { done <- s.Serve(l) }()
		t.Cleanup(func() {
			if err := s.Close(); err != nil {
				t.Error(err)
			}
			<-done
		})
		return addr
	}
	o.implicit, o.starttls = serve(true), serve(false)
	return o
}

// client is anna at work on the old server.
func (o *old) client(t *testing.T) *imapclient.Client {
	t.Helper()
	c, err := imapclient.DialTLS(o.implicit, &imapclient.Options{TLSConfig: o.trust})
	if err == nil {
		err = c.Login("anna", "secret").Wait()
	}
	testkit.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	return c
}

func (o *old) open(t *testing.T, how TLS) *Source {
	t.Helper()
	cfg := Config{Address: o.implicit, User: "anna", Password: []byte("secret"), TLS: how, Certificates: o.trust}
	if how == StartTLS {
		cfg.Address = o.starttls
	}
	s, err := Dial(t.Context(), cfg)
	testkit.NoError(t, err)
	t.Cleanup(func() {
		if err := s.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			t.Error(err)
		}
	})
	return s
}

// TestDial: nobody gets the password whose certificate is not known.
func TestDial(t *testing.T) {
	o := newOld(t)
	for how, addr := range map[TLS]string{Implicit: o.implicit, StartTLS: o.starttls} {
		_, err := Dial(t.Context(), Config{Address: addr, User: "anna", Password: []byte("secret"), TLS: how})
		var unknown x509.UnknownAuthorityError
		if !errors.As(err, &unknown) {
			t.Errorf("%s, a stranger's certificate: %v", how, err)
		}
		if _, err = Dial(t.Context(), Config{Address: addr, User: "anna", Password: []byte("wrong"), TLS: how, Certificates: o.trust}); !errors.As(err, new(LoginError)) {
			t.Errorf("%s, a wrong password: %v", how, err)
		}
	}
	if _, err := Dial(t.Context(), Config{Address: "nowhere"}); err == nil {
		t.Error("an address without a port")
	}
	ctx, cancel := context.WithCancel(t.Context())
	s := o.open(t, Implicit)
	cancel()
	if _, err := s.Mailboxes(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("cancelled: %v", err)
	}
}

// TestSource reads an account from an independent server implementation.
func TestSource(t *testing.T) {
	o := newOld(t)
	c := o.client(t)
	for i := range 5 {
		text := fmt.Sprintf("Subject: %d\r\n\r\nx\r\n", i+1)
		a := c.Append("INBOX", int64(len(text)), &imap.AppendOptions{Time: time.Unix(1_500_000_000, 0), Flags: []imap.Flag{imap.FlagSeen, "$Work"}})
		if _, err := a.Write([]byte(text)); err != nil {
			t.Fatal(err)
		}
		testkit.NoError(t, a.Close())
		if _, err := a.Wait(); err != nil {
			t.Fatal(err)
		}
	}
	for _, how := range []TLS{Implicit, StartTLS} {
		s := o.open(t, how)
		boxes, err := s.Mailboxes(t.Context())
		testkit.NoError(t, err)
		var names []string
		for _, b := range boxes {
			names = append(names, b.Name)
		}
		if !slices.Equal(names, []string{"INBOX", "Archive/2024", "Sent"}) || boxes[0].Messages != 5 || boxes[0].UIDNext != 6 || boxes[0].UIDValidity == 0 {
			t.Fatalf("%+v", boxes)
		}
		entries, err := s.List(t.Context(), &boxes[0])
		if err != nil || len(entries) != 5 {
			t.Fatal(entries, err)
		}
		var got []string
		testkit.NoError(t, s.Read(t.Context(), []int{3, 4}, func(i int, c migrate.Content) error {
			e := entries[i]
			got = append(got, fmt.Sprintf("%d %t %v %d %.10s", e.UID, e.Flags == mailstore.FlagSeen, e.Keywords, c.Date.Unix(), c.Raw))
			return c.Err
		}))
		if want := []string{"4 true [$Work] 1500000000 Subject: 4", "5 true [$Work] 1500000000 Subject: 5"}; !slices.EqualFunc(got, want, strings.EqualFold) {
			t.Errorf("%s: %q", how, got)
		}
		// The mailbox is replaced while the connection is down.
		s.s.close()
		s.box.UIDValidity++
		if err := s.Read(t.Context(), []int{0}, func(_ int, c migrate.Content) error { return c.Err }); err == nil {
			t.Error("a message of another mailbox was returned")
		}
		if entries, err := s.List(t.Context(), &boxes[2]); err != nil || len(entries) != 0 {
			t.Errorf("empty mailbox: %v, %v", entries, err)
		}
	}
}

// No response, however odd, affects the next one.
func FuzzResponse(f *testing.F) {
	for _, s := range []string{`* LIST (\ "a) "\" b`, `* 1 FETCH (FLAGS (a]b c) d(e)`, "* OK [", "* " + strings.Repeat("(", 99), ""} {
		f.Add(s, "a)\r\nb")
	}
	f.Fuzz(func(t *testing.T, line, literal string) {
		if strings.ContainsAny(line, "\n}") || len(line) > defaultLimits.Text/2 {
			return
		}
		r := bufio.NewReader(strings.NewReader(fmt.Sprintf("%s\r\n* 1 FETCH (BODY[] {%d}\r\n%s UID 7)\r\n", line, len(literal), literal)))
		_, err1 := readResponse(r, defaultLimits)
		next, err2 := readResponse(r, defaultLimits)
		if body, _ := next.data.at(2).get("BODY[]"); err1 != nil || err2 != nil || body.String() != literal || next.data.at(2).getUint32("UID") != 7 {
			t.Fatal(next, err1, err2)
		}
	})
}
