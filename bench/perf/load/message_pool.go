package load

import (
	"bytes"
	"runtime"
	"strconv"
	"sync"
	"time"

	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/perf/corpus"
)

const defaultPool = 128 << 20

// ready is a message prepared for sending.
type ready struct {
	raw     []byte // as the corpus has it
	stuffed []byte // for DATA: dots doubled, RFC 5321 section 4.5.2; mostly raw itself
	// rawID and stuffedID are the offsets at which to insert a Message-ID prefix. With
	// 0, a separate header is prepended instead.
	rawID, stuffedID int
	eight            bool // has bytes over 127
}

// feed holds messages in memory and supplies one per operation. When exhausted, it
// repeats them with new Message-IDs, so that no server sees a duplicate.
type feed struct {
	msgs []ready
	tag  string // of this run
}

// newFeed makes up to count messages (0: no limit) of at most size bytes.
func newFeed(src corpus.Source, count, size int) (*feed, error) {
	if src == nil {
		return nil, badTarget("no corpus")
	}
	if size <= 0 {
		size = defaultPool
	}
	if n := src.Len(); n > 0 && (count == 0 || n < count) {
		count = n
	}
	f := &feed{tag: strconv.FormatInt(time.Now().UnixNano(), 36)}
	batch := make([]ready, 16*runtime.GOMAXPROCS(0))
	for used := 0; used < size && (count == 0 || len(f.msgs) < count); {
		n := len(batch)
		if count > 0 {
			n = min(n, count-len(f.msgs))
		}
		var wg sync.WaitGroup
		for w := range runtime.GOMAXPROCS(0) {
			wg.Go(func() {
				for k := w; k < n; k += runtime.GOMAXPROCS(0) {
					batch[k] = prepare(src.Message(len(f.msgs) + k))
				}
			})
		}
		wg.Wait()
		for _, m := range batch[:n] {
			if len(m.raw) == 0 {
				return nil, errSource
			}
			f.msgs = append(f.msgs, m)
			used += len(m.raw)
			if used >= size {
				break
			}
		}
	}
	return f, nil
}

// sending is one message on its way: its parts are written one after the
// other.
type sending struct {
	m      *ready
	prefix []byte // before the rest of the Message-ID, or a header; empty: none
}

// get returns the message for operation i.
func (f *feed) get(i int64) sending {
	n := int64(len(f.msgs))
	s := sending{m: &f.msgs[i%n]}
	if i >= n {
		s.prefix = f.mark(s.m.rawID == 0, i)
	}
	return s
}

func (f *feed) mark(header bool, i int64) []byte {
	b := make([]byte, 0, 48)
	if header {
		b = append(b, "X-Bench: "...)
	}
	b = append(b, f.tag...)
	b = append(b, '.')
	b = strconv.AppendInt(b, i, 36)
	if header {
		return append(b, "\r\n"...)
	}
	return append(b, '.')
}

// size is the number of bytes of the message itself.
func (s *sending) size() int { return len(s.m.raw) + len(s.prefix) }

// parts returns the slices to write, dot-stuffed if dots is set.
func (s *sending) parts(dots bool) [3][]byte {
	b, at := s.m.raw, s.m.rawID
	if dots {
		b, at = s.m.stuffed, s.m.stuffedID
	}
	return [3][]byte{b[:at], s.prefix, b[at:]}
}

// withEnvelope returns the message with its envelope.
func (s *sending) withEnvelope(from, to string, bdat bool) client.Mail {
	return client.Mail{From: from, To: to, Parts: s.parts(!bdat), Size: s.size(), EightBit: s.m.eight, BDAT: bdat}
}

func prepare(raw []byte) ready {
	m := ready{raw: raw, stuffed: client.StuffDots(raw)}
	m.rawID, m.stuffedID = idAt(m.raw), idAt(m.stuffed)
	for _, b := range raw {
		if b >= 0x80 {
			m.eight = true
			break
		}
	}
	return m
}

// idAt returns the offset after the "<" of the Message-ID, or 0 if there is none.
func idAt(b []byte) int {
	head := b
	if i := bytes.Index(b, []byte("\r\n\r\n")); i >= 0 {
		head = b[:i+2]
	}
	const name = "message-id:"
	for at := 0; at < len(head); {
		end := at + bytes.IndexByte(head[at:], '\n') + 1
		if end == at {
			break
		}
		if l := head[at:end]; len(l) > len(name) && bytes.EqualFold(l[:len(name)], []byte(name)) {
			if i := bytes.IndexByte(l, '<'); i >= 0 {
				return at + i + 1
			}
		}
		at = end
	}
	return 0
}
