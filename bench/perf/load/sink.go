package load

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/emersion/go-msgauth/dkim"
	"github.com/emersion/go-smtp"
)

// The sink keeps every sampleEvery-th message for verification, up to maxSample.
const (
	sampleEvery = 37
	maxSample   = 300
)

// Sink is an SMTP server on loopback that counts messages and checks their signatures.
type Sink struct {
	Addr   string
	server *smtp.Server
	l      net.Listener
	served chan error
	count  atomic.Int64

	mu             sync.Mutex
	keys           map[string]string // as in Target.DKIM
	seen, unsigned int
	sample         [][]byte
}

// NewSink starts a Sink.
func NewSink() (*Sink, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	s := &Sink{Addr: l.Addr().String(), l: l, served: make(chan error, 1)}
	s.server = smtp.NewServer(smtp.BackendFunc(func(*smtp.Conn) (smtp.Session, error) {
		return &sinkSession{Sink: s}, nil
	}))
	s.server.Domain = "sink.example"
	s.server.EnableSMTPUTF8 = true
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

// expectKeys starts a run in which each key must sign every message.
func (s *Sink) expectKeys(keys map[string]string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.keys = keys
	s.seen = 0
	s.unsigned = 0
	s.sample = nil
}

// recordMessage only looks for the selectors, because the server's clock is running.
func (s *Sink) recordMessage(raw []byte) {
	header, _, _ := bytes.Cut(raw, []byte("\r\n\r\n"))
	s.mu.Lock()
	defer s.mu.Unlock()
	for name := range s.keys {
		if selector, _, _ := strings.Cut(name, "._domainkey."); !bytes.Contains(header, []byte("s="+selector+";")) {
			s.unsigned++
			break
		}
	}
	if len(s.keys) > 0 && s.seen%sampleEvery == 0 && len(s.sample) < maxSample {
		s.sample = append(s.sample, bytes.Clone(raw))
	}
	s.seen++
	s.count.Add(1)
}

// verifySignatures checks the run's messages. It returns the names of the fields that the
// sample's signatures cover, sorted and in lower case.
func (s *Sink) verifySignatures() (fields []string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.unsigned > 0 {
		return nil, fmt.Errorf("%d of %d messages lack a DKIM signature", s.unsigned, s.seen)
	}
	for _, raw := range s.sample {
		for name, record := range s.keys {
			// The corpus has signatures of its own, and each key must have a valid one.
			all, err := dkim.VerifyWithOptions(bytes.NewReader(raw), &dkim.VerifyOptions{LookupTXT: func(asked string) ([]string, error) {
				if asked != name {
					return nil, errors.New("another key")
				}
				return []string{record}, nil
			}})
			if err != nil {
				return nil, err
			}
			i := slices.IndexFunc(all, func(v *dkim.Verification) bool { return v.Err == nil })
			if i < 0 {
				return nil, fmt.Errorf("a message has no valid signature of %s", name)
			}
			for _, field := range all[i].HeaderKeys {
				fields = append(fields, strings.ToLower(field))
			}
		}
	}
	slices.Sort(fields)
	return slices.Compact(fields), nil
}

type sinkSession struct {
	*Sink
	message bytes.Buffer
}

func (*sinkSession) Reset()                               {}
func (*sinkSession) Logout() error                        { return nil }
func (*sinkSession) Mail(string, *smtp.MailOptions) error { return nil }
func (*sinkSession) Rcpt(string, *smtp.RcptOptions) error { return nil }

func (s *sinkSession) Data(r io.Reader) error {
	s.message.Reset()
	_, err := io.Copy(&s.message, r)
	if err != nil {
		return err
	}
	s.recordMessage(s.message.Bytes())
	return nil
}
