package imap

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// expand turns a set of RFC 9051 into numbers, in its order.
func expand(t *testing.T, set string) (out []int) {
	t.Helper()
	if set == "" {
		return nil
	}
	for r := range strings.SplitSeq(set, ",") {
		a, b, ok := strings.Cut(r, ":")
		if !ok {
			b = a
		}
		first, err1 := strconv.Atoi(a)
		last, err2 := strconv.Atoi(b)
		if err1 != nil || err2 != nil {
			t.Fatal(set)
		}
		for n := first; n <= last; n++ {
			out = append(out, n)
		}
	}
	return out
}

var contextChange = regexp.MustCompile(`^\* ESEARCH \(TAG "(\w+)"\) UID (ADDTO|REMOVEFROM) \(([^)]*)\)$`)

// followed are searches whose results a client follows, by their tags.
var followed = map[string]string{
	"unseen":  "UID SEARCH RETURN (%s) UNSEEN",
	"flagged": "UID SEARCH RETURN (%s) FLAGGED SUBJECT x",
	"subject": "UID SORT RETURN (%s) (SUBJECT REVERSE SIZE) UTF-8 UNDELETED",
	"size":    "UID SORT RETURN (%s) (SIZE) UTF-8 ALL",
}

// picture is client a's copy of its search results, built only from updates while
// clients a and b change the mailbox.
type picture struct {
	t        *testing.T
	a, b     *client
	box      string
	results  map[string][]int
	total    int // messages that were appended
	reported int // changes
}

func newPicture(t *testing.T, a, b *client, box string) *picture {
	t.Helper()
	m := &picture{t: t, a: a, b: b, box: box, results: map[string][]int{}}
	a.ok("SELECT " + box)
	b.ok("SELECT " + box)
	for tag, s := range followed {
		a.send(tag + " " + fmt.Sprintf(s, "UPDATE ALL") + "\r\n")
		if lines, s := a.until(tag); !strings.HasPrefix(s, "OK") || len(lines) != 1 {
			t.Fatal(lines, s)
		}
	}
	return m
}

// take applies the changes in the responses.
func (m *picture) take(lines []string) {
	m.t.Helper()
	for _, l := range lines {
		f := contextChange.FindStringSubmatch(l)
		if f == nil {
			continue
		}
		m.reported++
		list := m.results[f[1]]
		pairs := strings.Fields(f[3])
		for i := 0; i+1 < len(pairs); i += 2 {
			at, err := strconv.Atoi(pairs[i])
			if err != nil {
				m.t.Fatal(l)
			}
			for j, u := range expand(m.t, pairs[i+1]) {
				has := slices.Index(list, u)
				switch {
				case f[2] == "ADDTO" && has >= 0, f[2] == "REMOVEFROM" && (has < 0 || at > 0 && has != at-1):
					m.t.Fatalf("%s: has %v", l, list)
				case f[2] == "REMOVEFROM":
					list = slices.Delete(list, has, has+1)
				case at > 0:
					list = slices.Insert(list, at-1+j, u)
				default:
					list = append(list, u)
					slices.Sort(list)
				}
			}
		}
		m.results[f[1]] = list
	}
}

// change lets one client make a change and delivers all updates to a. choose returns a
// number below n.
func (m *picture) change(choose func(n int) int) {
	m.t.Helper()
	m.act(choose)
	m.settle()
}

// settle delivers all pending updates to a.
func (m *picture) settle() {
	m.t.Helper()
	m.b.ok("NOOP")
	m.take(m.a.ok("NOOP"))
	m.take(m.a.ok("NOOP"))
}

// act has one of the clients do something.
func (m *picture) act(choose func(n int) int) {
	m.t.Helper()
	who := m.b
	if choose(3) == 0 {
		who = m.a
	}
	var lines []string
	switch op := choose(8); {
	case op < 3 || m.total == 0:
		raw := fmt.Sprintf("Subject: %s %d\r\n\r\n%s", strings.Repeat("x", choose(2)), choose(9), strings.Repeat("y", choose(50)))
		lines = who.ok(fmt.Sprintf("APPEND %s {%d+}\r\n%s", m.box, len(raw), raw))
		m.total++
	case op == 3:
		lines = who.ok("EXPUNGE")
	default:
		flag := []string{`\Seen`, `\Flagged`, `\Deleted`}[choose(3)]
		u := 1 + choose(m.total)
		lines = who.ok(fmt.Sprintf("UID STORE %d:%d %cFLAGS%s (%s)", u, u+choose(3), "+-"[choose(2)], []string{"", ".SILENT"}[choose(2)], flag))
	}
	if who == m.a {
		m.take(lines)
	}
}

// check compares with what new searches find.
func (m *picture) check() {
	m.t.Helper()
	for tag, s := range followed {
		lines := m.a.ok(fmt.Sprintf(s, "ALL"))
		_, set, _ := strings.Cut(lines[0], " ALL ")
		if got, want := m.results[tag], expand(m.t, set); !slices.Equal(got, want) {
			m.t.Fatalf("%s: told %v, there is %v", tag, got, want)
		}
	}
}

// TestContextMirror checks that results built from updates always equal a new search.
func TestContextMirror(t *testing.T) {
	k := newKit(t, nil)
	m := newPicture(t, k.login("alice"), k.login("alice"), "INBOX")
	rnd := rand.New(rand.NewPCG(5267, 2))
	for range 150 {
		m.change(rnd.IntN)
		m.check()
	}
	if m.reported < 100 {
		t.Fatalf("told %d changes", m.reported)
	}
}

// TestContextHeldBack is TestContextMirror with new messages announced while expunges
// are held back.
func TestContextHeldBack(t *testing.T) {
	k := newKit(t, nil)
	m := newPicture(t, k.login("alice"), k.login("alice"), "INBOX")
	rnd := rand.New(rand.NewPCG(5267, 3))
	for range 80 {
		for range 4 {
			m.act(rnd.IntN)
			lines, _ := m.a.do("SEARCH 1")
			m.take(lines)
		}
		m.settle()
		m.check()
	}
}

// FuzzUpdates is TestContextMirror with changes that the fuzzer chooses.
func FuzzUpdates(f *testing.F) {
	f.Add([]byte{1, 0, 1, 2, 3, 1, 5, 1, 0, 0, 0, 1, 4})
	k := newKit(f, nil)
	a, b := k.login("alice"), k.login("alice")
	n := 0
	f.Fuzz(func(t *testing.T, in []byte) {
		if len(in) > 200 {
			return
		}
		a.t, b.t = t, t
		n++
		box := fmt.Sprintf("m%d", n)
		a.ok("CREATE " + box)
		m := newPicture(t, a, b, box)
		for len(in) > 0 {
			m.change(func(n int) int {
				if len(in) == 0 {
					return 0
				}
				c := int(in[0]) % n
				in = in[1:]
				return c
			})
		}
		m.check()
		b.ok("UNSELECT")
		a.ok("UNSELECT")
		a.ok("DELETE " + box)
	})
}
