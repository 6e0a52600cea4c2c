package imap

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/mailstore/offload/offloadtest"
	"altmail.se/altmail/mailstore/storetest"
)

// k9Fields are the fields of the message list of K-9 (Thunderbird for Android).
const k9Fields = "date subject from content-type to cc bcc reply-to message-id references in-reply-to " +
	"list-post list-unsubscribe sender X-K9mail-Identity Chat-Version"

// listCommands need no more of a message than its header, structure and preview.
var listCommands = []string{
	"UID FETCH 1:* (UID INTERNALDATE RFC822.SIZE BODY.PEEK[HEADER.FIELDS (" + k9Fields + ")])",
	"FETCH 1:* (BODY.PEEK[HEADER] BODYSTRUCTURE PREVIEW)",
	"FETCH 1:* (RFC822.HEADER BODY ENVELOPE)",
	"FETCH 1:* (PREVIEW (LAZY))",
	"FETCH 1:* (BODY.PEEK[HEADER.FIELDS.NOT (Received)]<10.500> BODY.PEEK[HEADER]<20.100000>)",
	"FETCH 1:* (BODY.PEEK[HEADER.FIELDS (X-Rare ARC-Seal To)])",
	// With the largest header, this response is streamed.
	"FETCH 1:* (BODY.PEEK[HEADER] RFC822.HEADER BODY.PEEK[HEADER.FIELDS.NOT (A)] BODY.PEEK[HEADER]<1.999999>)",
	"SEARCH HEADER X-Rare yes",
	"SEARCH OR OR SUBJECT file FROM bo TO reader999",
	"SEARCH SENTSINCE 1-Jan-2020",
	"SORT (TO SUBJECT DATE) UTF-8 ALL",
	"THREAD REFERENCES UTF-8 ALL",
	"THREAD ORDEREDSUBJECT UTF-8 ALL",
}

// buildListedMail returns messages whose summaries lack something that a list may ask for.
func buildListedMail() []string {
	const (
		mixed = "From: bo@example.org\r\nSubject: a file\r\nContent-Type: multipart/mixed; boundary=b\r\n\r\n"
		text  = "--b\r\n\r\nSee the file.\r\n"
	)
	file := "--b\r\nContent-Type: application/pdf\r\n\r\n" + randomLines(90_000)
	foldField := func(name string, size int) string {
		return name + ":" + strings.ReplaceAll("\n"+randomLines(size), "\n", "\n ") + "end\r\n"
	}
	var readers strings.Builder
	for i := range 1000 {
		fmt.Fprintf(&readers, " reader%d@example.org,\r\n", i)
	}
	longTo := "To:" + readers.String() + " last@example.org\r\n"
	namedPart := "--b\r\nContent-Type: image/png; name=" + strings.Repeat("n", 100) + "\r\n\r\nimage\r\n"
	return []string{
		mixed + text + file + "--b--\r\n",
		"X-Rare: yes\r\n" + mixed + file + text + "--b--\r\n", // the text follows the file
		foldField("ARC-Seal", 60_000) + mixed + text + file + "--b--\r\n",
		foldField("ARC-Seal", 480_000) + mixed + text + "--b--\r\n",
		longTo + foldField("References", 9000) + mixed + text + "--b--\r\n",
		mixed + text + strings.Repeat(namedPart, 500) + "--b--\r\n",
		mixed + text + "--b\r\nContent-Type: message/rfc822\r\n\r\n" + longTo + "\r\ninner\r\n--b--\r\n",
		mixed + strings.Repeat("--b\n\n", 3000) + "--b--\r\n", // small, but with a large tree
		"Subject: small\r\n\r\nShort text.\r\n",
		foldField("X-Without-Body", 20_000),
	}
}

// runListCommands returns the responses to each of listCommands.
func (c *client) runListCommands(box string) (responses [][]string) {
	c.t.Helper()
	c.ok("EXAMINE " + box)
	for _, cmd := range listCommands {
		responses = append(responses, c.ok(cmd))
	}
	return responses
}

// wantLists checks that the lists of a mailbox are as before, and that they cost no request.
func (c *client) wantLists(store *offloadtest.Store, box string, want [][]string) {
	c.t.Helper()
	reads := store.CountReads()
	for i, got := range c.runListCommands(box) {
		if !slices.Equal(got, want[i]) {
			c.t.Errorf("%s: got %.200q, want %.200q", listCommands[i], got, want[i])
		}
	}
	if n := store.CountReads() - reads; n != 0 {
		c.t.Errorf("the lists of %s cost %d requests", box, n)
	}
}

func (c *client) appendListedMail() {
	c.t.Helper()
	for _, raw := range buildListedMail() {
		c.ok(fmt.Sprintf("APPEND INBOX \"01-Jan-2026 12:00:00 +0000\" {%d+}\r\n%s", len(raw), raw))
	}
}

// offloadEverything moves all bodies to a new bucket.
func (k *kit) offloadEverything() *offloadtest.Store {
	k.t.Helper()
	store := k.stack.AttachBucket()
	k.stack.OffloadAll()
	if n := k.stack.Bodies.Stats().Bodies; n != 0 {
		k.t.Fatalf("%d bodies are still on the node", n)
	}
	return store
}

func TestListsNeedNoBucket(t *testing.T) {
	t.Parallel()
	k := newKit(t, nil)
	alice, bob := k.shareTeam("lr")
	alice.appendListedMail()
	want := alice.runListCommands("INBOX")
	if n := strings.Count(strings.Join(want[1], ""), `PREVIEW "See the file."`); n != 7 {
		t.Fatalf("%d messages have the preview", n)
	}
	alice.ok("COPY 1:* Team")
	bob.ok(`EXAMINE "` + teamOfAlice + `"`)
	bob.ok("COPY 1:* INBOX")

	store := k.offloadEverything()
	store.SetFault(offloadtest.Refuse)
	alice.ok("COPY 1:* Trash")
	alice.wantLists(store, "INBOX", want)
	alice.wantLists(store, "Trash", want)
	bob.wantLists(store, "INBOX", want)
	bob.wantLists(store, `"`+teamOfAlice+`"`, want)
	alice.gets("FETCH 1 (BODY.PEEK[HEADER] BODY.PEEK[TEXT])", "NO [UNAVAILABLE]")
}

// TestListsOfLockedMailNeedNoBucket offloads mail that no node can open. The lock has also
// replaced the keys of the account.
func TestListsOfLockedMailNeedNoBucket(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	k := newKit(t, func(c *Config) {
		a, err := auth.New(c.Lookup, 2, nil, slog.New(slog.DiscardHandler))
		testkit.NoError(t, err)
		c.Logins.Auth = a
	})
	keyless := k.login("alice")
	keyless.appendListedMail()
	want := keyless.runListCommands("INBOX")
	if _, _, err := k.stack.Commit.LockAccount(t.Context(), k.alice, []byte("secret")); err != nil {
		t.Fatal(err)
	}
	store := k.offloadEverything()
	store.SetFault(offloadtest.Refuse)
	keyless.gets("FETCH 1 BODY.PEEK[HEADER]", "NO [NOPERM]")
	keyless.gets("FETCH 1 PREVIEW", "NO [NOPERM]")
	k.login("alice").wantLists(store, "INBOX", want)

	if _, err := k.stack.Commit.UnlockAccount(t.Context(), k.alice, []byte("secret")); err != nil {
		t.Fatal(err)
	}
	k.login("alice").wantLists(store, "INBOX", want)
}

// TestHugeTreeComesFromBucket has a part tree that is too large even for the notes.
func TestHugeTreeComesFromBucket(t *testing.T) {
	part := "--b\r\nContent-Type: text/plain; name=" + strings.Repeat("n", 200) + "\r\n\r\nneedle\r\n"
	raw := "Content-Type: multipart/mixed; boundary=b\r\n\r\n" + strings.Repeat(part, 2000) + "--b--\r\n"
	k, c, store := newOffloadedKit(t, storetest.Options{}, raw)
	if got := c.ok("FETCH 1 BODY"); len(got) != 1 || strings.Count(got[0], "nnn\"") != 2000 {
		t.Errorf("got %.200q", got)
	}
	k.stack.PassHours(1) // empties the cache
	store.SetFault(offloadtest.Refuse)
	c.gets("FETCH 1 BODY", "NO [UNAVAILABLE]")
	c.gets("SEARCH BODY needle", "NO [UNAVAILABLE]")
	c.ok("FETCH 1 (BODY.PEEK[HEADER] PREVIEW)")
}
