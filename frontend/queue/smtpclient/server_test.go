package smtpclient

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/dns/dnstest"
)

// issue makes a certificate for names, or an authority if there is no parent.
func issue(parent *tls.Certificate, valid time.Duration, names ...string) *tls.Certificate {
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: rand.Text()}, DNSNames: names, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore: time.Now().Add(-48 * time.Hour), NotAfter: time.Now().Add(valid), IsCA: parent == nil, BasicConstraintsValid: true,
	}
	return new(testkit.IssueCertificate(template, parent))
}

const day = 24 * time.Hour

var (
	trusted  = issue(nil, day)
	stranger = issue(nil, day)
)

func serving(cert *tls.Certificate) *tls.Config {
	return &tls.Config{Certificates: []tls.Certificate{*cert}}
}

// Special replies of a script. A reply that ends in hangUp is sent first.
const (
	hangUp  = "<hang up>"
	silence = "<silence>"
)

// script describes a test server.
type script struct {
	offers   string // EHLO lines, separated by commas
	tls      *tls.Config
	implicit bool
	// replies overrides the reply to commands with a prefix. The greeting is the reply to
	// "connect" and the end of a message is ".".
	replies map[string]string
	// answer does the same by code. mails counts MAIL commands on the connection.
	answer func(command string, mails int) string
}

// server is a scripted SMTP server. It records what it receives.
type server struct {
	script
	port     int
	listener net.Listener

	mu       sync.Mutex
	conns    []net.Conn
	commands []string
	messages []string // as on the wire, without the final dot
	clients  []string
	ended    []chan struct{}
}

func serve(t testing.TB, l net.Listener, sc script) *server {
	s := &server{script: sc, listener: l, port: l.Addr().(*net.TCPAddr).Port}
	var accepting sync.WaitGroup
	accepting.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			s.mu.Lock()
			s.conns, s.clients = append(s.conns, conn), append(s.clients, conn.RemoteAddr().(*net.TCPAddr).IP.String())
			ended := make(chan struct{})
			s.ended = append(s.ended, ended)
			s.mu.Unlock()
			go func() {
				defer close(ended)
				defer conn.Close()
				s.session(conn)
			}()
		}
	})
	t.Cleanup(func() {
		l.Close()
		accepting.Wait()
		s.dropAll()
	})
	return s
}

func (s *server) dropAll() {
	s.mu.Lock()
	for _, conn := range s.conns {
		conn.Close()
	}
	s.mu.Unlock()
	s.wait()
}

// wait returns when all connections so far have ended.
func (s *server) wait() {
	s.mu.Lock()
	all := slices.Clone(s.ended)
	s.mu.Unlock()
	for _, ended := range all {
		<-ended
	}
}

func (s *server) record(list *[]string, text string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	*list = append(*list, text)
}

func (s *server) seen(list *[]string) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(*list)
}

func (s *server) reply(command string, mails int, secure bool) string {
	if s.answer != nil {
		if r := s.answer(command, mails); r != "" {
			return r
		}
	}
	for prefix, r := range s.replies {
		if strings.HasPrefix(command, prefix) {
			return r
		}
	}
	switch verb, _, _ := strings.Cut(command, " "); verb {
	case "connect", "STARTTLS":
		return "220 ready"
	case "EHLO":
		lines := append([]string{"mx"}, strings.Split(s.offers, ",")...)
		if s.tls != nil && !secure {
			lines = append(lines, "STARTTLS")
		}
		return "250-" + strings.Join(lines, "\r\n250-") + "\r\n250 HELP"
	case "AUTH":
		return "235 welcome"
	case "DATA":
		return "354 go on"
	case "QUIT":
		return "221 bye" + hangUp
	}
	return "250 2.0.0 ok"
}

func (s *server) session(conn net.Conn) {
	secure := s.implicit
	if secure {
		conn = tls.Server(conn, s.tls)
	}
	in := bufio.NewReader(conn)
	for command, mails := "connect", 0; ; {
		if strings.HasPrefix(command, "MAIL") {
			mails++
		}
		text, last := strings.CutSuffix(s.reply(command, mails, secure), hangUp)
		if text != silence && text != "" {
			if _, err := io.WriteString(conn, text+"\r\n"); err != nil {
				return
			}
		}
		if last {
			return
		}
		if command == "STARTTLS" && strings.HasPrefix(text, "220") {
			conn, secure = tls.Server(conn, s.tls), true
			in.Reset(conn)
		}
		var message strings.Builder
		for {
			line, err := in.ReadString('\n')
			if err != nil {
				return
			}
			if !strings.HasPrefix(text, "354") {
				command = strings.TrimSuffix(line, "\r\n")
				s.record(&s.commands, command)
				break
			}
			if line == ".\r\n" {
				command = "."
				s.record(&s.messages, message.String())
				break
			}
			message.WriteString(line)
		}
	}
}

// world is a client, a DNS server and the MX hosts mx1.example.net, mx2.example.net, ... of
// example.net. The hosts have the addresses 127.0.0.1, 127.0.0.2, ... and one port.
type world struct {
	t   testing.TB
	dns *dnstest.Server
	mx  []*server
	cfg Config

	once     sync.Once
	c        *Client
	mu       sync.Mutex
	sessions []string // observed for TLS reports
}

func listenAll(n int) ([]net.Listener, error) {
	var all []net.Listener
	for port := 0; len(all) < n; port = all[0].Addr().(*net.TCPAddr).Port {
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.%d:%d", len(all)+1, port))
		if err != nil {
			for _, l := range all {
				l.Close()
			}
			return nil, err
		}
		all = append(all, l)
	}
	return all, nil
}

func newWorld(t testing.TB, scripts ...script) *world {
	w := &world{t: t, dns: dnstest.Start(t, "")}
	w.cfg = Config{
		Hostname: "out.example.org", Resolver: testkit.Must(dns.New(w.dns.Addr)), LoopbackOnly: true,
		Roots: certPool([]*x509.Certificate{trusted.Leaf}),
		Observe: func(s TLSSession) {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.sessions = append(w.sessions, strings.TrimSpace(s.PolicyType+" "+s.Failure))
		},
	}
	listeners, err := listenAll(len(scripts))
	for try := 0; err != nil && try < 20; try++ {
		listeners, err = listenAll(len(scripts))
	}
	for i, l := range testkit.Must(listeners, err) {
		w.mx = append(w.mx, serve(t, l, scripts[i]))
		w.cfg.Port = w.mx[0].port
		w.dns.Add(fmt.Sprintf("example.net MX %[1]d mx%[1]d.example.net\nmx%[1]d.example.net A 127.0.0.%[1]d", i+1))
	}
	return w
}

// client creates the client at its first use, so a test can change cfg before.
func (w *world) client() *Client {
	w.once.Do(func() {
		w.c = testkit.Must(New(w.cfg))
		w.t.Cleanup(w.c.Close)
	})
	return w.c
}

const hello = "Subject: hello\r\n\r\ntext\r\n"

// mail returns a message for the given users of example.net.
func mail(body string, users ...string) *Message {
	m := &Message{
		From: "me@example.org", Size: int64(len(body)),
		Open:          func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewBufferString(body)), nil },
		RequestPermit: func(context.Context) error { return nil },
	}
	for _, u := range users {
		m.To = append(m.To, Recipient{Address: u + "@example.net"})
	}
	return m
}

func (w *world) sendContext(ctx context.Context, m *Message) Outcome {
	d, r := w.client().Resolve(w.t.Context(), "example.net")
	if r != nil {
		return Outcome{Results: []Result{*r}}
	}
	return w.client().Send(ctx, d, m)
}

// expect sends a message and compares the summary of the outcome.
func (w *world) expect(m *Message, want string) Outcome {
	w.t.Helper()
	o := w.sendContext(w.t.Context(), m)
	if got := summary(o); got != want {
		w.t.Errorf("got %q, want %q\n%+v", got, want, o.Results)
	}
	return o
}

// summary lists the codes, the flags and any security above "none".
func summary(o Outcome) string {
	var words []string
	for _, r := range o.Results {
		if r.Code == "" || r.Reply == "" || r.Code[0] != "425"[r.Status] {
			words = append(words, "INCONSISTENT")
		}
		words = append(words, r.Code)
	}
	for i, set := range []bool{o.Again, o.Pass, o.Down, o.Throttled, o.RateLimited, o.Blocklisted, o.Unknown, o.Security != "" && o.Security != "none"} {
		if set {
			words = append(words, []string{"again", "pass", "down", "throttled", "limited", "listed", "unknown", o.Security}[i])
		}
	}
	return strings.Join(words, " ")
}

// received compares the number of messages that each host got. It first ends all
// connections, so nothing is still on its way.
func (w *world) received(want ...int) {
	w.t.Helper()
	w.client().Close()
	for i, s := range w.mx {
		s.wait()
		if got := len(s.seen(&s.messages)); got != want[i] {
			w.t.Errorf("mx%d got %d messages, want %d", i+1, got, want[i])
		}
	}
}

func (w *world) observed(want string) {
	w.t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	if got := strings.Join(w.sessions, ", "); got != want {
		w.t.Errorf("observed %q, want %q", got, want)
	}
}

var ip = netip.MustParseAddr
