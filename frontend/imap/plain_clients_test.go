package imap

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/storetest"
)

// follower is a client without QRESYNC. It tracks flags by sequence number, using only
// the server's responses.
type follower struct {
	t     *testing.T
	c     *client
	flags []string // unknown until fetched
	mu    sync.Mutex
	log   []string // what others do in the middle of a command is noted by their goroutines
}

const unknown = "?"

func (p *follower) note(l string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.log = append(p.log, l)
}

func (p *follower) fail(format string, args ...any) {
	p.t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.t.Fatalf("%s\n%s", fmt.Sprintf(format, args...), strings.Join(p.log, "\n"))
}

func (p *follower) do(cmd string) {
	p.t.Helper()
	p.note("C: " + cmd)
	lines, tagged := p.c.do(cmd)
	p.took(append(lines, "* "+tagged))
}

func (p *follower) took(lines []string) {
	p.t.Helper()
	for _, l := range lines {
		p.note("S: " + l)
		f := strings.Fields(l)
		if f[1] == "BAD" {
			p.fail("refused")
		}
		n, err := strconv.Atoi(f[1])
		if err != nil {
			continue
		}
		if f[2] != "RECENT" && f[2] != "EXISTS" && n > len(p.flags) || f[2] == "EXISTS" && n < len(p.flags) {
			p.fail("there are %d messages", len(p.flags))
		}
		switch f[2] {
		case "EXISTS":
			for len(p.flags) < n {
				p.flags = append(p.flags, unknown)
			}
		case "EXPUNGE":
			p.flags = slices.Delete(p.flags, n-1, n)
		case "FETCH":
			if strings.Contains(l, "FLAGS (") {
				p.flags[n-1] = reported(l)
			}
		}
	}
}

// reported returns the flags in a FETCH response.
func reported(l string) string {
	words := slices.DeleteFunc(strings.Fields(field(l, "FLAGS (", ")")), func(w string) bool { return w == `\Recent` })
	slices.Sort(words)
	return strings.Join(words, " ")
}

// idle receives updates while other runs.
func (p *follower) idle(other func()) {
	p.t.Helper()
	p.c.n++
	tag := fmt.Sprintf("t%d", p.c.n)
	p.note("C: IDLE")
	p.c.send(tag + " IDLE\r\n")
	var lines []string
	for l := p.c.line(); !strings.HasPrefix(l, "+"); l = p.c.line() {
		lines = append(lines, l)
	}
	other()
	p.c.send("DONE\r\n")
	more, _ := p.c.until(tag)
	p.took(append(lines, more...))
}

// A client without QRESYNC knows every flag of every message after a NOOP, whatever
// others did, also in the middle of its commands.
func TestPlainClientsKeepUp(t *testing.T) {
	testkit.MarkSlow(t)
	k := newKit(t, nil)
	seed := rand.Uint64()
	t.Log("seed", seed)
	for round := range uint64(150) {
		keepUp(t, k, rand.New(rand.NewPCG(seed, round)), fmt.Sprint("box", round))
	}
}

func keepUp(t *testing.T, k *kit, r *rand.Rand, name string) {
	const raw = "Subject: x\r\n\r\nx\r\n"
	b := k.login("alice")
	defer b.conn.Close()
	b.ok("CREATE " + name)
	b.ok("SELECT " + name)
	p := &follower{t: t, c: k.login("alice")}
	defer p.c.conn.Close()
	p.do([]string{
		"NOOP", "ENABLE IMAP4rev2", "ENABLE CONDSTORE",
		"NOTIFY SET (SELECTED-DELAYED (MessageNew MessageExpunge FlagChange))",
	}[r.IntN(4)])
	for range 4 {
		b.ok(fmt.Sprintf("APPEND %s {%d+}\r\n%s", name, len(raw), raw))
	}
	p.do("SELECT " + name)
	flag := func() string { return []string{`\Seen`, `\Deleted`, `\Flagged`, "k1"}[r.IntN(4)] }
	some := func(of int) (from, to int) {
		from, to = 1+r.IntN(of), 1+r.IntN(of)
		return min(from, to), max(from, to)
	}
	other := func() {
		from, to := some(12)
		cmd := []string{
			fmt.Sprintf("APPEND %s (%s) {%d+}\r\n%s", name, flag(), len(raw), raw),
			fmt.Sprintf("UID STORE %d:%d +FLAGS (%s)", from, to, flag()),
			fmt.Sprintf("UID STORE %d:%d -FLAGS (%s)", from, to, flag()),
			"EXPUNGE",
			fmt.Sprintf("UID MOVE %d:%d %s", from, to, []string{name, "Trash"}[r.IntN(2)]),
		}[r.IntN(5)]
		p.note("  other: " + cmd)
		b.ok(cmd)
	}
	// turn guards r, b and the log. Proposals come from other goroutines too.
	var turn sync.Mutex
	for range 25 {
		left, before := r.IntN(3), r.IntN(2) == 0
		between := func(cluster.Proposal) error {
			if turn.TryLock() {
				defer turn.Unlock()
				if left > 0 {
					left--
					other()
				}
			}
			return nil
		}
		turn.Lock()
		n, op, how, by := len(p.flags), r.IntN(13), "", flag()
		from, to := some(max(n, 1))
		turn.Unlock()
		for g := cluster.GroupID(1); g <= storetest.MailGroups; g++ {
			if before {
				k.stack.Solo(g).Before(between)
			} else {
				k.stack.Solo(g).After(between)
			}
		}
		switch {
		case op < 2:
			turn.Lock()
			other()
			turn.Unlock()
		case op == 2:
			p.idle(func() {
				turn.Lock()
				defer turn.Unlock()
				other()
			})
		case op == 3:
			p.do(fmt.Sprintf("APPEND %s {%d+}\r\n%s", name, len(raw), raw))
		case n == 0:
			p.do("NOOP")
		case op < 8:
			how = []string{"", "+FLAGS", "-FLAGS", "+FLAGS.SILENT", "-FLAGS.SILENT"}[op-3]
			for i := from - 1; i < to && op > 5; i++ {
				if p.flags[i] != unknown {
					p.flags[i] = stored(p.flags[i], how, by)
				}
			}
			p.do(fmt.Sprintf("STORE %d:%d %s (%s)", from, to, how, by))
		default:
			p.do([]string{
				"EXPUNGE",
				fmt.Sprintf("MOVE %d:%d Trash", from, to),
				fmt.Sprintf("COPY %d:%d %s", from, to, name),
				fmt.Sprintf("FETCH %d:%d (BODY[] FLAGS)", from, to),
				fmt.Sprintf("UID FETCH %d:%d (BODY[])", from, to),
			}[op-8])
		}
		for g := cluster.GroupID(1); g <= storetest.MailGroups; g++ {
			k.stack.Solo(g).Before(nil)
			k.stack.Solo(g).After(nil)
		}
		turn.Lock()
		left = 0 // also for a proposal that is late
		if r.IntN(3) == 0 {
			p.check(k, name)
		}
		turn.Unlock()
	}
}

// check compares with what a client without a past sees.
func (p *follower) check(k *kit, name string) {
	p.t.Helper()
	p.do("NOOP")
	for i := range p.flags {
		if p.flags[i] == unknown {
			p.do(fmt.Sprintf("FETCH %d (FLAGS)", i+1))
		}
	}
	fresh := k.login("alice")
	defer fresh.conn.Close()
	fresh.ok("EXAMINE " + name)
	lines, _ := fresh.do("FETCH 1:* FLAGS")
	var want []string
	for _, l := range lines {
		want = append(want, reported(l))
	}
	if !slices.Equal(want, p.flags) {
		p.fail("known %q\nthere %q", p.flags, want)
	}
}
