package smtp

import (
	"bytes"
	"errors"
	"io"
	"os"
	"sync"
	"time"

	"altmail.se/altmail/frontend/session/membudget"
)

// readChunk reads the data of a BDAT. A broken connection must not look like the end
// of the chunk, or the engine would treat the message as complete.
func (l *link) readChunk(p []byte) (int, error) {
	if l.a == l.b {
		if err := l.fillData(); err != nil {
			return 0, err
		}
	}
	if l.accepting.Load() == 0 {
		// A refused chunk is only skipped, so it costs less than commands of its size.
		if err := l.admitted.Charge(0); err != nil {
			l.mute()
			return 0, err
		}
	}
	n := copy(p[:min(int64(len(p)), l.chunk)], l.in[l.a:l.b])
	l.a += n
	l.took += int64(n)
	l.chunk -= int64(n)
	if l.chunk == 0 {
		l.mode = modeCommand
	}
	return n, nil
}

// dataDeadline returns when more of the current message must have arrived.
func (l *link) dataDeadline() time.Time {
	return l.pace.Deadline(time.Now(), l.took, l.srv.config().MinRate, l.srv.config().DataTimeout)
}

// tooSlow ends a connection that missed dataDeadline.
func (l *link) tooSlow() {
	l.srv.stats.slow.Add(1)
	l.slow.Store(true)
	l.bye(421, "4.4.2 "+errSlow.Message)
}

// fillData reads more of a message.
func (l *link) fillData() error {
	err := l.fillBuffer(l.dataDeadline())
	switch {
	case err == nil:
		return nil
	case errors.Is(err, os.ErrDeadlineExceeded):
		l.tooSlow()
	default:
		l.mute()
	}
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return err
}

// startData prepares for reading DATA or a chunk. The clock of a message keeps
// running between its chunks.
func (l *link) startData() {
	if !l.receiving.Swap(true) {
		l.pace = membudget.Pace{}
		l.took = 0
	}
	if len(l.in) < dataBuffer {
		l.swapBuffer(readBuffers.Get().(*[dataBuffer]byte)[:])
	}
}

var readBuffers = sync.Pool{New: func() any { return new([dataBuffer]byte) }}

// swapBuffer switches to another read buffer.
func (l *link) swapBuffer(in []byte) {
	old := l.in
	l.b = copy(in, old[l.a:l.b])
	l.a = 0
	l.in = in
	if len(old) == dataBuffer {
		readBuffers.Put((*[dataBuffer]byte)(old))
	}
}

// readData reads DATA up to CRLF . CRLF, the only valid end (RFC 5321 section
// 4.1.1.4), and removes dot stuffing (section 4.5.2). If w fails, it discards the
// rest, up to a limit, so data is never parsed as commands. After an error the
// connection is unusable.
func (l *link) readData(w io.Writer) error {
	l.receiving.Store(false)
	l.startData()
	var writeErr error
	pass := func(n int) { // moves n bytes from the buffer to w
		if writeErr == nil {
			_, writeErr = w.Write(l.in[l.a : l.a+n])
		}
		l.a += n
		l.took += int64(n)
	}

	// Only a dot at the start of a line needs a look. The text between such dots passes in bulk.
	atLineStart := true
	for {
		buffered := l.in[l.a:l.b]
		switch {
		case !atLineStart:
			if i := bytes.Index(buffered, lineDot); i >= 0 {
				pass(i + len("\r\n"))
				atLineStart = true
				continue
			}
			atLineStart = bytes.HasSuffix(buffered, []byte("\r\n"))
			pass(len(bytes.TrimSuffix(buffered, []byte("\r")))) // a last CR waits for its LF
		case bytes.HasPrefix(buffered, finalDot):
			l.a += len(finalDot)
			l.mode = modeCommand
			l.pending = append(l.pending[:0], finalDot...) // the end, for the engine
			return nil
		case bytes.HasPrefix(finalDot, buffered):
			// Too little has arrived to know whether this line is the final dot.
		default: // a line of the message begins
			if buffered[0] == '.' {
				l.a++ // skips the stuffed dot
			}
			atLineStart = false
			continue
		}

		if l.took > l.srv.config().MaxMessage+maxDrain {
			l.bye(552, "5.3.4 message is far too big")
			return errCut
		}
		if err := l.fillData(); err != nil {
			return err
		}
	}
}

var (
	lineDot  = []byte("\r\n.") // the end of a line, and a dot that begins the next
	finalDot = []byte(".\r\n") // the line that ends DATA
)
