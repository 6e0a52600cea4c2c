package imap

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"altmail.se/altmail/frontend/imap/imapwire"
)

// failer is of testing.T and rapid.T.
type failer interface {
	Helper()
	Fatal(...any)
	Fatalf(string, ...any)
}

// mirror is a client that keeps a copy of a mailbox strictly by RFC 7162 section 6,
// using only the server's responses.
type mirror struct {
	t        failer
	validity string
	modseq   uint64
	flags    map[uint32]string // by UID

	c      *client  // nil while it is away
	order  []uint32 // by sequence number
	exists int
	stored func(string) string // what a STORE with .SILENT does to flags
}

func (m *mirror) clone() *mirror {
	n := *m
	n.flags, n.c, n.order = maps.Clone(m.flags), nil, nil
	return &n
}

// took works off the responses of a command that ended well or not.
func (m *mirror) took(lines []string, tagged string) {
	m.t.Helper()
	var shown, code uint64
	for _, l := range append(lines, "* "+tagged) {
		if _, rest, ok := strings.Cut(l, "[HIGHESTMODSEQ "); ok {
			code = number(m.t, rest[:strings.IndexByte(rest, ']')])
		}
		f := strings.Fields(l)
		switch {
		case f[1] == "OK" || f[1] == "NO":
		case len(f) > 2 && f[2] == "EXPUNGE":
			m.t.Fatalf("%s in a session with QRESYNC", l)
		case f[1] == "VANISHED" && f[2] == "(EARLIER)":
			for _, u := range set(m.t, f[3]) {
				if slices.Contains(m.order, u) {
					m.t.Fatalf("%s, but it is there: %d", l, m.order)
				}
				delete(m.flags, u)
			}
		case f[1] == "VANISHED":
			for _, u := range set(m.t, f[2]) {
				for len(m.order) < m.exists {
					m.order = append(m.order, 0)
				}
				i := slices.Index(m.order, u)
				if i < 0 {
					i = m.unknown(u)
				}
				if i < 0 {
					m.t.Fatalf("%s, but there are %d", l, m.order)
				}
				m.order = slices.Delete(m.order, i, i+1)
				m.exists--
				delete(m.flags, u)
			}
		case len(f) > 2 && f[2] == "EXISTS":
			if n := int(number(m.t, f[1])); n >= m.exists {
				m.exists = n
			} else {
				m.t.Fatalf("%s after %d", l, m.exists)
			}
		case len(f) > 2 && f[2] == "FETCH":
			shown = max(shown, m.fetched(l, int(number(m.t, f[1]))))
		}
	}
	if code != 0 {
		m.modseq = code
	} else if shown > m.modseq {
		m.modseq = shown
	}
}

// unknown returns where a message is that it did not get to know: behind all with
// lower UIDs, or -1.
func (m *mirror) unknown(uid uint32) int {
	from := 0
	for i, u := range m.order {
		if u != 0 && u < uid {
			from = i + 1
		}
	}
	if from < len(m.order) && m.order[from] == 0 {
		return from
	}
	return -1
}

// fetched takes a FETCH response and returns its MODSEQ.
func (m *mirror) fetched(l string, seq int) uint64 {
	m.t.Helper()
	uid := uint32(number(m.t, field(l, "UID ", " )")))
	if seq > m.exists || seq < 1 {
		m.t.Fatalf("%s, but there are %d messages", l, m.exists)
	}
	for len(m.order) < m.exists {
		m.order = append(m.order, 0)
	}
	if old := m.order[seq-1]; old != 0 && old != uid {
		m.t.Fatalf("%s, but that number is of UID %d", l, old)
	}
	reported := strings.Contains(l, "FLAGS (")
	if _, known := m.flags[uid]; known || reported {
		m.order[seq-1] = uid // else news asks for it
	}
	if reported {
		words := strings.Fields(field(l, "FLAGS (", ")"))
		words = slices.DeleteFunc(words, func(w string) bool { return w == `\Recent` })
		slices.Sort(words)
		m.flags[uid] = strings.Join(words, " ")
	} else if old, known := m.flags[uid]; known && m.stored != nil {
		m.flags[uid] = m.stored(old)
	}
	return number(m.t, field(l, "MODSEQ (", ")"))
}

func field(l, before, ends string) string {
	_, rest, _ := strings.Cut(l, before)
	if i := strings.IndexAny(rest, ends); i >= 0 {
		rest = rest[:i]
	}
	return rest
}

func number(t failer, s string) uint64 {
	t.Helper()
	n, err := strconv.ParseUint(s, 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func set(t failer, s string) (out []uint32) {
	t.Helper()
	for _, r := range strings.Split(s, ",") {
		a, b, ok := strings.Cut(r, ":")
		if !ok {
			b = a
		}
		for u := number(t, a); u <= number(t, b); u++ {
			out = append(out, uint32(u))
		}
	}
	return out
}

func (m *mirror) do(cmd string) {
	m.t.Helper()
	lines, tagged := m.c.do(cmd)
	if strings.HasPrefix(tagged, "BAD") {
		m.t.Fatalf("%s: %s", cmd, tagged)
	}
	m.took(lines, tagged)
	m.news()
}

// news fetches what EXISTS announced: nothing of it is known yet.
func (m *mirror) news() {
	m.t.Helper()
	for len(m.order) < m.exists {
		m.order = append(m.order, 0)
	}
	if i := slices.Index(m.order, 0); i >= 0 {
		lines, tagged := m.c.do(fmt.Sprintf("FETCH %d:%d (UID FLAGS MODSEQ)", i+1, m.exists))
		m.took(lines, tagged)
	}
}

// open comes back. form chooses how much the client says of what it knows.
func (m *mirror) open(k *kit, box, verb string, form int) {
	m.t.Helper()
	m.c = k.login("alice")
	m.c.ok("ENABLE QRESYNC")
	m.exists, m.order = 0, nil
	param := ""
	known := slices.Sorted(maps.Keys(m.flags))
	if m.modseq > 0 {
		param = fmt.Sprintf(" (QRESYNC (%s %d", m.validity, m.modseq)
		if form&1 != 0 && len(known) > 0 {
			param += " " + wireSet(known)
		}
		if form&2 != 0 && len(known) > 0 {
			var seqs, uids []uint32
			for i := 0; i < len(known); i += 1 + form>>2 {
				seqs, uids = append(seqs, uint32(i+1)), append(uids, known[i])
			}
			param += " (" + wireSet(seqs) + " " + wireSet(uids) + ")"
		}
		param += "))"
	}
	lines, tagged := m.c.do(verb + " " + box + param)
	if !strings.HasPrefix(tagged, "OK") {
		m.t.Fatalf("%s%s: %s", verb, param, tagged)
	}
	for _, l := range lines {
		if strings.Contains(l, "[UIDVALIDITY ") {
			v := field(l, "UIDVALIDITY ", "]")
			if m.validity != "" && v != m.validity {
				m.t.Fatal("UIDVALIDITY changed")
			}
			m.validity = v
		}
	}
	m.took(lines, tagged)
	// The old messages are known now; the rest have greater UIDs (section 6, d 2).
	for len(m.order) < m.exists {
		m.order = append(m.order, 0)
	}
	lines, tagged = m.c.do("UID SEARCH ALL")
	for _, l := range lines {
		if rest, ok := strings.CutPrefix(l, "* SEARCH"); ok {
			for i, f := range strings.Fields(rest) {
				m.order[i] = uint32(number(m.t, f))
			}
		}
	}
	m.took(nil, tagged)
	for i, u := range m.order {
		if _, ok := m.flags[u]; !ok && u != 0 {
			if i > 0 && len(known) > 0 && u < known[len(known)-1] {
				m.t.Fatalf("UID %d is new, but the client knew %d", u, known)
			}
			lines, tagged := m.c.do(fmt.Sprintf("UID FETCH %d (FLAGS MODSEQ)", u))
			m.took(lines, tagged)
		}
	}
}

// stored returns what flags are after a STORE.
func stored(old, how, by string) string {
	had, args := strings.Fields(old), strings.Fields(by)
	var now []string
	switch how[0] {
	case '+':
		now = append(had, args...)
	case '-':
		now = slices.DeleteFunc(had, func(f string) bool { return slices.Contains(args, f) })
	default:
		now = args
	}
	slices.Sort(now)
	return strings.Join(slices.Compact(now), " ")
}

func (m *mirror) leave() {
	m.c.conn.Close()
	m.c, m.order, m.exists = nil, nil, 0
}

func wireSet(ns []uint32) string {
	var b imapwire.SetBuilder
	for _, n := range ns {
		b.Add(n)
	}
	return string(imapwire.AppendSet(nil, b.Ranges))
}

// truth is what a client without a past sees.
func truth(t failer, k *kit, box string) map[uint32]string {
	m := &mirror{t: t, flags: map[uint32]string{}}
	m.c = k.login("alice")
	defer m.c.conn.Close()
	m.c.ok("ENABLE CONDSTORE")
	lines, tagged := m.c.do("EXAMINE " + box)
	m.took(lines, tagged)
	if m.exists > 0 {
		lines, tagged = m.c.do("UID FETCH 1:* (FLAGS MODSEQ)")
		m.took(lines, tagged)
	}
	return m.flags
}
