package client

import (
	"fmt"
	"net"
	"testing"
	"time"
)

// anyDeadline is a connection that accepts deadlines and nothing else.
type anyDeadline struct{ net.Conn }

func (anyDeadline) SetDeadline(time.Time) error { return nil }

func FuzzReadTagged(f *testing.F) {
	cases := map[string]string{ // an empty result stands for an error
		"* 3 EXISTS\r\n* OK [UIDNEXT 7] x\r\na OK [READ-WRITE] x\r\n":       "a OK [UIDNEXT 7 READ-WRITE] 0 map[MESSAGES:3 UIDNEXT:7]",
		"* STATUS x (MESSAGES 1 UIDNEXT 2)\r\n* 9 EXISTS\r\nb OK x\r\n":     "b OK [] 0 map[MESSAGES:1 UIDNEXT:2]",
		"* 1 FETCH (UID 5 FLAGS ())\r\nc NO [TRYCREATE] x\r\nd OK next\r\n": "c NO [TRYCREATE] 1 map[]",
		"+ go on\r\n":                 "",
		"* BYE x\r\na OK x\r\n":       "",
		"* STATUS x (MESSAGES 1)\r\n": "",
	}
	for in := range cases {
		f.Add(in)
	}
	f.Fuzz(func(t *testing.T, in string) {
		c := &IMAP{Conn: newReader(in)}
		c.Conn.Conn = anyDeadline{}
		got := ""
		r, err := c.ReadTagged()
		if err == nil {
			got = fmt.Sprintf("%s %s %v %d %v", r.Tag, r.Reply.Status, r.Codes, len(r.Fetched), r.Counts)
		}
		if want, ok := cases[in]; ok && got != want {
			t.Errorf("%q: got %q, %v; want %q", in, got, err, want)
		}
	})
}
