package importjob

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

const (
	oldHost     = "imap.example.com"
	oldPassword = "former-secret"
)

var oldCertificate = testkit.NewCertificate(oldHost)

// oldServer is an IMAP server whose answers a test can replace. It fails the test at any command
// that could change its mail.
type oldServer struct {
	t *testing.T

	mu           sync.Mutex
	capabilities string
	folders      []*oldFolder
	commands     []string
	hook         hook
}

// hook sees each command first. It may write responses, and returns the tagged one without its tag,
// or "" for the usual answer.
type hook func(conn net.Conn, command string) string

type oldFolder struct {
	name, attribute string
	validity, next  int
	messages        []oldMessage
}

type oldMessage struct {
	uid, id    int
	flags, raw string
	date       time.Time
	missing    int // bytes that are announced and not sent
}

func composeMessage(subject string) string { return "Subject: " + subject + "\r\n\r\nText\r\n" }

// addMail adds messages to a folder, which it creates if needed.
func (o *oldServer) addMail(name string, subjects ...string) *oldFolder {
	o.mu.Lock()
	defer o.mu.Unlock()
	f := o.findFolder(name)
	if f == nil {
		f = &oldFolder{name: name, validity: 7, next: 1}
		o.folders = append(o.folders, f)
	}
	for _, subject := range subjects {
		date := time.Date(2020, 2, 3, 4, 5, len(subject), 0, time.FixedZone("", 2*3600))
		f.messages = append(f.messages, oldMessage{uid: f.next, raw: composeMessage(subject), date: date})
		f.next += 2
	}
	return f
}

func (o *oldServer) findFolder(name string) *oldFolder {
	for _, f := range o.folders {
		if f.name == name {
			return f
		}
	}
	return nil
}

func (o *oldServer) setHook(h hook) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.hook = h
}

// replaceAnswer gives fixed responses to the commands that contain a text.
func (o *oldServer) replaceAnswer(text, untagged, tagged string) {
	o.setHook(func(conn net.Conn, command string) string {
		if !strings.Contains(command, text) {
			return ""
		}
		fmt.Fprint(conn, untagged)
		return tagged
	})
}

// holdCommand delays the answer to the nth command with a text, until release is called.
func (o *oldServer) holdCommand(text string, n int) (isHeld func() bool, release func()) {
	held, released := make(chan struct{}, 1), make(chan struct{})
	o.setHook(func(_ net.Conn, command string) string {
		if strings.Contains(command, text) && o.countCommands(text) == n {
			held <- struct{}{}
			<-released
		}
		return ""
	})
	release = sync.OnceFunc(func() { close(released) })
	o.t.Cleanup(release)
	return func() bool { return len(held) > 0 }, release
}

func (o *oldServer) countCommands(text string) int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return strings.Count(strings.Join(o.commands, "\n"), text)
}

// dial is Config.Dial.
func (o *oldServer) dial(_ context.Context, _, server string) (net.Conn, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		return nil, err
	}
	conn, err := l.Accept()
	if err != nil {
		return nil, err
	}
	go o.serveConn(conn, strings.HasSuffix(server, ":993"))
	return client, nil
}

func (o *oldServer) serveConn(conn net.Conn, hasTLS bool) {
	defer conn.Close()
	config := &tls.Config{Certificates: []tls.Certificate{oldCertificate}}
	if hasTLS {
		conn = tls.Server(conn, config)
	}
	fmt.Fprint(conn, "* OK ready\r\n")
	selected := ""
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		tag, command, _ := strings.Cut(lines.Text(), " ")
		if strings.HasPrefix(command, "EXAMINE") {
			selected = strings.Split(command, `"`)[1]
		}
		o.mu.Lock()
		o.commands = append(o.commands, command)
		hook := o.hook
		o.mu.Unlock()
		result := ""
		if hook != nil {
			result = hook(conn, command)
		}
		var untagged strings.Builder
		if result == "" {
			result = o.answerCommand(&untagged, command, selected)
		}
		fmt.Fprintf(conn, "%s%s %s\r\n", &untagged, tag, result)
		if command == "STARTTLS" && result == "OK done" {
			conn = tls.Server(conn, config)
			lines = bufio.NewScanner(conn)
		}
	}
}

func (o *oldServer) answerCommand(w io.Writer, command, selected string) string {
	o.mu.Lock()
	defer o.mu.Unlock()
	words := strings.Fields(command)
	f := o.findFolder(selected)
	switch words[0] {
	case "STARTTLS", "STATUS", "LOGOUT":
	case "LOGIN":
		if words[2] != `"`+oldPassword+`"` {
			return "NO wrong: " + words[2]
		}
	case "CAPABILITY":
		fmt.Fprintf(w, "* CAPABILITY IMAP4rev1 %s\r\n", o.capabilities)
	case "LIST":
		for _, f := range o.folders {
			fmt.Fprintf(w, "* LIST (%s) \"/\" %q\r\n", f.attribute, f.name)
		}
	case "EXAMINE":
		fmt.Fprintf(w, "* %d EXISTS\r\n* OK [UIDVALIDITY %d]\r\n* OK [UIDNEXT %d]\r\n", len(f.messages), f.validity, f.next)
	default:
		if words[1] != "FETCH" || strings.Contains(command, "BODY[") {
			o.t.Errorf("the old server got %q", command)
		}
		f.writeMessages(w, words[2])
	}
	return "OK done"
}

// writeMessages answers the FETCH of a listing, or of the bodies of some UIDs.
func (f *oldFolder) writeMessages(w io.Writer, set string) {
	uids := strings.Split(set, ",")
	for i, m := range f.messages {
		if set == "1:*" {
			fmt.Fprintf(w, "* %d FETCH (UID %d FLAGS (%s) RFC822.SIZE %d INTERNALDATE %q X-GM-MSGID %d)\r\n",
				i+1, m.uid, m.flags, len(m.raw)+m.missing, m.date.Format("02-Jan-2006 15:04:05 -0700"), m.id)
		} else if slices.Contains(uids, fmt.Sprint(m.uid)) {
			fmt.Fprintf(w, "* %d FETCH (UID %d BODY[] {%d}\r\n%s)\r\n", i+1, m.uid, len(m.raw), m.raw)
		}
	}
}
