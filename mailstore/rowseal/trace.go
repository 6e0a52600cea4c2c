package rowseal

import (
	"encoding/binary"
	"errors"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
)

// The format of a trace event. Frozen.
const (
	traceVersion = 1
	// MaxTraceText bounds each text of an event, in bytes. Longer ones are cut.
	MaxTraceText = 400
	maxTraceTo   = 50
	// traceObject binds events without an account. No audit record has an object of this length.
	traceObject = "trace"
)

var errTraceEvent = errors.New("malformed event")

func traceFlags(e *mailstore.TraceEvent) [3]*bool {
	return [...]*bool{&e.Outgoing, &e.Caused, &e.Mirror}
}

func traceTexts(e *mailstore.TraceEvent) [9]*string {
	return [...]*string{&e.ID, &e.Node, &e.Service, &e.Remote, &e.From, &e.Author, &e.MessageHash, &e.Entry, &e.Detail}
}

func encodeTrace(b []byte, e *mailstore.TraceEvent) []byte {
	var flags byte
	for i, set := range traceFlags(e) {
		if *set {
			flags |= 1 << i
		}
	}
	b = append(b, traceVersion, byte(e.Outcome), flags)
	b = binary.AppendUvarint(b, uint64(e.Time))
	b = binary.AppendUvarint(b, e.Count)
	add := func(s string) {
		s = s[:min(len(s), MaxTraceText)]
		b = append(binary.AppendUvarint(b, uint64(len(s))), s...)
	}
	for _, s := range traceTexts(e) {
		add(*s)
	}
	for _, s := range e.To[:min(len(e.To), maxTraceTo)] {
		add(s)
	}
	return b
}

func decodeTrace(b []byte) (mailstore.TraceEvent, error) {
	const headLen = 3 // version, outcome and flags
	if len(b) < headLen || b[0] != traceVersion || b[1] >= mailstore.TraceOutcomes {
		return mailstore.TraceEvent{}, errTraceEvent
	}
	e := mailstore.TraceEvent{Outcome: mailstore.TraceOutcome(b[1])}
	for i, set := range traceFlags(&e) {
		*set = b[2]&(1<<i) != 0
	}

	d := traceDecoder{data: b, text: string(b), at: headLen}
	e.Time = int64(d.readNumber())
	e.Count = d.readNumber()
	for _, s := range traceTexts(&e) {
		*s = d.readText()
	}
	for d.at < len(b) && !d.bad {
		if len(e.To) == maxTraceTo {
			return mailstore.TraceEvent{}, errTraceEvent
		}
		e.To = append(e.To, d.readText())
	}
	if d.bad {
		return mailstore.TraceEvent{}, errTraceEvent
	}
	return e, nil
}

// traceDecoder reads the fields of an event. The first failure sticks.
type traceDecoder struct {
	data []byte
	text string // a copy of data, which all texts of the event share
	at   int    // the offset of the next field
	bad  bool
}

func (d *traceDecoder) readNumber() uint64 {
	v, n := binary.Uvarint(d.data[d.at:])
	if n <= 0 {
		d.bad = true
		return 0
	}
	d.at += n
	return v
}

func (d *traceDecoder) readText() string {
	n := d.readNumber()
	if n > MaxTraceText || n > uint64(len(d.data)-d.at) {
		d.bad = true
		return ""
	}
	start := d.at
	d.at += int(n)
	return d.text[start:d.at]
}

// SealTrace seals an event of the account's trace. An account's lock does not cover it.
func (k Keys) SealTrace(e *mailstore.TraceEvent) []byte {
	buf := scratch.Get().(*[]byte)
	b := encodeTrace((*buf)[:0], e)
	sealed := k.Seal(make([]byte, 0, len(b)+keyring.Overhead), keyring.KindTrace, nil, b)
	clear(b)
	*buf = b
	scratch.Put(buf)
	return sealed
}

// OpenTrace is the inverse of SealTrace.
func (k Keys) OpenTrace(sealed []byte) (mailstore.TraceEvent, error) {
	return decodeOpened(k.Account.Open(nil, keyring.KindTrace, nil, sealed))
}

// TraceHash returns what an event holds in place of a Message-ID without angle brackets.
func (k Keys) TraceHash(messageID string) string {
	h := k.Hash(keyring.KindTrace, []byte(messageID))
	return string(h[:8])
}

// SealUnowned seals an event that belongs to no account. The key outlasts the root keys, so the
// event needs no resealing.
func SealUnowned(k *keyring.AuditKey, e *mailstore.TraceEvent) []byte {
	return k.Seal([]byte(traceObject), encodeTrace(nil, e))
}

// OpenUnowned is the inverse of SealUnowned.
func OpenUnowned(k *keyring.AuditKey, sealed []byte) (mailstore.TraceEvent, error) {
	return decodeOpened(k.Open([]byte(traceObject), sealed))
}

// decodeOpened decodes an event, given the results of opening it.
func decodeOpened(plain []byte, openErr error) (mailstore.TraceEvent, error) {
	if openErr != nil {
		return mailstore.TraceEvent{}, Damaged("an event of the trace", openErr)
	}
	e, err := decodeTrace(plain)
	if err != nil {
		return mailstore.TraceEvent{}, Damaged("an event of the trace", err)
	}
	return e, nil
}
