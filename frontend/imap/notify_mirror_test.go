package imap

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

// overview is a client's picture of all mailboxes, built from NOTIFY responses.
type overview struct {
	t     *testing.T
	boxes map[string]map[string]int // what STATUS says, by name
	subs  map[string]bool
	log   []string
}

func (o *overview) fail(format string, args ...any) {
	o.t.Helper()
	o.t.Fatalf("%s\n%s", fmt.Sprintf(format, args...), strings.Join(o.log[max(0, len(o.log)-60):], "\n"))
}

func (o *overview) took(lines []string) {
	o.t.Helper()
	for _, l := range lines {
		o.log = append(o.log, "S: "+l)
		if rest, ok := strings.CutPrefix(l, "* LIST ("); ok {
			attr, rest, _ := strings.Cut(rest, `) "/" `)
			name, rest, _ := strings.Cut(rest, " ")
			if rest != "" {
				o.rename(between(rest, `("OLDNAME" (`, ")"), name)
			}
			if strings.Contains(attr, `\NonExistent`) {
				delete(o.boxes, name)
			} else if o.boxes[name] == nil {
				o.boxes[name] = map[string]int{}
			}
			if delete(o.subs, name); strings.Contains(attr, `\Subscribed`) {
				o.subs[name] = true
			}
		}
		if rest, ok := strings.CutPrefix(l, "* STATUS "); ok {
			name, rest, _ := strings.Cut(rest, " ")
			if o.boxes[name] == nil {
				o.fail("there is no %s", name)
			}
			words := strings.Fields(strings.Trim(rest, "()"))
			for i := 0; i < len(words); i += 2 {
				n, err := strconv.Atoi(words[i+1])
				if err != nil {
					o.t.Fatal(l)
				}
				o.boxes[name][words[i]] = n
			}
		}
	}
}

// rename moves a mailbox and its inferiors.
func (o *overview) rename(from, to string) {
	moved := map[string]map[string]int{}
	for name, b := range o.boxes {
		if name == from || strings.HasPrefix(name, from+"/") {
			moved[to+name[len(from):]] = b
			delete(o.boxes, name)
		}
	}
	maps.Copy(o.boxes, moved)
}

func (o *overview) String() string {
	var out []string
	for name, b := range o.boxes {
		// Unreported values default to those of an empty mailbox.
		out = append(out, fmt.Sprintf("%s:%d,%d,%d", name, b["MESSAGES"], max(1, b["UIDNEXT"]), b["UNSEEN"]))
	}
	slices.Sort(out)
	return fmt.Sprint(out, slices.Sorted(maps.Keys(o.subs)))
}

func (c *client) overview(t *testing.T) *overview {
	o := &overview{t: t, boxes: map[string]map[string]int{}, subs: map[string]bool{}}
	o.took(c.ok(`LIST "" * RETURN (SUBSCRIBED STATUS (MESSAGES UIDNEXT UNSEEN))`))
	o.took(c.ok(`LIST (SUBSCRIBED) "" *`))
	return o
}

// A client that relies only on NOTIFY has the correct mailboxes and names, whatever
// another client does between updates.
func TestNotifyMirror(t *testing.T) {
	testkit.MarkSlow(t)
	seed := rand.Uint64()
	t.Log("seed", seed)
	k := newKit(t, nil)
	for round, user := range []string{"alice", "bob", "carol"} {
		r := rand.New(rand.NewPCG(seed, uint64(round)))
		c, d := k.login(user), k.login(user)
		o := c.overview(t)
		o.took(c.ok("NOTIFY SET (PERSONAL (MessageNew MessageExpunge FlagChange MailboxName SubscriptionChange))"))
		name := func() string {
			n := string("abc"[r.IntN(3)])
			for r.IntN(2) == 0 && len(n) < 5 {
				n += "/" + string("ab"[r.IntN(2)])
			}
			return n
		}
		for range 250 {
			for range 1 + r.IntN(5) {
				from, to := name(), name()
				if r.IntN(4) == 0 {
					if _, tagged := d.do("SELECT " + from); strings.HasPrefix(tagged, "OK") {
						o.log = append(o.log, "  in "+from)
						d.do([]string{`UID STORE 1:* +FLAGS (\Seen)`, `UID STORE 1:2 -FLAGS (\Seen)`, "UID MOVE 1:2 " + to, "UID COPY 1:* " + to}[r.IntN(4)])
						d.ok("UNSELECT")
					}
					continue
				}
				cmd := []string{"CREATE " + to, "DELETE " + from, "RENAME " + from + " " + to, "RENAME " + from + " " + to,
					"SUBSCRIBE " + to, "UNSUBSCRIBE " + from, "APPEND " + to + " {4+}\r\nabc\n"}[r.IntN(7)]
				_, tagged := d.do(cmd)
				o.log = append(o.log, "  other: "+cmd+": "+tagged)
			}
			o.await(c, d.overview(t).String())
		}
		c.conn.Close()
		d.conn.Close()
	}
}

// Two renames can leave a new, empty mailbox under the old name of a full one.
// The client must get a STATUS for it, or it keeps the old counts.
func TestNotifyRenameCycle(t *testing.T) {
	k := newKit(t, nil)
	c, d := k.login("alice"), k.login("alice")
	d.ok("CREATE a")
	d.ok("CREATE c")
	d.ok("APPEND a {4+}\r\nabc\n")
	o := c.overview(t)
	o.took(c.ok("NOTIFY SET (PERSONAL (MessageNew MessageExpunge FlagChange MailboxName))"))
	// An unfinished command holds back notifications.
	c.send("x SELECT {5}\r\n")
	if s := c.line(); s != "+ Ready" {
		t.Fatal(s)
	}
	for _, cmd := range []string{"RENAME a t", "RENAME c a/x", "RENAME t c"} {
		d.ok(cmd)
	}
	c.send("INBOX\r\n")
	lines, _ := c.until("x")
	o.took(lines)
	o.await(c, d.overview(t).String())
}

// await reads notifications until the overview equals want.
func (o *overview) await(c *client, want string) {
	o.t.Helper()
	for end := time.Now().Add(clientWait); ; {
		o.took(c.ok("NOOP"))
		if o.String() == want {
			return
		}
		if time.Now().After(end) {
			o.fail("known %s\nthere %s", o, want)
		}
	}
}

// The new holder of a name is reported after the rename of the old one.
func TestNotifyNameTakenAgain(t *testing.T) {
	k := newKit(t, nil)
	c, d := k.login("alice"), k.login("alice")
	d.ok("CREATE a")
	d.ok("CREATE b")
	c.ok("NOTIFY SET (PERSONAL (MailboxName))")
	// No notifications are sent during a command.
	reported := func(do ...string) []string {
		t.Helper()
		c.send("x SELECT {5}\r\n")
		if s := c.line(); s != "+ Ready" {
			t.Fatal(s)
		}
		for _, cmd := range do {
			d.ok(cmd)
		}
		c.send("INBOX\r\n")
		c.until("x")
		return c.ok("NOOP")
	}
	for _, x := range []struct {
		do   string
		want []string
	}{
		{"RENAME a z,CREATE a", []string{`z ("OLDNAME" (a))`, "a"}},
		{"RENAME b y,RENAME a b", []string{`y ("OLDNAME" (b))`, `b ("OLDNAME" (a))`}},
		// They change places: no order of renames says so.
		{"RENAME y t,RENAME z y,RENAME t z", []string{`y ("OLDNAME" (z))`, "y", "z"}},
	} {
		for i := range x.want {
			x.want[i] = `* LIST (\HasNoChildren) "/" ` + x.want[i]
		}
		if got := reported(strings.Split(x.do, ",")...); !slices.Equal(got, x.want) {
			t.Errorf("%s: %q", x.do, got)
		}
	}
}
