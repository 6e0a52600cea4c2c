package fulltext

import (
	"context"
	"errors"
	"io"
	"testing"

	"altmail.se/altmail/mailstore"
)

// unreadable is a message whose parts fail with an error.
type unreadable struct {
	*parsed
	err error
}

func (u unreadable) Octets() (io.ReaderAt, error)      { return u, nil }
func (u unreadable) ReadAt([]byte, int64) (int, error) { return 0, u.err }

// A search skips a damaged message, so a temporary error must not look like damage.
func TestReadErrorIsNotDamage(t *testing.T) {
	m := parseMessage("Content-Type: message/rfc822\r\n\r\nSubject: inner\r\n\r\nword\r\n")
	for cause, isDamage := range map[error]bool{context.DeadlineExceeded: false, io.EOF: true} {
		err := Walk(t.Context(), unreadable{m, cause}, Body, func(Zone, []byte, bool) bool { return false })
		if err == nil || errors.Is(err, mailstore.ErrDamaged) != isDamage {
			t.Errorf("after %v: got %v", cause, err)
		}
	}
}
