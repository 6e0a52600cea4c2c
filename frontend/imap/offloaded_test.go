package imap

import (
	"crypto/rand"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message/fulltext"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/mailstore/offload/offloadtest"
	"altmail.se/altmail/mailstore/storetest"
)

// randomLines returns about size bytes of text that hardly compresses.
func randomLines(size int) string {
	var b strings.Builder
	for b.Len() < size {
		b.WriteString(rand.Text() + rand.Text() + "\r\n")
	}
	return b.String()
}

// newOffloadedKit returns a session on an INBOX whose messages are offloaded, and one more
// that is not.
func newOffloadedKit(t *testing.T, o storetest.Options, messages ...string) (*kit, *client, *offloadtest.Store) {
	t.Parallel()
	k := newKitWith(t, o, nil)
	store := k.stack.AttachBucket()
	c := k.login("alice")
	for _, raw := range messages {
		c.ok(fmt.Sprintf("APPEND INBOX {%d+}\r\n%s", len(raw), raw))
	}
	k.stack.OffloadAll()
	if n := k.stack.Bodies.Stats().Bodies; n != 0 {
		t.Fatalf("%d bodies are still on the node", n)
	}
	k.deliver("INBOX", "Subject: recent\r\n\r\nneedle\r\n")
	c.ok("SELECT INBOX")
	return k, c, store
}

func TestOffloadedMailIsRead(t *testing.T) {
	large := "Subject: large\r\n\r\n" + randomLines(3<<20) + "needle\r\n"
	_, c, _ := newOffloadedKit(t, storetest.Options{}, "Subject: old\r\nX-Rare: yes\r\n\r\nold text\r\n", large)
	for cmd, want := range map[string]string{
		"FETCH 2 BODY.PEEK[]":           fmt.Sprintf("* 2 FETCH (BODY[] {%d}\r\n%s)", len(large), large),
		"FETCH 2 BODY.PEEK[]<900000.9>": "* 2 FETCH (BODY[]<900000> {9}\r\n" + large[900000:900009] + ")",
		"FETCH 1 PREVIEW":               `* 1 FETCH (PREVIEW "old text")`,
		"FETCH 1 (PREVIEW (LAZY))":      `* 1 FETCH (PREVIEW "old text")`,
		"SEARCH BODY needle":            "* SEARCH 2 3",
		"SEARCH HEADER X-Rare yes":      "* SEARCH 1",
	} {
		if got, tagged := c.do(cmd); !slices.Equal(got, []string{want}) || !strings.HasPrefix(tagged, "OK") {
			t.Errorf("%s: %.100q, %q", cmd, got, tagged)
		}
	}
}

// TestBucketFails checks that no failure passes for the end of a message or for its absence.
func TestBucketFails(t *testing.T) {
	isLater := func(r *http.Request) bool {
		return offloadtest.IsRead(r) && r.Header.Get("Range") != "bytes=0-65535"
	}
	for name, fault := range map[string]offloadtest.Fault{
		"refuses": offloadtest.Refuse,
		"hangs":   offloadtest.Hang,
		"closes": func(_ http.ResponseWriter, r *http.Request) bool {
			if isLater(r) {
				panic(http.ErrAbortHandler)
			}
			return false
		},
		"has lost the end": func(w http.ResponseWriter, r *http.Request) bool {
			if isLater(r) {
				w.WriteHeader(http.StatusRequestedRangeNotSatisfiable)
			}
			return isLater(r)
		},
	} {
		t.Run(name, func(t *testing.T) {
			text := func(kind string, size int) string {
				return "Subject: old\r\nContent-Type: text/" + kind + "\r\n\r\n" + randomLines(size) + "needle\r\n"
			}
			k, c, store := newOffloadedKit(t, storetest.Options{Extract: fulltext.Extract},
				text("plain", 3<<20), text("plain; charset=iso-8859-1", 1<<20), text("html", 1<<20))
			c.ok("FETCH 1 BODY.PEEK[]<0.9>") // caches the beginning of the one that is streamed
			store.SetFault(fault)
			for _, x := range []struct {
				cmd  string
				sent int
			}{
				{"FETCH 1 BODY[]", 0}, {"FETCH 1:4 BODY.PEEK[]", 1}, {"FETCH 3 BINARY[1]", 0},
				{"SEARCH 1 BODY needle", 0}, {"SEARCH 2 BODY needle", 0}, {"SEARCH 3 NOT TEXT needle", 0}, {"SORT (DATE) UTF-8 BODY needle", 0},
			} {
				if got, tagged := c.do(x.cmd); len(got) != x.sent || !strings.HasPrefix(tagged, "NO [UNAVAILABLE]") {
					t.Errorf("%s: %.100q, %q", x.cmd, got, tagged)
				}
			}
			for _, cmd := range []string{"FETCH 1:4 (FLAGS ENVELOPE BODYSTRUCTURE BODY.PEEK[HEADER.FIELDS (SUBJECT)])", `STORE 1 +FLAGS (\Flagged)`, "COPY 1 Trash"} {
				c.ok(cmd)
			}
			store.SetFault(nil)
			k.stack.PassHours(1)
			c.extraWait = time.Minute // the search first indexes 5 MB, which is slow under the race detector
			if got, _ := c.do("SEARCH UNSEEN BODY needle"); !slices.Equal(got, []string{"* SEARCH 1 2 3 4"}) {
				t.Errorf("afterwards: %q", got)
			}
		})
	}
}

func TestOffloadedMailIsIndexed(t *testing.T) {
	k, c, store := newOffloadedKit(t, storetest.Options{Extract: fulltext.Extract}, slices.Repeat([]string{"Subject: old\r\n\r\nneedle\r\n"}, 20)...)
	c.ok("SEARCH BODY other")
	if n := store.CountReads(); n != 1+2*20 {
		t.Errorf("%d requests, want one to attach, and one to offload and one to index each message", n)
	}
	k.stack.PassHours(1) // empties the cache
	store.SetFault(offloadtest.Refuse)
	if got, tagged := c.do("SEARCH RETURN (COUNT) BODY needle"); len(got) != 1 || !strings.HasSuffix(got[0], "COUNT 21") {
		t.Errorf("%q, %q", got, tagged)
	}
}

// holdLaterReads lets the store answer the next read, and the later ones only when count have arrived.
func holdLaterReads(store *offloadtest.Store, count int) {
	first, all := store.CountReads()+1, make(chan struct{})
	release := sync.OnceFunc(func() { close(all) })
	store.SetFault(func(_ http.ResponseWriter, r *http.Request) bool {
		if n := store.CountReads(); n >= first+count {
			release()
		} else if offloadtest.IsRead(r) && n > first {
			select {
			case <-all:
			case <-r.Context().Done():
			}
		}
		return false
	})
}

// TestOffloadedMailIsReadAhead lets the store answer only when eight requests wait.
func TestOffloadedMailIsReadAhead(t *testing.T) {
	for _, cmd := range []string{"FETCH 1:* BODY.PEEK[]", "FETCH 1:* BODY.PEEK[TEXT]<0.2>", "SEARCH BODY needle"} {
		t.Run(cmd, func(t *testing.T) {
			_, c, store := newOffloadedKit(t, storetest.Options{}, slices.Repeat([]string{"Subject: old\r\n\r\ntext\r\n"}, 9)...)
			holdLaterReads(store, 8)
			c.ok(cmd)
		})
	}
}

// TestReadAheadAcrossCommands checks that the node asks the store for messages before the client
// names them. One that is expunged after that is not served.
func TestReadAheadAcrossCommands(t *testing.T) {
	for name, uids := range map[string][]int{"upwards": {1, 2, 3, 4, 5, 6, 7}, "downwards": {12, 11, 10, 9, 8, 7, 6}} {
		t.Run(name, func(t *testing.T) {
			raw := "Subject: old\r\n\r\n" + randomLines(200<<10)
			k, c, store := newOffloadedKit(t, storetest.Options{}, slices.Repeat([]string{raw}, 12)...)
			before := store.CountReads()
			for _, uid := range uids[:3] {
				c.ok(fmt.Sprintf("UID FETCH %d BODY.PEEK[]", uid))
			}
			store.AwaitReads(before + len(uids))

			expunged := uids[4]
			other := k.login("alice")
			other.ok("SELECT INBOX")
			other.ok(fmt.Sprintf(`UID STORE %d +FLAGS (\Deleted)`, expunged))
			other.ok("EXPUNGE")
			for _, uid := range uids[3:] {
				got, tagged := c.do(fmt.Sprintf("UID FETCH %d BODY.PEEK[]", uid))
				if isSent := strings.Contains(strings.Join(got, ""), raw); isSent == (uid == expunged) {
					t.Errorf("UID %d: %.50q, %s", uid, got, tagged)
				}
			}
		})
	}
}

// TestScatteredReadsTakeOneRequestEach checks that a whole message needs no series of growing
// requests, and that nothing is read ahead for a client that picks its messages.
func TestScatteredReadsTakeOneRequestEach(t *testing.T) {
	raw := "Subject: old\r\n\r\n" + randomLines(200<<10)
	_, c, store := newOffloadedKit(t, storetest.Options{}, slices.Repeat([]string{raw}, 9)...)
	before := store.CountReads()
	for _, uid := range []int{1, 8, 3, 5} {
		c.ok(fmt.Sprintf("UID FETCH %d BODY.PEEK[]", uid))
	}
	if n := store.CountReads() - before; n != 4 {
		t.Errorf("%d requests for 4 messages", n)
	}
}

// TestReadAheadOfLockedMail checks that the bodies which the owner's session has read ahead are of
// no use to a session without the key.
func TestReadAheadOfLockedMail(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	k := newKit(t, func(c *Config) {
		a, err := auth.New(c.Lookup, 2, nil, slog.New(slog.DiscardHandler))
		testkit.NoError(t, err)
		c.Logins.Auth = a
	})
	for uid := 1; uid <= 4; uid++ {
		k.deliver("INBOX", fmt.Sprintf("Subject: old\r\n\r\ntext %d\r\n", uid))
	}
	keyless := k.login("alice")
	keyless.ok("SELECT INBOX")
	if _, _, err := k.stack.Commit.LockAccount(t.Context(), k.alice, []byte("secret")); err != nil {
		t.Fatal(err)
	}
	store := k.offloadEverything()
	owner := k.dial()
	owner.extraWait = 3 * time.Minute // the login derives the key, which is slow on a loaded machine
	owner.line()
	owner.ok("LOGIN alice@example.org secret")
	owner.ok("SELECT INBOX")
	before := store.CountReads()
	owner.ok("FETCH 1 BODY.PEEK[]")
	owner.ok("FETCH 2 BODY.PEEK[]")
	store.AwaitReads(before + 4)

	keyless.gets("FETCH 3 BODY.PEEK[]", "NO [NOPERM]")
	if got := owner.ok("FETCH 3 BODY.PEEK[]"); !strings.Contains(strings.Join(got, ""), "text 3") {
		t.Errorf("got %q", got)
	}
}

// TestCopyToOtherAccountReadsAhead lets the store send the later messages only when it has the
// requests for all.
func TestCopyToOtherAccountReadsAhead(t *testing.T) {
	var messages []string
	for i := range 5 {
		messages = append(messages, fmt.Sprintf("Subject: old\r\n\r\ntext %d\r\n", i))
	}
	k, alice, store := newOffloadedKit(t, storetest.Options{}, messages...)
	alice.ok("SETACL INBOX bob@example.org lr")
	bob := k.login("bob")
	bob.ok(`SELECT "Other Users/alice@example.org/INBOX"`)
	holdLaterReads(store, len(messages)-1)
	bob.ok("COPY 1:5 INBOX")
	bob.ok("SELECT INBOX")
	for i, raw := range messages {
		if got := bob.ok(fmt.Sprintf("FETCH %d BODY.PEEK[]", i+1)); !strings.Contains(strings.Join(got, ""), raw) {
			t.Errorf("message %d: %q", i+1, got)
		}
	}
}
