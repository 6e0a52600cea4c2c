//go:build e2e

package clients

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/smtp"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-imap/v2"

	"altmail.se/altmail/bench/e2e/corpus"
	"altmail.se/altmail/bench/faults"
	"altmail.se/altmail/bench/perf/peers"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message"
)

// TestLibraries lets libetpan, JavaMail and go-imap list a bounce from Postfix and awkward messages.
func TestLibraries(t *testing.T) {
	var raws [][]byte
	for _, text := range []string{
		"Subject: Räkning \"1\" \\\nFrom: Åsa <åsa@example.org>\nTo: :;, friends: a@b, c;, <>\n\ntext\n",
		"Subject: bl\xe5b\xe4r\nDate: never\nContent-Type: text/plain; name=\"\xe5\"\nContent-Language: sv, en\n\ntext\n",
		"Content-Type: multipart/mixed; boundary=b\n\nno parts\n",
		"Content-Type: multipart/digest; boundary=b\n\n--b\n\n--b\n\nSubject: inner\n\n--b--\n",
		"Content-Type: message/global\nContent-Transfer-Encoding: base64\n\nU3ViamVjdDogeA0KDQo=\n",
		"Content-Type: Message/Global\n\nContent-Type: message/global\n\nSubject: å\n\ntext\n",
		"Content-Type: message/delivery-status; name=å\nContent-Description: Rapport d'état\n\nAction: failed\n",
		"Content-Type: message/global-headers\n\nSubject: å\n",
		"Content-Type: message/rfc822-headers\n\nSubject: x\n",
		"Content-Type: textile/plain\nContent-Transfer-Encoding: 8bits\nContent-Disposition: ;\n\ntext\n",
		strings.Repeat("Content-Type: message/rfc822\n\n", 2*message.MaxDepth),
	} {
		raws = append(raws, []byte(strings.ReplaceAll(text, "\n", "\r\n")))
	}
	checkLibraries(t, raws)
}

// TestCorpusInLibraries is TestLibraries with real mail.
func TestCorpusInLibraries(t *testing.T) {
	var raws [][]byte
	for _, m := range corpus.Load(t) {
		raws = append(raws, m.Raw)
	}
	checkLibraries(t, raws)
}

// checkLibraries stores a bounce and further messages. Each library must then find in them what our
// parser finds.
func checkLibraries(t *testing.T, raws [][]byte) {
	s := open(t, []string{"libraries"}).seat(t, client{name: "libraries", needs: []string{"cc", "java"}})
	ctx, cancel := context.WithTimeout(t.Context(), playTime+time.Duration(len(raws))*150*time.Millisecond)
	defer cancel()
	s.ctx = ctx
	s.receiveGlobalBounce()
	cl := s.dial(s.h.Nodes[0])
	defer cl.Close()
	for _, raw := range raws {
		s.available("APPEND", func() error {
			_, _, err := faults.Append(cl, "INBOX", raw)
			return err
		})
	}
	_, stored := s.look("INBOX")
	if len(stored) <= len(raws) {
		t.Fatalf("INBOX has only %d messages", len(stored))
	}
	for name, list := range map[string]func(*seat) []string{
		"libetpan": listByLibetpan,
		"JavaMail": listByJavaMail,
		"go-imap":  listByGoIMAP,
	} {
		t.Run(name, func(t *testing.T) {
			own := *s
			own.T = t
			got := list(&own)
			t.Logf("read %d of %d messages", len(got), len(stored))
			if len(got) != len(stored) {
				t.FailNow()
			}
			for i, m := range stored {
				if want := describeMessage(m.Raw); got[i] != want {
					t.Errorf("message %d: got %s, want %s", i+1, got[i], want)
				}
			}
		})
	}
}

// receiveGlobalBounce sends SMTPUTF8 mail to a Postfix that cannot deliver it, and waits until the
// bounce is in INBOX.
func (s *seat) receiveGlobalBounce() {
	// Postfix's own user must reach the directory.
	dir, err := os.MkdirTemp("", "postfix")
	testkit.NoError(s, err)
	defer os.RemoveAll(dir)
	testkit.NoError(s, os.Chmod(dir, 0o755))
	settings := "transport_maps = inline:{ {far.example = error:5.1.1 no such user} }\n" +
		"smtpd_reject_unlisted_recipient = no\n" +
		"default_transport = lmtp:inet:" + s.h.Nodes[0].LMTP + "\n" +
		"queue_run_delay = 1s\nminimal_backoff_time = 1s\nmaximal_backoff_time = 1s"
	postfix, err := peers.StartSatellite(s.ctx, dir, settings, "127.0.0.1 localhost\n")
	testkit.NoError(s, err)
	defer func() {
		if err := postfix.Stop(context.Background()); err != nil {
			s.Error(err)
		}
	}()
	// SendMail uses SMTPUTF8 if the server offers it.
	raw := "From: " + s.account.Address + "\r\nTo: åsa@far.example\r\nSubject: Räkning\r\n\r\nHej!\r\n"
	testkit.NoError(s, smtp.SendMail(postfix.Addr, nil, s.account.Address, []string{"åsa@far.example"}, []byte(raw)))
	hasArrived := s.soon(2*time.Minute, func() bool {
		_, inbox := s.look("INBOX")
		return len(inbox) > 0 && bytes.Contains(inbox[0].Raw, []byte("Content-Type: message/global\r\n"))
	})
	if !hasArrived {
		s.Fatalf("no bounce with message/global has arrived:\n%s", postfix.ReadLog())
	}
}

// describeMessage returns whether a message has a subject, and its tree of parts. In the tree, "(...)"
// is a multipart, "[...]" is a contained message, and any other part is its size and ";".
func describeMessage(raw []byte) string {
	x := message.Parse(raw)
	subject := message.Lookup(raw[:x.HeaderLen], "Subject")
	return fmt.Sprintf("%t %s", len(subject) > 0, formatParsedPart(x, 0))
}

func formatParsedPart(x *message.Index, i int) string {
	part := &x.Parts[i]
	switch part.Kind {
	case message.Leaf:
		return fmt.Sprintf("%d;", part.Body.Len)
	case message.Message:
		if part.Is("message", "global") && string(part.Encoding) == "base64" { // an attachment in IMAP4rev1
			return fmt.Sprintf("%d;", part.Body.Len)
		}
		return "[" + formatParsedPart(x, part.Child) + "]"
	}
	text := "("
	for child := part.Child; child >= 0; child = x.Parts[child].Next {
		text += formatParsedPart(x, child)
	}
	return text + ")"
}

func listByLibetpan(s *seat) []string {
	program := filepath.Join(s.dir, "structures")
	s.run("cc", "-o", program, script(s, "structures.c"), "-letpan")
	return s.runLister(program)
}

func listByJavaMail(s *seat) []string {
	const jars = "/usr/share/java/javax.mail.jar:/usr/share/java/javax.activation.jar"
	return s.runLister("java", "-XX:TieredStopAtLevel=1", "-cp", jars, script(s, "Structures.java"))
}

// runLister returns the lines of a program that lists INBOX. It repeats the program while that fails
// before its FETCH, as it does during an election.
func (s *seat) runLister(name string, args ...string) []string {
	_, port, err := net.SplitHostPort(s.h.Nodes[0].IMAPS)
	testkit.NoError(s, err)
	var out []byte
	s.until(3*time.Minute, name+" does not open INBOX", func() bool {
		cmd := s.command(name, append(args, port, s.account.Address)...)
		cmd.Stdin = strings.NewReader(s.account.Password)
		var diagnosis strings.Builder
		cmd.Stderr = &diagnosis
		out, err = cmd.Output()
		if err != nil {
			s.Logf("%v: %s", err, &diagnosis)
		}
		return err == nil || strings.HasPrefix(diagnosis.String(), "FETCH")
	})
	return strings.FieldsFunc(string(out), func(r rune) bool { return r == '\n' })
}

func listByGoIMAP(s *seat) []string {
	cl := s.dial(s.h.Nodes[0])
	defer cl.Close()
	s.available("INBOX", func() error {
		_, err := cl.Select("INBOX", nil).Wait()
		return err
	})
	items := imap.FetchOptions{Envelope: true, BodyStructure: &imap.FetchItemBodyStructure{Extended: true}}
	fetched, err := cl.Fetch(imap.SeqSet{{Start: 1}}, &items).Collect()
	testkit.NoError(s, err)
	var lines []string
	for _, m := range fetched {
		lines = append(lines, fmt.Sprintf("%t %s", m.Envelope.Subject != "", formatFetchedPart(m.BodyStructure)))
	}
	return lines
}

func formatFetchedPart(part imap.BodyStructure) string {
	if single, ok := part.(*imap.BodyStructureSinglePart); ok {
		if single.MessageRFC822 != nil {
			return "[" + formatFetchedPart(single.MessageRFC822.BodyStructure) + "]"
		}
		return fmt.Sprintf("%d;", single.Size)
	}
	text := "("
	for _, child := range part.(*imap.BodyStructureMultiPart).Children {
		text += formatFetchedPart(child)
	}
	return text + ")"
}
