package imap

import (
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"pgregory.net/rapid"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/mailstore/storetest"
)

// response is a tagged response without its tag, and the untagged ones before it.
type response struct {
	untagged []string
	tagged   string
}

// pipeline sends commands in one write and returns their answers, which must come in order.
func (c *client) pipeline(commands ...string) []response {
	c.t.Helper()
	var out strings.Builder
	for i, cmd := range commands {
		fmt.Fprintf(&out, "p%d %s\r\n", i, cmd)
	}
	c.send(out.String())
	answers := make([]response, len(commands))
	for i := range answers {
		a := &answers[i]
		a.untagged, a.tagged = c.until(fmt.Sprintf("p%d", i))
		if j := slices.IndexFunc(a.untagged, func(l string) bool { return l[0] != '*' }); j >= 0 {
			c.t.Fatalf("%q came before the answer to %q", a.untagged[j], commands[i])
		}
	}
	return answers
}

// repeatCommand returns n commands, in which %d counts from 1.
func repeatCommand(n int, format string) (commands []string) {
	for i := range n {
		commands = append(commands, strings.ReplaceAll(format, "%d", fmt.Sprint(i+1)))
	}
	return commands
}

func (k *kit) mailGroup() *storetest.Group { return k.stack.Solo(k.stack.Open(k.alice).Group()) }

const shortMessage = " {14+}\r\nSubject: x\r\n\r\n"

// Commands that arrive together cost one commit or one read index, on every kind of connection.
func TestPipelineSharesRounds(t *testing.T) {
	server, clientTLS := testTLS()
	for _, layer := range []string{"plain", "tls", "compressed"} {
		k := newKit(t, func(c *Config) { c.TLS = server })
		c := k.dial()
		if c.line(); layer != "plain" {
			c.ok("STARTTLS")
			c = k.wrap(tls.Client(c.conn, &tls.Config{RootCAs: clientTLS.RootCAs, ServerName: clientTLS.ServerName, DynamicRecordSizingDisabled: true}))
		}
		if c.ok("LOGIN alice@example.org secret"); layer == "compressed" {
			c.compress()
		}
		c.ok("SELECT INBOX")
		for _, step := range []struct {
			commands         []string
			proposals, reads uint64
		}{
			{repeatCommand(20, "CREATE f%d"), 1, 0},
			{repeatCommand(20, "CREATE g%d/a/b"), 1, 0},
			{repeatCommand(20, "SUBSCRIBE f%d"), 1, 0},
			{repeatCommand(20, "STATUS f%d (MESSAGES)"), 0, 1},
			{repeatCommand(60, "APPEND INBOX"+shortMessage), 1, 0}, // \Recent included
			{repeatCommand(60, `UID STORE %d +FLAGS.SILENT (\Answered)`), 1, 0},
			{repeatCommand(60, `STORE %d +FLAGS (\Flagged)`), 1, 0},
			{repeatCommand(30, "UID FETCH %d BODY[]"), 1, 0},
			{repeatCommand(30, "UID MOVE %d f1"), 1, 0},
			{[]string{"UID COPY 40 f2", `UID STORE 40 +FLAGS.SILENT (\Deleted)`, "UID EXPUNGE 40", "STATUS f2 (MESSAGES)"}, 1, 0},
			{[]string{`UID STORE 41 +FLAGS.SILENT (\Deleted)`}, 1, 0},
			{[]string{"EXPUNGE"}, 1, 0},
			{[]string{"CLOSE", "SELECT f3", "STATUS f1 (MESSAGES)"}, 0, 1},
		} {
			proposals, reads := k.mailGroup().Counts()
			for i, a := range c.pipeline(step.commands...) {
				if !strings.HasPrefix(a.tagged, "OK") {
					t.Fatalf("%s: %q: %s", layer, step.commands[i], a.tagged)
				}
			}
			if p, r := k.mailGroup().Counts(); p-proposals != step.proposals || r-reads != step.reads {
				t.Errorf("%s: %q and so on took %d commits and %d read indexes, want %d and %d", layer, step.commands[0], p-proposals, r-reads, step.proposals, step.reads)
			}
		}
	}
}

// A command that arrives during a read index needs one of its own: its client may know of a
// change that the first does not cover.
func TestReadIndexIsNotReusedForLaterCommands(t *testing.T) {
	k := newKit(t, nil)
	c, g := k.login("alice"), k.mailGroup()
	_, before := g.Counts()
	g.OnRead(func() error {
		g.OnRead(nil)
		c.send("b STATUS INBOX (MESSAGES)\r\n")
		return nil
	})
	c.send("a STATUS INBOX (MESSAGES)\r\n")
	c.until("b")
	if _, reads := g.Counts(); reads-before != 2 {
		t.Errorf("%d read indexes", reads-before)
	}
}

// A login takes one read index, and a second one if an operator ended connections meanwhile.
func TestLoginReadIndexes(t *testing.T) {
	for kick, want := range map[bool]uint64{false: 1, true: 2} {
		var k *kit
		k = newKit(t, func(c *Config) {
			a, err := auth.New(c.Lookup, 1, nil, slog.New(slog.DiscardHandler))
			testkit.NoError(t, err)
			c.Logins.Confirmer = a
			c.Logins.Auth = slowAuth{a, func() {
				if kick {
					k.srv.conns.Kick(func(i SessionInfo) bool { return i.Account == k.alice })
				}
			}}
		})
		directory := k.stack.Solo(cluster.Directory)
		_, before := directory.Counts()
		k.login("alice")
		if _, reads := directory.Counts(); reads-before != want {
			t.Errorf("kick %v: %d read indexes, want %d", kick, reads-before, want)
		}
	}
}

func TestPipelineFailures(t *testing.T) {
	commands := []string{"APPEND INBOX" + shortMessage, `UID STORE 1 +FLAGS.SILENT (\Seen)`, "APPEND INBOX" + shortMessage, "CREATE Sent", "CREATE New"}
	for name, tc := range map[string]struct {
		prepare func(*kit)
		want    string
		status  string
	}{
		"quota": {func(k *kit) { k.option("quota 0 2") }, "OK OK OVERQUOTA ALREADYEXISTS OK", "MESSAGES 2 UNSEEN 1"},
		"no space": {func(k *kit) {
			k.mailGroup().Before(func(p cluster.Proposal) error {
				if len(p.Bodies) > 0 {
					return cluster.ErrNoSpace
				}
				return nil
			})
		}, "UNAVAILABLE OK UNAVAILABLE ALREADYEXISTS OK", "MESSAGES 1 UNSEEN 0"},
		// Nothing may be proposed again after an unknown outcome, whatever else went wrong.
		"lost answer": {func(k *kit) {
			k.mailGroup().After(func(cluster.Proposal) error {
				k.mailGroup().After(nil)
				return fmt.Errorf("%w: %w", cluster.ErrUnavailable, cluster.ErrNoSpace)
			})
		}, "UNAVAILABLE UNAVAILABLE UNAVAILABLE UNAVAILABLE UNAVAILABLE", "MESSAGES 3 UNSEEN 2"},
	} {
		k := newKit(t, nil)
		c := k.login("alice")
		c.ok("SELECT INBOX")
		c.fill("INBOX", 1)
		tc.prepare(k)
		var got []string
		for _, a := range c.pipeline(commands...) {
			if strings.HasPrefix(a.tagged, "OK") {
				got = append(got, "OK")
			} else {
				got = append(got, field(a.tagged, "[", "]"))
			}
		}
		if status := c.ok("STATUS INBOX (MESSAGES UNSEEN)")[0]; strings.Join(got, " ") != tc.want || !strings.Contains(status, tc.status) {
			t.Errorf("%s: %q, then %s", name, got, status)
		}
	}
}

// A continuation request follows the responses to earlier commands.
func TestContinuationKeepsOrder(t *testing.T) {
	c := newKit(t, nil).login("alice")
	c.send("a APPEND INBOX" + shortMessage + "\r\nb APPEND INBOX {14}\r\n")
	if first, second := c.line(), c.line(); !strings.HasPrefix(first, "a OK") || second[0] != '+' {
		t.Errorf("%q, then %q", first, second)
	}
}

// New superiors pass on the access list, also within a pipeline.
func TestPipelineCreatesSuperiors(t *testing.T) {
	alice, _ := newKit(t, nil).shareTeam("lr")
	answers := alice.pipeline("CREATE Team/a/b", "CREATE Team/a", "CREATE Own/a", "GETACL Team/a/b", "GETACL Own/a")
	if !strings.HasPrefix(answers[1].tagged, "NO [ALREADYEXISTS]") || !strings.Contains(answers[3].untagged[0], "bob") || strings.Contains(answers[4].untagged[0], "bob") {
		t.Error(answers)
	}
}

// While disk space is low, each APPEND is judged by the size that the account has by then.
func TestPipelineAtReserve(t *testing.T) {
	k := newKitWith(t, storetest.Options{AccountLimit: func(cluster.GroupID) uint64 { return 10 }}, nil)
	c := k.login("alice")
	c.ok("APPEND INBOX" + shortMessage)
	c.ok("SELECT INBOX")
	got := ""
	for _, a := range c.pipeline(`UID STORE 1 +FLAGS.SILENT (\Deleted)`, "UID EXPUNGE 1", "APPEND INBOX"+shortMessage, "APPEND INBOX"+shortMessage) {
		got += a.tagged[:3]
	}
	if got != "OK OK OK NO " {
		t.Error(got)
	}
}

// Every committed change gets its tagged response, although the session must end.
func TestPipelineLosesMailbox(t *testing.T) {
	k := newKit(t, nil)
	c, other := k.login("alice"), k.login("alice")
	c.ok("CREATE Work")
	c.ok("SELECT Work")
	c.fill("Work", 1)
	g := k.mailGroup()
	g.After(func(cluster.Proposal) error {
		g.After(nil)
		other.ok("DELETE Work")
		return nil
	})
	c.send("a UID STORE 1 +FLAGS.SILENT (\\Seen)\r\nb APPEND INBOX" + shortMessage + "\r\nc SUBSCRIBE x\r\n")
	for _, tag := range []string{"a", "b", "c"} {
		if _, tagged := c.until(tag); !strings.HasPrefix(tagged, "OK") {
			t.Error(tagged)
		}
	}
	c.closed("Selected mailbox is gone")
}

// A client that pipelines without end holds a bounded share of the memory, makes bounded log
// entries, and has none of its messages refused for the memory that it holds itself.
func TestEndlessPipeline(t *testing.T) {
	const memory, size, commands = 8 << 20, 20 << 10, 1500
	k := newKit(t, func(c *Config) { c.Limits.MessageSize, c.Limits.AppendMemory = 1<<20, memory })
	c := k.login("alice")
	c.ok("SELECT INBOX")
	c.fill("INBOX", 1)
	var mostMemory, mostCommands atomic.Int64
	k.mailGroup().Before(func(p cluster.Proposal) error {
		mostMemory.Store(max(mostMemory.Load(), k.srv.AppendMemory().Used))
		mostCommands.Store(max(mostCommands.Load(), int64(storetest.CountChanges(p))))
		return nil
	})
	sent := make(chan error, 1)
	go func() {
		raw := "Subject: x\r\n\r\n" + strings.Repeat("x", size)
		_, err := io.WriteString(c.conn, strings.Repeat(fmt.Sprintf("t APPEND Sent {%d+}\r\n%s\r\n", len(raw), raw), commands/5)+
			strings.Repeat("t UID STORE 1 FLAGS.SILENT (\\Seen)\r\n", commands))
		sent <- err
	}()
	for range commands/5 + commands {
		if _, tagged := c.until("t"); !strings.HasPrefix(tagged, "OK") {
			t.Fatal(tagged)
		}
	}
	testkit.NoError(t, <-sent)
	if m, n := mostMemory.Load(), mostCommands.Load(); m > memory/16+2*size || n < 2 || n > maxPipelineCommands {
		t.Errorf("held up to %d bytes and committed up to %d commands at once", m, n)
	}
	if used := k.srv.AppendMemory().Used; used != 0 {
		t.Errorf("%d bytes are still held", used)
	}
}

// drawCommand returns a command for a session that has INBOX or a mailbox of drawName selected.
func drawCommand(t *rapid.T) string {
	pick := func(from ...string) string { return rapid.SampledFrom(from).Draw(t, "choice") }
	number := func() string { return fmt.Sprint(rapid.IntRange(1, 14).Draw(t, "number")) }
	set := func() string {
		switch rapid.IntRange(0, 15).Draw(t, "set") {
		case 0:
			return pick("*", "1:*", "$", "1:200")
		case 1, 2:
			return number() + pick(":", ",") + number()
		}
		return number()
	}
	name := func() string { return pick("INBOX", "a", "a", "b", "b/c", "d/e/f", "Junk", "bad//name") }
	flags := func() string { return pick(`\Seen`, `\Deleted`, `\Deleted \Flagged`, "work", "", `\Wrong`) }
	uid := pick("UID ", "UID ", "UID ", "")
	switch rapid.IntRange(0, 21).Draw(t, "command") {
	case 0, 1, 2:
		return "APPEND " + name() + " (" + flags() + ")" + pick(shortMessage, shortMessage, shortMessage+shortMessage, " {0+}\r\n")
	case 3, 4, 5, 6, 7:
		return uid + "STORE " + set() + pick(" ", " ", " ", " (UNCHANGEDSINCE "+number()+") ") + pick("+", "-", "") + pick("FLAGS", "FLAGS.SILENT", "FLAGS.SILENT") + " (" + flags() + ")"
	case 8, 9, 10:
		return uid + "MOVE " + set() + " " + name()
	case 11, 12:
		return uid + "COPY " + set() + " " + name()
	case 13, 14:
		return "UID EXPUNGE " + set()
	case 15, 16, 17:
		return uid + "FETCH " + set() + pick(" BODY[]", " BODY[]", " (FLAGS BODY[TEXT])", " FLAGS", " MODSEQ", " FLAGS (CHANGEDSINCE 3)")
	case 18:
		return pick("CREATE ", "CREATE ", "SUBSCRIBE ", "UNSUBSCRIBE ") + name()
	case 19:
		return "STATUS " + name() + " (MESSAGES UNSEEN UIDNEXT)"
	case 20:
		return pick("SELECT a", "SELECT INBOX", "EXAMINE INBOX", "EXPUNGE", "RENAME a b", "DELETE b", "NOOP", "WRONG")
	}
	return pick("SEARCH RETURN (SAVE) SEEN", "UID REPLACE "+number()+" a"+shortMessage, `APPEND b CATENATE (URL "/a/;UID=1")`)
}

// varying matches what depends on the time: UIDVALIDITY, and \Recent, whose mark is stored in
// the background.
var varying = regexp.MustCompile(`(UIDVALIDITY|APPENDUID|COPYUID) \d+| ?\\Recent|\d+ RECENT`)

// dumpMailboxes returns all that an account has.
func dumpMailboxes(c *client) (dump []string) {
	c.ok("ENABLE CONDSTORE")
	for _, l := range c.ok(`LIST "" * RETURN (SUBSCRIBED)`) {
		lines, _ := c.do("EXAMINE " + l[strings.LastIndexByte(l, ' ')+1:])
		more, _ := c.do("UID FETCH 1:* (FLAGS MODSEQ BODY.PEEK[])")
		dump = slices.Concat(dump, []string{l}, lines, more)
	}
	return dump
}

// TestPipelineMatchesOneByOne sends random commands one by one to one account and all at once to
// another. The tagged responses and the mailboxes must be the same, and so must the fetched
// data and the responses that number messages, map their UIDs or report stored flags.
func TestPipelineMatchesOneByOne(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	k := newKit(t, nil)
	accounts := 0
	rapid.Check(t, func(rt *rapid.T) {
		enable := rapid.SampledFrom([]string{"NOOP", "ENABLE CONDSTORE", "ENABLE QRESYNC", "ENABLE IMAP4rev2"}).Draw(rt, "enable")
		quota := rapid.SampledFrom([]uint64{0, 0, 16}).Draw(rt, "quota")
		commands := rapid.SliceOfN(rapid.Custom(drawCommand), 20, 60).Draw(rt, "commands")
		var transcripts [2][]string
		for i := range transcripts {
			accounts++
			user := fmt.Sprint("user", accounts)
			id := k.stack.AddAccount(user+"@example.org", "secret")
			k.auth.add(user+"@example.org", id)
			if err := k.stack.Commit.SetQuota(t.Context(), id, 0, quota); err != nil {
				rt.Fatal(err)
			}
			c := k.login(user)
			c.ok(enable)
			c.ok("CREATE a")
			c.fill("INBOX", 12)
			c.ok("SELECT INBOX")
			var answers []response
			for part := range slices.Chunk(commands, 1+i*len(commands)) {
				answers = append(answers, c.pipeline(part...)...)
			}
			var bodies []string
			subscribed := false
			for j, a := range answers {
				subscribed = subscribed || strings.Contains(commands[j], "SUBSCRIBE")
				lines := slices.DeleteFunc(a.untagged, func(l string) bool {
					switch {
					case strings.HasSuffix(l, " RECENT"): // it follows an expunge only if the message was \Recent
						return true
					case !strings.Contains(l, " FETCH "):
						return strings.Contains(l, "[HIGHESTMODSEQ") || strings.HasPrefix(l, "* FLAGS") || strings.Contains(l, "[PERMANENTFLAGS")
					case strings.Contains(commands[j], "FETCH"): // its data may come early
						if strings.Contains(l, "BODY[") {
							bodies = append(bodies, l)
						}
						return true
					}
					// .SILENT may omit a MODSEQ that is outdated, and send flags after SUBSCRIBE.
					return strings.Contains(commands[j], "SILENT") && (subscribed || !strings.Contains(l, "FLAGS ("))
				})
				// The quota is checked before the upload if that is possible, and the flags after it. So an
				// APPEND with both faults may get either refusal.
				if strings.Contains(commands[j], `\Wrong`) && strings.HasPrefix(a.tagged, "NO [OVERQUOTA]") {
					a.tagged = "BAD No such system flag"
				}
				transcripts[i] = append(transcripts[i], fmt.Sprintf("%q: %s %s", commands[j], lines, a.tagged))
			}
			transcripts[i] = append(transcripts[i], strings.Join(bodies, "\n"))
			c.conn.Close()
			c = k.login(user)
			transcripts[i] = append(transcripts[i], dumpMailboxes(c)...)
			c.conn.Close()
		}
		for j, single := range transcripts[0] {
			if j >= len(transcripts[1]) || varying.ReplaceAllString(single, "") != varying.ReplaceAllString(transcripts[1][j], "") {
				rt.Fatalf("line %d differs\none by one:\n%s\nat once:\n%s", j, strings.Join(transcripts[0][:j+1], "\n"), strings.Join(transcripts[1][j:min(j+1, len(transcripts[1]))], "\n"))
			}
		}
	})
}

// TestPipelineAmongOthers lets another session change the mailbox just before and after a
// pipeline's commit. A client that keeps a copy must end up right, also if it loses the
// connection after any tagged response and resynchronizes.
func TestPipelineAmongOthers(t *testing.T) {
	t.Parallel()
	k := newKit(t, func(c *Config) { c.Conns.SetAccountLimit(10_000) })
	g, boxes := k.mailGroup(), 0
	rapid.Check(t, func(rt *rapid.T) {
		boxes++
		box := fmt.Sprint("box", boxes)
		draw := func(rt *rapid.T) string {
			uid := rapid.IntRange(1, 6).Draw(rt, "uid")
			return strings.NewReplacer("%u", fmt.Sprint(uid), "%n", fmt.Sprint(uid+6), "%b", box).Replace(rapid.SampledFrom([]string{
				`UID STORE %u +FLAGS.SILENT (\Flagged)`, `UID STORE %u -FLAGS.SILENT (\Flagged)`, `UID STORE %u +FLAGS (\Draft)`, `UID STORE %n +FLAGS (\Draft)`,
				"UID MOVE %u Trash", "UID MOVE %n Trash", "UID COPY %u %b", "APPEND %b" + shortMessage, "UID FETCH %u (MODSEQ BODY[]<99.1>)",
			}).Draw(rt, "command"))
		}
		commands := rapid.SliceOfN(rapid.Custom(draw), 2, 8).Draw(rt, "commands")
		others := rapid.SliceOfN(rapid.SliceOfN(rapid.Custom(draw), 0, 3), 2, 2).Draw(rt, "others")
		other := k.login("alice")
		defer other.conn.Close()
		other.ok("ENABLE IMAP4rev2")
		other.ok("CREATE " + box)
		other.fill(box, 6)
		other.ok("SELECT " + box)
		m := &mirror{t: rt, flags: map[uint32]string{}}
		m.open(k, box, "SELECT", 0)
		defer m.leave()
		interfere := func(commands []string) {
			for _, cmd := range commands {
				other.do(cmd)
			}
		}
		g.Before(func(p cluster.Proposal) error {
			if storetest.CountChanges(p) == 0 {
				return nil
			}
			g.Before(nil)
			interfere(others[0])
			return nil
		})
		g.After(func(p cluster.Proposal) error {
			if storetest.CountChanges(p) < 2 {
				return nil
			}
			g.After(nil)
			interfere(others[1])
			return nil
		})
		answers := m.c.pipeline(commands...)
		g.Before(nil)
		g.After(nil)
		want := truth(rt, k, box)
		for i, a := range answers {
			if words := strings.Fields(commands[i]); strings.HasSuffix(words[min(3, len(words)-1)], ".SILENT") {
				uid := uint32(number(rt, words[2]))
				if old, ok := m.flags[uid]; ok {
					m.flags[uid] = stored(old, words[3], `\Flagged`)
				}
			}
			m.took(a.untagged, a.tagged)
			back := m.clone()
			maps.DeleteFunc(back.flags, func(uid uint32, _ string) bool { return uid > 6 }) // it has not fetched the new ones yet
			back.open(k, box, "EXAMINE", 0)
			if back.leave(); !maps.Equal(back.flags, want) {
				rt.Fatalf("resynchronized after answer %d of %q: %v, want %v", i, answers, back.flags, want)
			}
		}
		if m.do("NOOP"); !maps.Equal(m.flags, want) {
			rt.Fatalf("after %q: %v, want %v", answers, m.flags, want)
		}
	})
}
