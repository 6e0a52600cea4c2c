package faults

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/emersion/go-imap/v2/imapclient"

	"altmail.se/altmail/cluster/testkit"
)

func TestListWithUnsolicitedResponses(t *testing.T) {
	const (
		update = "* 1 FETCH (UID 1 FLAGS (\\Seen))\r\n"
		first  = "* 1 FETCH (UID 1 FLAGS (\\Seen) BODY[] {1}\r\na)\r\n"
		second = "* 2 FETCH (UID 2 FLAGS () BODY[] {1}\r\nb)\r\n"
	)
	for _, c := range []struct{ name, all, one, want string }{
		{"flag update", update + first, first, "a"},
		{"new message", "* 2 EXISTS\r\n" + first + second, "", "ab"},
		{"no body", update, update, "UID 1 came without its body"},
		{"no message", "", "", "0 of 1 messages came"},
		{"unannounced message", first + second, "", "2 of 1 messages came"},
	} {
		t.Run(c.name, func(t *testing.T) {
			near, far := net.Pipe()
			go func() {
				defer far.Close()
				byArgument := map[string]string{"INBOX": "* 1 EXISTS\r\n", "1:*": c.all, "1": c.one}
				_, err := fmt.Fprint(far, "* PREAUTH [CAPABILITY IMAP4rev1] ready\r\n")
				for lines := bufio.NewScanner(far); err == nil && lines.Scan(); {
					words := strings.Fields(lines.Text())
					_, err = fmt.Fprintf(far, "%s%s OK done\r\n", byArgument[words[2]], words[0])
				}
			}()
			cl := imapclient.New(near, nil)
			defer cl.Close()
			testkit.NoError(t, cl.WaitGreeting())
			_, seen, err := List(cl, "INBOX")
			got := ""
			if err != nil {
				got = err.Error()
			}
			for _, m := range seen {
				got += string(m.Raw)
			}
			if got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}
