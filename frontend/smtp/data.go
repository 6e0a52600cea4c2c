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
	var refused error
	emit := func(n int) {
		if refused == nil {
			_, refused = w.Write(l.in[l.a : l.a+n])
		}
		l.a += n
		l.took += int64(n)
	}
	atLineStart := true
	for {
		have := l.in[l.a:l.b]
		switch {
		case !atLineStart: // take all up to the next line that begins with a dot
			if i := bytes.Index(have, lineDot); i >= 0 {
				emit(i + 2)
				atLineStart = true
				continue
			}
			keep := 0
			if n := len(have); n > 0 && have[n-1] == '\r' {
				keep = 1
			} else if bytes.HasSuffix(have, lineDot[:2]) {
				atLineStart = true
			}
			emit(len(have) - keep)
		case len(have) > 0 && have[0] != '.': // an ordinary line
			atLineStart = false
			continue
		case len(have) > 1 && have[1] != '\r', len(have) > 2 && have[2] != '\n': // a stuffed dot
			l.a++
			atLineStart = false
			continue
		case len(have) > 2: // the final dot
			l.a += 3
			l.mode = modeCommand
			l.pending = append(l.pending[:0], ".\r\n"...) // the end, for the engine
			return nil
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

var lineDot = []byte("\r\n.")
