package imap

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"pgregory.net/rapid"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/storetest"
)

// TestMirrors checks that reconnecting clients converge from any earlier state,
// whatever others did meanwhile and however the connection ended.
func TestMirrors(t *testing.T) {
	k := newKit(t, nil)
	box := 0
	gid := k.stack.Open(k.alice).Group()
	g := k.stack.Solo(gid)
	var fails struct { // how proposals end, while rng is set
		sync.Mutex
		rng *rand.Rand
	}
	chance := func(of int) func(cluster.Proposal) error {
		return func(cluster.Proposal) error {
			fails.Lock()
			defer fails.Unlock()
			if fails.rng != nil && fails.rng.IntN(of) == 0 {
				return cluster.ErrUnavailable
			}
			return nil
		}
	}
	g.Before(chance(6))
	g.After(chance(5)) // it has happened, but that is not known
	failing := func(rng *rand.Rand) {
		fails.Lock()
		defer fails.Unlock()
		fails.rng = rng
	}
	raw := "Subject: x\r\n\r\nx\r\n"
	rapid.Check(t, func(rt *rapid.T) {
		box++
		name := fmt.Sprintf("box%d", box)
		failing(nil)
		w := k.login("alice")
		defer w.conn.Close()
		w.ok("CREATE " + name)
		w.ok("SELECT " + name)
		live := []*mirror{{t: rt, flags: map[uint32]string{}}, {t: rt, flags: map[uint32]string{}}}
		defer func() {
			for _, m := range live {
				if m.c != nil {
					m.leave()
				}
			}
		}()
		var past []*mirror
		uid := func() string {
			a, b := rapid.IntRange(1, 14).Draw(rt, "a"), rapid.IntRange(1, 14).Draw(rt, "b")
			return fmt.Sprintf("%d:%d", a, b)
		}
		flags := func() string {
			return rapid.SampledFrom([]string{`\Seen`, `\Deleted`, `\Flagged \Deleted`, "", "k1", `k1 k2 \Draft`}).Draw(rt, "flags")
		}
		mode := func() string {
			return rapid.SampledFrom([]string{"+FLAGS", "-FLAGS", "FLAGS", "+FLAGS.SILENT", "-FLAGS.SILENT"}).Draw(rt, "mode")
		}
		another := func() { // client does something, and may fail
			switch rapid.IntRange(0, 7).Draw(rt, "another") {
			case 0, 1, 2:
				w.do(fmt.Sprintf("APPEND %s (%s) {%d+}\r\n%s", name, flags(), len(raw), raw))
			case 3, 4:
				w.do("UID STORE " + uid() + " " + mode() + " (" + flags() + ")")
			case 5:
				w.do("UID EXPUNGE " + uid())
			case 6:
				w.do("UID MOVE " + uid() + " " + rapid.SampledFrom([]string{name, "Trash"}).Draw(rt, "to"))
			case 7:
				w.do("UID COPY " + uid() + " " + name)
			}
		}
		failing(rand.New(rand.NewPCG(rapid.Uint64().Draw(rt, "fails"), 0)))
		for range rapid.IntRange(5, 25).Draw(rt, "steps") {
			m := live[rapid.IntRange(0, 1).Draw(rt, "mirror")]
			switch op := rapid.IntRange(0, 13).Draw(rt, "op"); {
			case op < 6:
				another()
			case op == 6:
				k.stack.Feed.Publish([]mailstore.Event{{Group: gid, Reset: true}})
			case op == 7:
				for _, m := range live {
					if m.c == nil {
						continue
					}
					m.c.send("idle IDLE\r\n")
					for l := m.c.line(); l[0] != '+'; l = m.c.line() {
						m.took([]string{l}, "OK")
					}
				}
				for range rapid.IntRange(1, 4).Draw(rt, "meanwhile") {
					another()
				}
				for _, m := range live {
					if m.c != nil {
						m.c.send("DONE\r\n")
						m.took(m.c.until("idle"))
						m.news()
					}
				}
			case op < 10 && m.c == nil:
				m.open(k, name, "SELECT", rapid.IntRange(0, 11).Draw(rt, "form"))
				past = append(past, m.clone())
			case m.c == nil:
			case op == 8:
				m.leave()
			case op == 9:
				how, by := mode(), flags()
				if strings.HasSuffix(how, ".SILENT") {
					m.stored = func(old string) string { return stored(old, how, by) }
				}
				m.do("UID STORE " + uid() + " " + how + " (" + by + ")")
				m.stored = nil
			case op == 10:
				cmd := rapid.SampledFrom([]string{"NOOP", "CHECK", "EXPUNGE", "UID FETCH 1:* (FLAGS MODSEQ)", "SEARCH ALL"}).Draw(rt, "cmd")
				m.do(cmd)
			case op == 11 && m.exists > 0:
				m.do(fmt.Sprintf("FETCH %d (UID FLAGS MODSEQ)", 1+rapid.IntRange(0, m.exists-1).Draw(rt, "seq")))
			case op == 12:
				m.do(fmt.Sprintf("UID FETCH 1:* (FLAGS) (CHANGEDSINCE %d VANISHED)", max(m.modseq, 1)))
			case op == 13:
				past = append(past, m.clone())
			}
			if rapid.IntRange(0, 5).Draw(rt, "compare") == 0 && m.c != nil {
				m.do("NOOP")
				if want := truth(rt, k, name); fmt.Sprint(m.flags) != fmt.Sprint(want) {
					rt.Fatalf("in its session a client knows %v, but there is %v", m.flags, want)
				}
			}
		}
		failing(nil)
		want := truth(rt, k, name)
		for i, m := range append(past, live...) {
			m = m.clone()
			from := fmt.Sprint(m.modseq, m.flags)
			m.open(k, name, rapid.SampledFrom([]string{"SELECT", "EXAMINE"}).Draw(rt, "verb"), rapid.IntRange(0, 11).Draw(rt, "form"))
			m.leave()
			if fmt.Sprint(m.flags) != fmt.Sprint(want) {
				rt.Fatalf("client %d came from %s to %v, but there is %v", i, from, m.flags, want)
			}
		}
		w.ok("UNSELECT")
		w.ok("DELETE " + name)
	})
}

// TestExchangedState: after the whole state of a group was exchanged a session goes by the messages
// that are there. Sessions survive an install (R20).
func TestExchangedState(t *testing.T) {
	list := func(uids ...mailstore.UID) uidList { return listOf(uids) }
	for _, c := range []struct {
		b    view
		uids []mailstore.UID
		next mailstore.UID
		miss string
		ok   bool
	}{
		{view{list: list(1, 2, 5), next: 6}, []mailstore.UID{1, 2, 5}, 6, "[]", true},
		{view{list: list(1, 2, 5), next: 6}, []mailstore.UID{2, 6, 9}, 10, "[{1 1} {5 5}]", true},
		{view{list: list(1, 2, 5), next: 6}, nil, 6, "[{1 2} {5 5}]", true},
		{view{next: 1}, nil, 1, "[]", true},
		{view{next: 1}, []mailstore.UID{1, 4}, 5, "[]", true},
		{view{list: list(1, 5), next: 6}, []mailstore.UID{1, 3, 5}, 6, "[]", false},
		{view{list: list(1, 2), next: 6}, []mailstore.UID{1, 2, 5}, 6, "[]", false},
		{view{list: list(1, 2), next: 6}, []mailstore.UID{1, 2}, 5, "[]", false},
		{view{list: list(1, 2), gone: []mailstore.UID{2}, next: 6}, []mailstore.UID{1, 2}, 6, "[]", false},
		{view{list: list(1, 2), gone: []mailstore.UID{2}, next: 6}, []mailstore.UID{1}, 6, "[{2 2}]", true},
	} {
		miss, ok := c.b.compareAfterInstall(c.uids, c.next)
		if ok != c.ok || ok && fmt.Sprint(miss) != c.miss {
			t.Errorf("%v, %v up to %d: %v %v", c.b.list, c.uids, c.next, miss, ok)
		}
	}
	k := newKit(t, nil)
	for range 3 {
		k.deliver("INBOX", "Subject: x\r\n\r\nx\r\n")
	}
	a, b := k.login("alice"), k.login("alice")
	a.ok("ENABLE QRESYNC")
	a.ok("SELECT INBOX")
	b.ok("SELECT INBOX")
	b.ok("STORE 2 +FLAGS.SILENT \\Deleted")
	a.ok("NOOP")
	b.ok("EXPUNGE")
	k.deliver("INBOX", "Subject: x\r\n\r\nx\r\n")
	// Resets come for other groups, and for this one again and again.
	for g := range cluster.GroupID(4) {
		k.stack.Feed.Publish([]mailstore.Event{{Group: g, Reset: true}})
		k.stack.Feed.Publish([]mailstore.Event{{Group: g, Reset: true}})
	}
	if got := strings.Join(a.ok("NOOP"), "\n"); !strings.Contains(got, "* 4 EXISTS\n* 4 RECENT\n* VANISHED 2") {
		t.Errorf("after a reset: %s", got)
	}
	for g := range cluster.GroupID(4) {
		k.stack.Feed.Publish([]mailstore.Event{{Group: g, Reset: true}})
	}
	if got := a.ok("NOOP"); len(got) != 0 {
		t.Errorf("a reset without a change: %q", got)
	}
}

// TestSilentRace checks that another client's change just before or after a silent
// STORE is still sent. Otherwise a client that syncs by MODSEQ would miss it.
func TestSilentRace(t *testing.T) {
	k := newKit(t, nil)
	k.deliver("INBOX", "Subject: x\r\n\r\nx\r\n")
	a, b := k.login("alice"), k.login("alice")
	a.ok("ENABLE QRESYNC")
	a.ok("SELECT INBOX")
	b.ok("SELECT INBOX")
	each := func(set func(*storetest.Group)) {
		for g := cluster.GroupID(1); g <= storetest.MailGroups; g++ {
			set(k.stack.Solo(g))
		}
	}
	if got := a.ok(`STORE 1 +FLAGS.SILENT \Seen`); len(got) != 1 || strings.Contains(got[0], "FLAGS") {
		t.Errorf("alone: %q", got)
	}
	// Once a STORE is on its way, another one overtakes it.
	var done atomic.Bool
	overtake := func(by string) func(cluster.Proposal) error {
		return func(cluster.Proposal) error {
			if !done.Swap(true) {
				b.ok(by)
			}
			return nil
		}
	}
	each(func(g *storetest.Group) { g.Before(overtake(`STORE 1 +FLAGS.SILENT \Flagged`)) })
	if got := strings.Join(a.ok(`STORE 1 +FLAGS.SILENT \Answered`), " "); !strings.Contains(got, `FLAGS (\Answered \Flagged \Seen`) {
		t.Errorf("after another's change: %s", got)
	}
	done.Store(false)
	each(func(g *storetest.Group) { g.Before(nil); g.After(overtake(`STORE 1 +FLAGS.SILENT \Draft`)) })
	if got := strings.Join(a.ok(`STORE 1 -FLAGS.SILENT \Answered`), " "); !strings.Contains(got, `FLAGS (\Flagged \Seen \Draft`) {
		t.Errorf("before another's change: %s", got)
	}
	each(func(g *storetest.Group) { g.After(nil) })
}

// TestStoreNews checks that the response to STORE includes concurrent changes.
func TestStoreNews(t *testing.T) {
	k := newKit(t, nil)
	for range 4 {
		k.deliver("INBOX", "Subject: x\r\n\r\nx\r\n")
	}
	a, b := k.login("alice"), k.login("alice")
	a.ok("SELECT INBOX")
	b.ok("SELECT INBOX")
	if got := strings.Join(a.ok(`STORE 2 +FLAGS (\Seen one)`), " "); !strings.Contains(got, `* 2 FETCH (FLAGS (\Seen one`) || !strings.Contains(got, `* FLAGS (`) {
		t.Errorf("alone: %s", got)
	}
	for name, around := range map[string]func(g *storetest.Group, fn func(cluster.Proposal) error){
		"before": func(g *storetest.Group, fn func(cluster.Proposal) error) { g.Before(fn) },
		"after":  func(g *storetest.Group, fn func(cluster.Proposal) error) { g.After(fn) },
	} {
		var done atomic.Bool
		each := func(fn func(cluster.Proposal) error) {
			for g := cluster.GroupID(1); g <= storetest.MailGroups; g++ {
				around(k.stack.Solo(g), fn)
			}
		}
		b.ok(`STORE 1:4 FLAGS ()`)
		a.ok("NOOP")
		each(func(cluster.Proposal) error {
			if !done.Swap(true) {
				b.ok(`STORE 1,3 FLAGS (\Flagged)`)
				b.ok(`STORE 2 +FLAGS (\Draft)`)
				k.deliver("INBOX", "Subject: y\r\n\r\ny\r\n")
			}
			return nil
		})
		got := strings.Join(a.ok(`STORE 2:3 +FLAGS (\Answered)`), " ")
		each(nil)
		got += strings.Join(a.ok("NOOP"), " ")
		for _, want := range []string{" EXISTS", `1 FETCH (UID 1 FLAGS (\Flagged`, `2 FETCH (FLAGS (\Answered \Draft`, `3 FETCH (FLAGS (\Answered \Flagged`} {
			if !strings.Contains(got, want) && !(name == "after" && strings.HasPrefix(want, "3")) {
				t.Errorf("%s: no %q in %s", name, want, got)
			}
		}
	}
	if got := a.ok(`UID STORE 900:910 +FLAGS (\Seen)`); len(got) != 0 {
		t.Errorf("of nothing: %q", got)
	}
}

func TestIntersect(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		draw := func(name string) (in map[int]bool, rs mailstore.UIDSet) {
			in = map[int]bool{}
			for u := 1; u < 30; u++ {
				if rapid.Bool().Draw(rt, name) {
					in[u] = true
					rs = rs.Add(mailstore.UID(u))
				}
			}
			return in, rs
		}
		a, ra := draw("a")
		b, rb := draw("b")
		got := ra.Intersect(rb)
		for u := 1; u < 30; u++ {
			if got.Contains(mailstore.UID(u)) != (a[u] && b[u]) {
				rt.Fatalf("%v and %v: %v", ra, rb, got)
			}
		}
	})
}

// Match data of any size ends where it stops to fit.
func TestMatched(t *testing.T) {
	b := view{list: listOf([]mailstore.UID{2, 3, 4, 8, 9, 20})}
	r := func(n ...uint32) (rs []imapwire.NumRange) {
		for i := 0; i < len(n); i += 2 {
			rs = append(rs, imapwire.NumRange{First: n[i], Last: n[i+1]})
		}
		return rs
	}
	for _, c := range []struct {
		seqs, uids []imapwire.NumRange
		want       mailstore.UID
	}{
		{nil, nil, 0},
		{r(1, 1), r(2, 2), 2},
		{r(1, 1), r(1, 1), 0},
		{r(1, 3), r(2, 4), 4},
		{r(1, 6), r(2, 4, 8, 9, 20, 20), 20},
		{r(1, 2, 4, 4, 6, 7), r(2, 3, 8, 8, 20, 21), 20},
		{r(1, 4294967295), r(1, 4294967295), 0},
		{r(1, 4294967295), r(2, 4294967295), 4},
		{r(4, 4, 6, 6), r(8, 8, 21, 21), 8},
		{r(7, 7), r(20, 20), 0},
		{r(4294967295, 4294967295), r(4294967295, 4294967295), 0},
	} {
		if got := b.matchedUID(&imapwire.QResync{MatchSeqs: c.seqs, MatchUIDs: c.uids}); got != c.want {
			t.Errorf("%v %v: %d, want %d", c.seqs, c.uids, got, c.want)
		}
	}
}

// After a restore a client may know messages and flags that the server lost. It
// receives the current state, although the counters have jumped past its own.
func TestResyncAfterLoss(t *testing.T) {
	k := newKit(t, nil)
	c := k.login("alice")
	c.fill("INBOX", 2)
	validity, modseq := "", 0
	for _, l := range c.ok("SELECT INBOX") {
		if strings.Contains(l, "[UIDVALIDITY ") {
			validity = field(l, "UIDVALIDITY ", "]")
		}
		if strings.Contains(l, "[HIGHESTMODSEQ ") {
			modseq, _ = strconv.Atoi(field(l, "HIGHESTMODSEQ ", "]"))
		}
	}
	c.conn.Close()
	k.stack.Jump(1<<20, 1<<32)
	c = k.login("alice")
	c.ok("ENABLE QRESYNC")
	reported := func(lines []string) {
		t.Helper()
		text := strings.Join(lines, "\n")
		if !strings.Contains(text, "* VANISHED (EARLIER) 3:") || strings.Count(text, " FETCH (") != 2 {
			t.Errorf("got %q", lines)
		}
	}
	reported(c.ok(fmt.Sprintf("SELECT INBOX (QRESYNC (%s %d))", validity, modseq+3)))
	reported(c.ok(fmt.Sprintf("UID FETCH 1:* (FLAGS) (CHANGEDSINCE %d VANISHED)", modseq+3)))
}

// A log of many gaps goes into several lines, and nothing of it is lost.
func TestLongVanished(t *testing.T) {
	k := newKit(t, nil)
	c := k.login("alice")
	c.ok("ENABLE QRESYNC")
	const n = 1000
	one := " {14+}\r\nSubject: x\r\n\r\n"
	for range n / 50 {
		c.ok("APPEND INBOX" + strings.Repeat(one, 50))
	}
	sel := c.ok("SELECT INBOX")
	validity := ""
	for _, l := range sel {
		if strings.Contains(l, "UIDVALIDITY") {
			validity = field(l, "UIDVALIDITY ", "]")
		}
	}
	var odd []string
	for u := 1; u < n; u += 2 {
		odd = append(odd, strconv.Itoa(u))
	}
	c.ok("UID STORE " + strings.Join(odd, ",") + ` +FLAGS.SILENT \Deleted`)
	check := func(what, mark string, lines []string) {
		t.Helper()
		var got []uint32
		for _, l := range lines {
			if strings.HasPrefix(l, mark) {
				if len(l) > 8192 {
					t.Errorf("%s: a line of %d octets", what, len(l))
				}
				got = append(got, set(t, l[len(mark):])...)
			}
		}
		if len(got) != n/2 || got[0] != 1 || got[n/2-1] != n-1 {
			t.Errorf("%s: %d messages", what, len(got))
		}
	}
	check("EXPUNGE", "* VANISHED ", c.ok("EXPUNGE"))
	check("SELECT", "* VANISHED (EARLIER) ", c.ok("SELECT INBOX (QRESYNC ("+validity+" 1))"))
	check("UID FETCH", "* VANISHED (EARLIER) ", c.ok("UID FETCH 1:* UID (CHANGEDSINCE 1 VANISHED)"))
}

// BenchmarkResync10k comes back to a mailbox of 10,000 messages of which ten
// changed and ten vanished, and to all of it.
func BenchmarkResync10k(b *testing.B) {
	_, c := filled(b, 10000)
	c.ok("ENABLE QRESYNC")
	validity, modseq := "", ""
	for _, l := range c.ok("SELECT INBOX") {
		if strings.Contains(l, "[UIDVALIDITY ") {
			validity = field(l, "UIDVALIDITY ", "]")
		}
		if strings.Contains(l, "[HIGHESTMODSEQ ") {
			modseq = field(l, "HIGHESTMODSEQ ", "]")
		}
	}
	c.ok(`UID STORE 5000:5009 +FLAGS.SILENT \Flagged`)
	c.ok(`UID STORE 7000:7009 +FLAGS.SILENT \Deleted`)
	c.ok("EXPUNGE")
	for name, since := range map[string]string{"few": modseq, "all": "1"} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				c.send("s SELECT INBOX (QRESYNC (" + validity + " " + since + "))\r\n")
				c.drain("s")
			}
		})
	}
}
