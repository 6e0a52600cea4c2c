package imap

import (
	"errors"
	"io"
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/offload/offloadtest"
	"altmail.se/altmail/mailstore/storetest"
)

const oldMessage = "Subject: old\r\n\r\nold text\r\n"

// readFailure returns the first BYE or tagged NO.
func (c *client) readFailure() string {
	c.t.Helper()
	for {
		tag, rest, _ := strings.Cut(c.line(), " ")
		if strings.HasPrefix(rest, "BYE ") || tag != "*" && strings.HasPrefix(rest, "NO ") {
			return rest
		}
	}
}

// TestOnlyMbsyncIsDisconnected sends the commands of real clients while the store is down.
// mbsync never asks again for a message that got a NO. The others do, and must keep their session.
func TestOnlyMbsyncIsDisconnected(t *testing.T) {
	const bye, refusal = "BYE [UNAVAILABLE]", "NO [UNAVAILABLE]"
	for name, x := range map[string]struct{ commands, want string }{
		"mbsync":        {"14 UID FETCH 1 (BODY.PEEK[])\r\n", bye},
		"mbsync, first": {"9 UID FETCH 1 (BODY.PEEK[])\r\n10 UID FETCH 2 (BODY.PEEK[])\r\n", bye},
		"mbsync, last":  {"9 UID FETCH 2 (BODY.PEEK[])\r\n10 UID FETCH 1 (BODY.PEEK[])\r\n", bye},
		"mutt":          {"a0007 UID FETCH 1 BODY.PEEK[]\r\n", refusal},
		"getmail":       {"KMLB5 UID FETCH 1 (BODY.PEEK[])\r\n", refusal},
		"alpine":        {"00000007 UID FETCH 1 BODY.PEEK[]\r\n", refusal},
		"Thunderbird":   {"8 ID (\"name\" \"Thunderbird\")\r\n9 UID fetch 1 (UID RFC822.SIZE BODY[])\r\n", refusal},
	} {
		t.Run(name, func(t *testing.T) {
			_, c, store := newOffloadedKit(t, storetest.Options{}, oldMessage)
			store.SetFault(offloadtest.Refuse)
			c.send(x.commands)
			got := c.readFailure()
			if !strings.HasPrefix(got, x.want) {
				t.Errorf("got %q, want %s", got, x.want)
			}
		})
	}
}

// TestMbsyncRepeatsItsUpload covers APPEND, which mbsync does not repeat after a NO either.
func TestMbsyncRepeatsItsUpload(t *testing.T) {
	k := newKitWith(t, storetest.Options{GiveUp: 1}, nil)
	c := k.login("alice")
	c.send("8 APPEND \"nowhere\" {14+}\r\nSubject: x\r\n\r\n\r\n")
	got := c.readFailure()
	if !strings.HasPrefix(got, "NO [TRYCREATE]") {
		t.Errorf("a lasting failure gets %q", got)
	}

	k.stack.Unavailable(true)
	defer k.stack.Unavailable(false)
	c.send("9 APPEND \"INBOX\" {14+}\r\nSubject: x\r\n\r\n\r\n")
	got = c.readFailure()
	if !strings.HasPrefix(got, "BYE [UNAVAILABLE]") {
		t.Errorf("without a majority, APPEND gets %q", got)
	}
}

func TestWhichFailuresDisconnectMbsync(t *testing.T) {
	k := newKit(t, nil)
	for err, want := range map[error]bool{
		errUploadsBusy:             true,
		cluster.ErrNoSpace:         true,
		cluster.ErrNotHere:         true,
		mailstore.ErrConflict:      true,
		mailstore.ErrLocked:        true,
		errors.New("out of files"): true,
		// These last until somebody acts. A BYE would keep mbsync from all later mail.
		mailstore.ErrLost:      false,
		mailstore.ErrOverQuota: false,
		mailstore.ErrReadOnly:  false,
		mailstore.ErrTooBig:    false,
	} {
		s := &clientSession{srv: k.srv, w: imapwire.NewWriter(io.Discard)}
		got := isFatal(s.replyError("7", "APPEND", err))
		if got != want {
			t.Errorf("%v: the session ends: %t, want %t", err, got, want)
		}
	}
}

// TestFetchmailSkipsUnreadableMessage checks that an untagged NO is the first response.
func TestFetchmailSkipsUnreadableMessage(t *testing.T) {
	for name, fail := range map[string]func(*kit, *storetest.Away, cluster.BodyID){
		"missing": func(_ *kit, store *storetest.Away, id cluster.BodyID) {
			store.Lose(id)
		},
		"lost": func(k *kit, store *storetest.Away, id cluster.BodyID) {
			store.Lose(id)
			k.stack.RecordLost(k.stack.Open(k.alice).Group(), id)
		},
	} {
		t.Run(name, func(t *testing.T) {
			var store storetest.Away
			k := newKitWith(t, storetest.Options{Bodies: store.Wrap}, nil)
			k.deliver("INBOX", oldMessage)
			mail, _ := k.stack.MailState(k.stack.Open(k.alice).Group())
			err := mail.LiveBodies(func(r cluster.BodyRef) error {
				fail(k, &store, r.ID)
				return nil
			})
			testkit.NoError(t, err)
			c := k.login("alice")
			c.ok("SELECT INBOX")
			got := c.gets("FETCH 1 RFC822.HEADER", "NO ")
			if !slices.Equal(got, []string{"* NO A message cannot be read"}) {
				t.Errorf("got %q", got)
			}
		})
	}
}
