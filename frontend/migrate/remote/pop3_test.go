package remote

import (
	"bufio"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// listScripted runs ListPOP3 against a server that sends all its lines at once.
func listScripted(t *testing.T, responses string) (uidls []string, commands string, err error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(t, err)
	defer l.Close()
	received := make(chan string)
	go func() {
		c, err := l.Accept()
		var got []byte
		if err == nil {
			defer c.Close()
			_, err = io.WriteString(c, responses)
			err = errors.Join(err, c.(*net.TCPConn).CloseWrite())
		}
		if err == nil {
			got, err = io.ReadAll(c)
		}
		received <- fmt.Sprint(string(got), err)
	}()
	list, err := ListPOP3(t.Context(), Config{Address: l.Addr().String(), User: "anna", Password: []byte("a %s"), TLS: None})
	want := sha256.Sum256([]byte("\nA: b\n.c\nFrom ö\x80"))
	for _, m := range list {
		uidls = append(uidls, fmt.Sprint(m.UIDL, "=", m.Digest == want))
	}
	return uidls, <-received, err
}

const (
	pop3Login = "+OK hello\r\n+OK\r\n+OK\r\n"
	pop3List  = "+OK\r\n1 a\r\n3 B%s\r\n4 c\r\n5 d e \r\n.\r\n" +
		"+OK\r\nA: b\r\n..c\r\n\r\nFrom ö\x00\r\n.\r\n-ERR gone\r\n+OK\r\nA: b\n..c\n\n>From ö\x80\r\n.\r\n+OK\r\nA: b\r\n..c\r\n\r\nFrom ä\r\n.\r\n-ERR no such message\r\n"
)

func TestListPOP3(t *testing.T) {
	for _, capabilities := range []string{"-ERR\r\n", "+OK\r\nTOP\r\npipelining\r\n.\r\n"} {
		uidls, commands, err := listScripted(t, pop3Login+capabilities+pop3List)
		if err != nil || fmt.Sprint(uidls) != "[a=true B%s=false c=true d e=false]" ||
			commands != "USER anna\r\nPASS a %s\r\nCAPA\r\nUIDL\r\nTOP 1 99999999\r\nTOP 3 99999999\r\nTOP 4 99999999\r\nTOP 5 99999999\r\nTOP 0 0\r\n<nil>" {
			t.Errorf("got %q, %v after %q", uidls, err, commands)
		}
	}
	if _, _, err := listScripted(t, "+OK\r\n+OK\r\n-ERR [AUTH] no\r\n"); !errors.As(err, new(LoginError)) {
		t.Errorf("a wrong password: %v", err)
	}
	// If a message ends early, the later ones would be taken for those of other UIDLs.
	for _, rest := range []string{"text", "+OK"} {
		if uidls, _, err := listScripted(t, pop3Login+"-ERR\r\n"+strings.Replace(pop3List, "..c\r\n\r\n", ".\r\n"+rest+"\r\n", 1)); err == nil {
			t.Errorf("got %q from a message that ends before %q", uidls, rest)
		}
	}
	// A part of the listing is never taken for all of it.
	whole := pop3Login + "-ERR\r\n" + pop3List
	for n := range len(whole) {
		if uidls, _, err := listScripted(t, whole[:n]); err == nil {
			t.Errorf("got %q from %q", uidls, whole[:n])
		}
	}
}

func FuzzListPOP3(f *testing.F) {
	f.Add("+OK\r\nPIPELINING\r\n.\r\n" + pop3List)
	f.Fuzz(func(t *testing.T, responses string) {
		var sent strings.Builder
		list, err := (&session{r: bufio.NewReader(strings.NewReader(responses)), w: &sent}).listPOP3(nil)
		if err == nil && (strings.Count(sent.String(), "\n") != len(list)+3 || strings.Count(sent.String(), "TOP ") != len(list)+1) {
			t.Errorf("sent %q for %d messages", sent.String(), len(list))
		}
	})
}
