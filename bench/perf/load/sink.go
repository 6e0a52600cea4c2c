package load

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/emersion/go-msgauth/dkim"

	"altmail.se/altmail/bench/lab/receiver"
)

// The sink keeps every sampleEvery-th message for verification, up to maxSample.
const (
	sampleEvery = 37
	maxSample   = 300
)

// Sink is an SMTP server on loopback that counts messages and checks their signatures.
type Sink struct {
	*receiver.Server
	count atomic.Int64

	mu             sync.Mutex
	keys           map[string]string // as in Target.DKIM
	seen, unsigned int
	sample         [][]byte
}

// NewSink starts a Sink.
func NewSink() (*Sink, error) {
	s := &Sink{}
	var err error
	s.Server, err = receiver.Start(receiver.Config{OnMessage: s.recordMessage})
	if err != nil {
		return nil, err
	}
	return s, nil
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
func (s *Sink) recordMessage(m receiver.Message) error {
	header, _, _ := bytes.Cut(m.Raw, []byte("\r\n\r\n"))
	s.mu.Lock()
	defer s.mu.Unlock()
	for name := range s.keys {
		if selector, _, _ := strings.Cut(name, "._domainkey."); !bytes.Contains(header, []byte("s="+selector+";")) {
			s.unsigned++
			break
		}
	}
	if len(s.keys) > 0 && s.seen%sampleEvery == 0 && len(s.sample) < maxSample {
		s.sample = append(s.sample, m.Raw)
	}
	s.seen++
	s.count.Add(1)
	return nil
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
