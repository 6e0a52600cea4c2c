package imap

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// Shared mailboxes are read for the patterns that may match them.
func TestMayBeOther(t *testing.T) {
	for pat, want := range map[string]bool{
		"*": true, "%": true, "O*": true, "Other Users": true, "Other Users/%": true, "Other Users/a@b/*": true, "Other%": true, "Other Users*": true,
		"": false, "INBOX": false, "INBOX*": false, "Other": false, "Others*": false, "other*": false, "Other Users2": false, "Sent/%": false,
	} {
		if got := mayBeOther(pat); got != want {
			t.Errorf("%q: %v", pat, got)
		}
		if !want && (matchPattern(pat, "Other Users") || matchPattern(pat, "Other Users/a@b/INBOX")) {
			t.Errorf("%q matches", pat)
		}
	}
}

// An address may look like levels of a name.
func TestSharedNames(t *testing.T) {
	k := newKit(t, nil)
	for _, u := range []string{"a/b@example.org", "c.d@sub.example.org"} {
		k.auth.ids[u] = k.stack.AddAccount(u, "secret")
	}
	bob := k.login("bob")
	for _, u := range []string{"a/b@example.org", "c.d@sub.example.org"} {
		c := k.dial()
		c.line()
		c.ok("LOGIN " + u + " secret")
		c.ok("CREATE x/y")
		c.ok("SETACL x/y bob@example.org lr")
		bob.ok(`SUBSCRIBE "Other Users/` + u + `"`)
		bob.ok(`SELECT "Other Users/` + u + `/x/y"`)
		if lines := bob.ok(`LIST "" "Other Users/` + u + `/*"`); len(lines) != 2 || !strings.HasSuffix(lines[1], `"Other Users/`+u+`/x/y"`) {
			t.Errorf("%q", lines)
		}
	}
	for _, name := range []string{"", "@", "a@", "@example.org", "a/b@example.org", "a/b@example.org/", "a/b@example.org//y", "x/y", "a b@c d/e"} {
		bob.gets(`SELECT "Other Users/`+name+`"`, "NO [NONEXISTENT]")
	}
}

// subjects returns what a mailbox has.
func (c *client) subjects(box string) []string {
	c.t.Helper()
	c.ok(`EXAMINE "` + box + `"`)
	var out []string
	for _, l := range c.ok("UID FETCH 1:* (FLAGS BODY.PEEK[])") {
		if _, text, ok := strings.Cut(l, "Subject: "); ok {
			out = append(out, strings.TrimSuffix(strings.ReplaceAll(text, "\r\n", " "), " )"))
		}
	}
	slices.Sort(out)
	c.ok("UNSELECT")
	return out
}

const teamOfAlice = "Other Users/alice@example.org/Team"

// shareTeam gives bob rights on a mailbox of alice.
func (k *kit) shareTeam(rights string) (alice, bob *client) {
	k.t.Helper()
	alice, bob = k.login("alice"), k.login("bob")
	alice.ok("CREATE Team")
	alice.ok("SETACL Team bob@example.org " + rights)
	return alice, bob
}

func (c *client) fill(box string, n int) {
	c.t.Helper()
	var cmd strings.Builder
	fmt.Fprintf(&cmd, `APPEND "%s"`, box)
	for i := range n {
		msg := fmt.Sprintf("Subject: number %03d\r\n\r\nText of %d\r\n", i, i)
		fmt.Fprintf(&cmd, " {%d+}\r\n%s", len(msg), msg)
	}
	c.ok(cmd.String())
}

// Copies to another account are whole, in as many steps as it takes; a COPY that
// does not end is undone, a MOVE that does not end has every message in one
// place.
func TestAcross(t *testing.T) {
	k := newKit(t, nil)
	alice, bob := k.shareTeam("lrswite")
	const n = 2*acrossMessages + 50
	bob.fill("INBOX", n)
	all := bob.subjects("INBOX")
	if len(all) != n {
		t.Fatal(len(all))
	}
	bob.ok("SELECT INBOX")
	bob.ok(`COPY 1:* "` + teamOfAlice + `"`)
	if got := alice.subjects("Team"); !slices.Equal(got, all) {
		t.Errorf("copied %d of %d", len(got), n)
	}
	// Room for one step and a half.
	k.option(fmt.Sprintf("quota 0 %d", n+acrossMessages*3/2))
	bob.gets(`COPY 1:* "`+teamOfAlice+`"`, "NO [OVERQUOTA]")
	if got := alice.subjects("Team"); !slices.Equal(got, all) {
		t.Errorf("after a COPY that failed there are %d of %d", len(got), n)
	}
	lines, tagged := bob.do(`MOVE 1:* "` + teamOfAlice + `"`)
	if !strings.HasPrefix(tagged, "NO [OVERQUOTA]") || !strings.Contains(lines[0], "COPYUID") {
		t.Errorf("%s; %q", tagged, lines[:1])
	}
	if gone := len(slices.DeleteFunc(lines, func(l string) bool { return !strings.HasSuffix(l, " EXPUNGE") })); gone != acrossMessages {
		t.Errorf("%d were moved", gone)
	}
	rest := bob.subjects("INBOX")
	if got := append(alice.subjects("Team"), rest...); len(rest) != n-acrossMessages || len(got) != 2*n {
		t.Errorf("%d are left, %d there are in both", len(rest), len(got))
	}
	k.option("quota 0 0")

	// Out of it, with all that it has.
	alice.ok("SELECT Team")
	alice.ok("STORE 1 FLAGS (\\Flagged \\Seen word)")
	bob.ok(`SELECT "` + teamOfAlice + `"`)
	bob.ok("CREATE Kept")
	bob.ok("UID MOVE 1 Kept")
	bob.ok("SELECT Kept")
	if l := bob.ok("FETCH 1 (FLAGS BODY.PEEK[] RFC822.SIZE)"); len(l) != 1 || !strings.Contains(l[0], `FLAGS (\Flagged \Seen word`) || !strings.Contains(l[0], "number 000\r\n\r\nText of 0\r\n") {
		t.Errorf("%q", l)
	}
	// Rights that are gone by the time: nothing is moved, nothing doubled.
	bob.ok(`SELECT "` + teamOfAlice + `"`)
	alice.ok("SETACL Team bob@example.org -e")
	bob.gets("MOVE 1:5 Kept", "NO [NOPERM]")
	bob.gets(`REPLACE 1 Kept {7+}`+"\r\nA: b\r\n\r", "NO [CANNOT]")
	if got := bob.subjects("Kept"); len(got) != 1 {
		t.Errorf("%q", got)
	}
}

// TestAcrossStops: a node may end between the commit of a MOVE's last step and what it
// hears of it. The message is not taken back where it went.
func TestAcrossStops(t *testing.T) {
	k := newKit(t, nil)
	alice, bob := k.shareTeam("lrswite")
	source := k.stack.Open(k.auth.ids["bob@example.org"]).Group()
	if source == k.stack.Open(k.alice).Group() {
		t.Fatal("both are in one group")
	}
	bob.fill("INBOX", 1)
	bob.ok("SELECT INBOX")
	k.stack.Solo(source).After(func(cluster.Proposal) error { return cluster.ErrStopped })
	bob.gets(`MOVE 1 "`+teamOfAlice+`"`, "NO [UNAVAILABLE]")
	k.stack.Solo(source).After(nil)
	if got := append(alice.subjects("Team"), bob.subjects("INBOX")...); len(got) == 0 {
		t.Error("the message is nowhere")
	}
}

// TestAcrossDigests checks that messages with many parts, and so large summaries, are
// copied in smaller steps.
func TestAcrossDigests(t *testing.T) {
	k := newKit(t, nil)
	alice, bob := k.shareTeam("lrswite")
	var digest strings.Builder
	digest.WriteString("Subject: digest\r\nContent-Type: multipart/digest; boundary=x\r\n")
	for i := range 30 {
		fmt.Fprintf(&digest, "\r\n--x\r\n\r\nFrom: %[1]d <%[1]d@example.org>\r\nSubject: %[2]s\r\n\r\ntext", i, strings.Repeat("long ", 60))
	}
	digest.WriteString("\r\n--x--\r\n")
	const n = acrossMessages
	cmd := "APPEND INBOX"
	for range n / 4 {
		cmd += fmt.Sprintf(" {%d+}\r\n%s", digest.Len(), digest.String())
	}
	for range 4 {
		bob.ok(cmd)
	}
	bob.ok("SELECT INBOX")
	bob.ok(`COPY 1:* "` + teamOfAlice + `"`)
	if lines := alice.ok("STATUS Team (MESSAGES)"); !strings.Contains(lines[0], fmt.Sprintf("MESSAGES %d)", n)) {
		t.Errorf("%q", lines)
	}
}

// TestUIDsOfADropBox checks that a user who may only insert messages receives no UIDs
// (RFC 4315 section 3).
func TestUIDsOfADropBox(t *testing.T) {
	k := newKit(t, nil)
	_, bob := k.shareTeam("i")
	bob.fill("INBOX", 3)
	bob.ok("SELECT INBOX")
	for _, cmd := range []string{`COPY 1 "` + teamOfAlice + `"`, `MOVE 1 "` + teamOfAlice + `"`, `APPEND "` + teamOfAlice + `" {1+}` + "\r\nx"} {
		if lines, tagged := bob.do(cmd); !strings.HasPrefix(tagged, "OK") || strings.Contains(tagged+strings.Join(lines, ""), "UID ") {
			t.Errorf("%s: %q %s", cmd, lines, tagged)
		}
	}
}

// TestManySuperiors: subscriptions to names that are not there cost no more than a bound.
func TestManySuperiors(t *testing.T) {
	k := newKit(t, func(c *Config) { c.Limits.Names = 100 })
	c := k.login("alice")
	c.ok("CREATE top/middle/low")
	for i := range 20 {
		c.ok(fmt.Sprintf("SUBSCRIBE %d%s", i, strings.Repeat("/a", 40)))
	}
	if lines := c.ok(`LIST "" top%`); len(lines) != 1 || !strings.HasSuffix(lines[0], " top") {
		t.Errorf("%q", lines)
	}
	if lines := c.ok(`LSUB "" *`); len(lines) < 20 {
		t.Errorf("%d lines", len(lines))
	}
	c.gets(`LIST "" (`+strings.Repeat(strings.Repeat("a", 900)+"* ", 10)+`b)`, "NO [LIMIT]")
}

// A client that synchronises sees another user's mailbox as it does its own.
func TestSharedSync(t *testing.T) {
	k := newKit(t, nil)
	alice, bob := k.shareTeam("lrs")
	alice.fill("Team", 5)
	bob.ok("ENABLE QRESYNC")
	var validity, modseq string
	for _, l := range bob.ok(`SELECT "` + teamOfAlice + `"`) {
		if m := toldValidity.FindStringSubmatch(l); m != nil {
			validity = m[1]
		}
		if _, rest, ok := strings.Cut(l, "[HIGHESTMODSEQ "); ok {
			modseq, _, _ = strings.Cut(rest, "]")
		}
	}
	bob.ok("UNSELECT")
	alice.ok("SELECT Team")
	alice.ok("STORE 2,4 +FLAGS (\\Deleted)")
	alice.ok("EXPUNGE")
	alice.ok("STORE 1 +FLAGS (\\Flagged)")
	lines := bob.ok(fmt.Sprintf(`SELECT "%s" (QRESYNC (%s %s))`, teamOfAlice, validity, modseq))
	if !slices.Contains(lines, "* VANISHED (EARLIER) 2,4") || !slices.ContainsFunc(lines, func(l string) bool { return strings.Contains(l, "FETCH (UID 1 FLAGS (\\Flagged") }) {
		t.Errorf("%q", lines)
	}
	alice.ok("STORE 3 +FLAGS (\\Deleted)")
	alice.ok("EXPUNGE")
	if lines := bob.ok("NOOP"); !slices.Contains(lines, "* VANISHED 5") {
		t.Errorf("%q", lines)
	}
	// The text of its messages is found, that of the owner's others is not.
	k.deliver("INBOX", "Subject: hidden\r\n\r\nunspeakable\r\n")
	for cmd, want := range map[string]string{
		`UID SEARCH BODY "Text of 2"`: "* SEARCH 3", `UID SEARCH TEXT number`: "* SEARCH 1 3",
		`UID SEARCH TEXT unspeakable`: "* SEARCH", `UID SEARCH FUZZY BODY unspeakable`: "* SEARCH",
	} {
		if lines := bob.ok(cmd); !slices.Contains(lines, want) {
			t.Errorf("%s: %q", cmd, lines)
		}
	}
	// The parts of a message of it may go into another.
	bob.ok("APPEND INBOX CATENATE (URL \"/Other%20Users/alice%40example.org/Team/;UID=1\")")
	bob.gets("APPEND INBOX CATENATE (URL \"/Other%20Users/alice%40example.org/INBOX/;UID=1\")", "NO [BADURL")
	// NOTIFY is about the selected one whose ever it is.
	bob.ok("NOTIFY SET (selected (MessageNew (UID BODY.PEEK[TEXT]) MessageExpunge))")
	alice.fill("Team", 1)
	for !strings.Contains(bob.line(), "Text of 0") {
	}
	bob.ok("NOOP")
}

// What cannot be known is not answered.
func TestSharedUnavailable(t *testing.T) {
	k := newKitWith(t, impatient, func(c *Config) { c.StaleReads = true })
	_, bob := k.shareTeam("lr")
	group := k.stack.Open(k.alice).Group()
	if group == k.stack.Open(k.auth.ids["bob@example.org"]).Group() {
		t.Fatal("both are in one group")
	}
	bob.ok(`SELECT "` + teamOfAlice + `"`)
	k.stack.Solo(group).Unavailable(true)
	bob.ok("NOOP") // the mailbox stays open
	for _, cmd := range []string{
		`LIST "" *`, `LSUB "" *`, `STATUS "` + teamOfAlice + `" (MESSAGES)`, `MYRIGHTS "` + teamOfAlice + `"`, `GETACL "` + teamOfAlice + `"`,
		`APPEND "` + teamOfAlice + `" {1+}` + "\r\nx", `CREATE "` + teamOfAlice + `/x"`, `DELETE "` + teamOfAlice + `"`, `SELECT "` + teamOfAlice + `"`,
	} {
		bob.gets(cmd, "NO [UNAVAILABLE]")
	}
	bob.ok(`LIST "" INBOX`)
	bob.ok("SELECT INBOX")
	k.stack.Solo(group).Unavailable(false)
	k.stack.Solo(cluster.Directory).Unavailable(true)
	bob.gets(`LIST "" *`, "NO [UNAVAILABLE]")
	bob.gets(`SELECT "Other Users/nobody@example.org/x"`, "NO [UNAVAILABLE]")
	bob.ok(`SELECT "` + teamOfAlice + `"`)
	k.stack.Solo(cluster.Directory).Unavailable(false)
}

// An owner that is closed or suspended.
func TestOwnerGoes(t *testing.T) {
	k := newKit(t, nil)
	alice, bob := k.shareTeam("lrswi")
	alice.fill("Team", 1)
	bob.ok(`SELECT "` + teamOfAlice + `"`)
	testkit.NoError(t, k.stack.Commit.SuspendAccount(t.Context(), k.alice))
	bob.ok("FETCH 1 BODY.PEEK[]")
	bob.gets("STORE 1 +FLAGS (\\Flagged)", "NO [NOPERM]")
	testkit.NoError(t, k.stack.Commit.ResumeAccount(t.Context(), k.alice))
	bob.ok("STORE 1 +FLAGS (\\Flagged)")
	testkit.NoError(t, k.stack.Commit.CloseAccount(t.Context(), k.alice))
	for s := ""; !strings.HasPrefix(s, "* BYE"); s = bob.line() {
		if s == "" {
			bob.send("x NOOP\r\n")
		}
	}
	bob = k.login("bob")
	if lines := bob.ok(`LIST "" "Other*"`); len(lines) != 0 {
		t.Errorf("%q", lines)
	}
	bob.gets(`SELECT "`+teamOfAlice+`"`, "NO [NONEXISTENT]")
}

func TestPrivateAliasNamesNoUser(t *testing.T) {
	k := newKit(t, nil)
	k.stack.AddPrivateAlias(k.alice, "shop@example.org")
	_, bob := k.shareTeam("lr")
	bob.ok(`STATUS "` + teamOfAlice + `" (MESSAGES)`)
	bob.gets(`STATUS "Other Users/shop@example.org/Team" (MESSAGES)`, "NO [NONEXISTENT]")
	bob.gets("SETACL INBOX shop@example.org lr", "NO [CANNOT]")
	bob.gets("LISTRIGHTS INBOX shop@example.org", "NO [CANNOT]")
}

// A share would outlive the app password that made it.
func TestAppPasswordCannotShare(t *testing.T) {
	k := newKit(t, nil)
	alice, _ := k.shareTeam("lra")
	for user, box := range map[string]string{"alice": "Team", "bob": `"` + teamOfAlice + `"`} {
		alice.ok("SETACL Team carol@example.org lr")
		phone := k.dial()
		phone.line()
		phone.ok("LOGIN " + user + "@example.org app-secret")
		phone.gets("SETACL "+box+" carol@example.org +w", "NO [NOPERM] An app password")
		phone.ok("SETACL " + box + " carol@example.org -r")
		phone.ok("DELETEACL " + box + " carol@example.org")
		phone.gets("SETACL "+box+" carol@example.org lr", "NO [NOPERM] An app password")
		if acl := strings.Join(alice.ok("GETACL Team"), ""); strings.Contains(acl, "carol") {
			t.Errorf("after the commands of %s: %s", user, acl)
		}
	}
}

// Clients and filters choose a mailbox by its name or special use. An app password must not
// put a shared one in the place of a private one.
func TestAppPasswordCannotSteerMailIntoShare(t *testing.T) {
	k := newKit(t, nil)
	alice, bob := k.shareTeam("lrkx")
	alice.ok("CREATE Parent/Shared")
	alice.ok("SETACL Parent/Shared bob@example.org lr")
	alice.ok("CREATE Team/Private")
	alice.ok("DELETEACL Team/Private bob@example.org")
	logIn := func(user string) *client {
		phone := k.dial()
		phone.line()
		phone.ok("LOGIN " + user + "@example.org app-secret")
		return phone
	}
	phone := logIn("alice")
	for _, command := range []string{
		"RENAME Sent Team/Old", `CREATE Team/s (USE (\Sent))`, "RENAME Team/s Sent", `CREATE Team/Spam (USE (\Junk))`,
		"DELETE Team/Private", "CREATE Team/Private", "RENAME INBOX Team/a/Inbox", "CREATE Team/b/c", "RENAME Team/b Team/d/e",
	} {
		phone.ok(command)
	}
	phone.fill("Team/d/e/c", 1)
	for _, box := range strings.Fields("Sent Team/Old Team/Spam Team/Private Team/a Team/a/Inbox Team/d Team/d/e Team/d/e/c") {
		if acl := strings.Join(alice.ok("GETACL "+box), ""); strings.Contains(acl, "bob") {
			t.Errorf("an app password has shared a mailbox: %s", acl)
		}
	}
	for _, names := range []string{"Team Invoices", "Parent Lists", "Parent/Shared Parent/Other"} {
		phone.gets("RENAME "+names, "NO [NOPERM] An app password")
	}

	// In another account, a mailbox without the parent's rights would be useless to its creator.
	const fromBob = `"` + teamOfAlice + `/Bob"`
	bobsPhone := logIn("bob")
	bobsPhone.ok("CREATE " + fromBob)
	bobsPhone.ok("STATUS " + fromBob + " (MESSAGES)")
	const rename = "RENAME " + fromBob + ` "` + teamOfAlice + `/Other"`
	bobsPhone.gets(rename, "NO [NOPERM] An app password")
	bob.ok(rename)
}
