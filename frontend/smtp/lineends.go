package smtp

import "bytes"

// repairLineEnds copies a message that came by BDAT to t. A bare LF becomes CRLF, further CRs
// before a line end are dropped, and any other CR becomes a space. It returns the body as it
// arrived. Its error is the reply.
func (t *intake) repairLineEnds(raw []byte) (body []byte, err error) {
	crlf := []byte("\r\n")
	bareLFs := bytes.Count(raw, []byte("\n")) - bytes.Count(raw, crlf)
	if err := t.grow(int64(len(raw) + bareLFs)); err != nil {
		return nil, err
	}
	read := 0
	for line := range bytes.Lines(raw) {
		read += len(line)
		text := bytes.TrimRight(line, "\r\n")
		start := len(t.buf)
		t.buf = append(t.buf, text...)
		for i, c := range text {
			if c == '\r' {
				t.buf[start+i] = ' '
			}
		}
		if line[len(line)-1] == '\n' {
			t.buf = append(t.buf, crlf...)
		}
		if len(text) == 0 && body == nil {
			body = raw[read:]
		}
	}
	return body, nil
}
