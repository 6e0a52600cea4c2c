package client

import (
	"bufio"
	"io"
	"maps"
	"net"
	"strings"
	"testing"
	"time"
)

// TestDoAll uses a server that answers only after it has read all commands.
func TestDoAll(t *testing.T) {
	const sent = "t1 STATUS a (MESSAGES)\r\nt2 STATUS b (MESSAGES)\r\nt3 UID FETCH 7 FLAGS\r\n"
	const data = "* STATUS a (MESSAGES 2)\r\n* STATUS \"b\" (MESSAGES 0 UNSEEN 0)\r\n* 1 FETCH (UID 7 FLAGS ())\r\n"
	for tagged, failure := range map[string]string{
		"t2 OK a\r\nt1 OK b\r\nt3 OK c\r\n": "",
		"t1 OK a\r\nt2 OK b\r\nt3 NO c\r\n": "FETCH",
		"t1 OK a\r\nt1 OK b\r\nt3 OK c\r\n": ErrProtocol.Error(),
		"t1 OK a\r\nt2 OK b\r\n":            "EOF",
	} {
		near, far := net.Pipe()
		go func() {
			defer far.Close()
			b := make([]byte, len(sent))
			if _, err := io.ReadFull(far, b); err == nil && string(b) == sent {
				_, _ = io.WriteString(far, data+tagged) // the client checks what arrives
			}
			if failure != "EOF" {
				_, _ = far.Read(b) // until the client closes
			}
		}()
		c := &IMAP{Conn: &Conn{Conn: near, Timeout: time.Minute, r: bufio.NewReader(near), stop: func() bool { return true }}}
		b, err := c.DoAll("STATUS a (MESSAGES)", "STATUS b (MESSAGES)", "UID FETCH 7 FLAGS")
		c.Close()
		if failure != "" {
			if err == nil || !strings.Contains(err.Error(), failure) && failure != "EOF" {
				t.Errorf("%q: %v, want %s", tagged, err, failure)
			}
		} else if err != nil || len(b.Fetched) != 1 || !maps.Equal(b.Messages, map[string]int{"a": 2, "b": 0}) {
			t.Errorf("%q: %+v, %v", tagged, b, err)
		}
	}
}
