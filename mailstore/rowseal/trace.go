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
	b = binary.AppendUvarint(binary.AppendUvarint(append(b, traceVersion, byte(e.Outcome), flags), uint64(e.Time)), e.Count)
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

func decodeTrace(b []byte) (e mailstore.TraceEvent, err error) {
	if len(b) < 3 || b[0] != traceVersion || b[1] >= mailstore.TraceOutcomes {
		return e, errTraceEvent
	}
	e.Outcome = mailstore.TraceOutcome(b[1])
	for i, set := range traceFlags(&e) {
		*set = b[2]&(1<<i) != 0
	}
	all, at := string(b), 3
	readNumber := func() uint64 {
		v, n := binary.Uvarint(b[at:])
		if n <= 0 {
			err = errTraceEvent
			return 0
		}
		at += n
		return v
	}
	readText := func() string {
		n := readNumber()
		if n > uint64(min(len(b)-at, MaxTraceText)) {
			err = errTraceEvent
			return ""
		}
		at += int(n)
		return all[at-int(n) : at]
	}
	e.Time, e.Count = int64(readNumber()), readNumber()
	for _, s := range traceTexts(&e) {
		*s = readText()
	}
	for at < len(b) && err == nil {
		e.To = append(e.To, readText())
		if len(e.To) > maxTraceTo {
			err = errTraceEvent
		}
	}
	return e, err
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

func decodeOpened(plain []byte, err error) (e mailstore.TraceEvent, _ error) {
	if err != nil {
		return e, Damaged("an event of the trace", err)
	}
	e, err = decodeTrace(plain)
	if err != nil {
		return e, Damaged("an event of the trace", err)
	}
	return e, nil
}
