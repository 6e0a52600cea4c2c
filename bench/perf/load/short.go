package load

import (
	"bytes"

	"altmail.se/altmail/bench/perf/corpus"
)

// Short is a Source that truncates another source's messages at a line end near a
// given size, so that many can be delivered quickly.
type Short struct {
	Of   corpus.Source
	Size int
}

// Len implements corpus.Source.
func (s Short) Len() int { return s.Of.Len() }

// Message implements corpus.Source. The header is never cut.
func (s Short) Message(i int) []byte {
	b := s.Of.Message(i)
	if len(b) <= s.Size {
		return b
	}
	at := bytes.Index(b, []byte("\r\n\r\n")) + 4
	if at < 4 {
		return b
	}
	if end := bytes.LastIndex(b[:s.Size], []byte("\r\n")) + 2; end > at {
		at = end
	}
	return b[:at]
}
