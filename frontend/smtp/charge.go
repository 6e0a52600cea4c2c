package smtp

import "bytes"

// chargeCommand charges a stranger for a command that was read as message data. A BDAT that brings
// more of an accepted message is a part of that data.
func (l *link) chargeCommand(line []byte) error {
	if !l.unpaid {
		return nil
	}
	const minChunk = 512
	size, ok := chunkSize(line)
	if ok && size >= minChunk && l.accepting.Load() > 0 && bytes.EqualFold(line[:4], []byte("BDAT")) {
		return nil
	}
	return l.admitted.Charge(len(line))
}
