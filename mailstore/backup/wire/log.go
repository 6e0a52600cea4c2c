package wire

import (
	"encoding/binary"
	"fmt"

	"altmail.se/altmail/cluster"
)

// entryHead is the length of an entry before its command.
const entryHead = 8 + 8 + 1 + 8 + 8 + 16 + 4

// AppendEntry appends an entry of a group's log, as a machine takes it; the bodies it
// names are in its command.
func AppendEntry(b []byte, e *cluster.Entry) []byte {
	b = binary.BigEndian.AppendUint64(b, e.Index)
	b = binary.BigEndian.AppendUint64(b, e.Term)
	b = append(b, byte(e.Kind))
	b = binary.BigEndian.AppendUint64(b, e.Time)
	b = binary.BigEndian.AppendUint64(b, e.First)
	b = append(b, e.Op[:]...)
	b = binary.BigEndian.AppendUint32(b, uint32(len(e.Command)))
	return append(b, e.Command...)
}

// Entries reads what AppendEntry wrote. Commands share the bytes of b.
func Entries(b []byte) (out []cluster.Entry, err error) {
	for len(b) > 0 {
		if len(b) < entryHead {
			return nil, fmt.Errorf("%w: an entry of %d bytes", ErrSealed, len(b))
		}
		e := cluster.Entry{
			Index: binary.BigEndian.Uint64(b),
			Term:  binary.BigEndian.Uint64(b[8:]),
			Kind:  cluster.EntryKind(b[16]),
			Time:  binary.BigEndian.Uint64(b[17:]),
			First: binary.BigEndian.Uint64(b[25:]),
			Op:    cluster.OpID(b[33:49]),
		}
		n := binary.BigEndian.Uint32(b[49:])
		b = b[entryHead:]
		if uint64(n) > uint64(len(b)) {
			return nil, fmt.Errorf("%w: a command of %d bytes in %d", ErrSealed, n, len(b))
		}
		if n > 0 {
			e.Command = b[:n:n]
		}
		b = b[n:]
		out = append(out, e)
	}
	return out, nil
}
