package smtp

import "bytes"

// prepareCharge decides whether admission charges the bytes of the next read. Message data has its
// own limits. chargeCommand pays for the commands that come with it.
func (l *link) prepareCharge() {
	isData := l.accepting.Load() > 0 || l.mode == modeChunk
	l.unpaid = isData || (l.unpaid && l.a < l.b)
	l.admitted.SetTransfer(isData)
}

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
