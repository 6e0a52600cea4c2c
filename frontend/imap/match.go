package imap

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	goimap "github.com/emersion/go-imap/v2"
	"golang.org/x/text/transform"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/message/fulltext"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// verdict is the result of a search key for one message.
type verdict uint8

const (
	never verdict = iota
	maybe
	yes
)

func verdictOf(b bool) verdict {
	if b {
		return yes
	}
	return never
}

// cost orders search keys by how deep they have to look.
type cost uint8

const (
	costNone    cost = iota // the UID alone
	costRow                 // flags, dates, sizes
	costSummary             // usual header fields
	costHeader              // any header field
	costBody
)

// candidate is a message being tested. Keys answer maybe if they lack data: without o
// only the row is known, and the message is read only if deep is set.
type candidate struct {
	ctx        context.Context
	row        *mailstore.Message
	recentFrom mailstore.UID
	o          *messageReader
	meter      *fairshare.Meter        // nil while a view is open
	indexed    [][]lookup.IndexVerdict // of the row's batch, by query; nil until the index has answered
	position   int                     // of the row in its batch
	deep       bool
	err        error
}

// matcher is a compiled search key.
type matcher struct {
	op      imapwire.SearchOp
	cost    cost
	kids    []*matcher
	keys    int // in all of kids, at any depth
	ranges  mailstore.UIDSet
	flag    mailstore.Flags
	keyword string
	text    string
	n       uint64
	day     int
	since   time.Time
	field   []string
	needle  fulltext.Needle
	query   int // its place in searchRun.queries plus one, or 0 if the index is not asked
}

const (
	// fewKeys is the size up to which a search evaluates a batch of rows in one go.
	fewKeys = 16
	// maxKeys bounds the keys of a search after FUZZY has split its texts into words.
	maxKeys = 20_000
)

// compileSearch prepares a search of a mailbox. It converts numbers to UIDs and decodes
// texts.
func (c *call) compileSearch(q *imapwire.Search, b *view) (*matcher, error) {
	meter := c.s.budget.Meter(c.ctx)
	defer meter.Tick()
	c.scorers, c.keys = nil, 0
	decode := func(s string) (string, error) {
		if !utf8.ValidString(s) {
			return "", &imapwire.SyntaxError{Text: "Text is not in the charset of the search"}
		}
		return s, nil
	}
	switch q.Charset {
	case "":
		// JavaMail 1.6.5 enables UTF8=ACCEPT and then sends ISO-8859-1.
		decode = func(s string) (string, error) { return string(message.DecodeCharset("", []byte(s))), nil }
	case "UTF-8", "US-ASCII":
	default:
		charset, known := message.LookupCharset(q.Charset)
		if !known {
			// RFC 9051 section 6.4.4.
			return nil, no(goimap.ResponseCodeBadCharset+" (US-ASCII UTF-8)", "Unknown charset")
		}
		decode = func(s string) (string, error) {
			decoded, _, err := transform.String(charset.NewDecoder(), s)
			return decoded, err
		}
	}
	return c.compileKey(&q.Key, b, decode, time.Now())
}

func (c *call) compileKey(k *imapwire.SearchKey, b *view, decode func(string) (string, error), now time.Time) (*matcher, error) {
	if k.Op == imapwire.SearchFuzzy {
		return c.compileFuzzy(&k.Kids[0], b, decode, now)
	}
	c.keys++
	if c.keys > maxKeys {
		return nil, no(goimap.ResponseCodeLimit, "Too many search keys")
	}
	m := &matcher{op: k.Op, cost: costRow}
	for i := range k.Kids {
		kid, err := c.compileKey(&k.Kids[i], b, decode, now)
		if err != nil {
			return nil, err
		}
		m.kids = append(m.kids, kid)
		m.keys += 1 + kid.keys
	}
	var err error
	switch k.Op {
	case imapwire.SearchAll:
		m.cost = costNone
	case imapwire.SearchAnd, imapwire.SearchOr, imapwire.SearchNot:
		m.cost = costNone
		for _, kid := range m.kids {
			m.cost = max(m.cost, kid.cost)
		}
		slices.SortStableFunc(m.kids, func(a, b *matcher) int { return cmp.Compare(a.cost, b.cost) })
	case imapwire.SearchSeq, imapwire.SearchUID:
		m.cost = costNone
		m.ranges = b.searchSet(k)
	case imapwire.SearchFlag:
		if !strings.HasPrefix(k.Text, `\`) {
			m.keyword = k.Text
			break
		}
		for _, sys := range systemFlags {
			if string(sys.name) == k.Text {
				m.flag = sys.bit
			}
		}
	case imapwire.SearchBefore, imapwire.SearchOn, imapwire.SearchSince,
		imapwire.SearchSavedBefore, imapwire.SearchSavedOn, imapwire.SearchSavedSince:
		m.day = dayOf(k.Time)
	case imapwire.SearchSentBefore, imapwire.SearchSentOn, imapwire.SearchSentSince:
		m.cost, m.day = costSummary, dayOf(k.Time)
	case imapwire.SearchYounger, imapwire.SearchOlder:
		m.since = now.Add(-time.Duration(k.Number) * time.Second)
	case imapwire.SearchLarger, imapwire.SearchSmaller, imapwire.SearchModSeq:
		m.n = k.Number
	case imapwire.SearchEmailID, imapwire.SearchThreadID:
		m.text = k.Text
	case imapwire.SearchHeader:
		m.cost, m.field = costHeader, []string{k.Field}
		m.needle, err = newNeedle(k.Text, decode)
	case imapwire.SearchBody, imapwire.SearchText:
		m.cost = costBody
		m.needle, err = newNeedle(k.Text, decode)
		if m.needle.Empty() {
			m.op, m.cost = imapwire.SearchAll, costNone
		}
	}
	return m, err
}

// searchSet turns a set in a search into UIDs. Numbers without a message match
// nothing.
func (b *view) searchSet(k *imapwire.SearchKey) mailstore.UIDSet {
	if k.Set.Saved {
		return b.saved // shared: a search may name it thousands of times
	}
	if k.Op == imapwire.SearchUID {
		return b.searchUIDs(k.Set)
	}
	var rs mailstore.UIDSet
	for _, r := range k.Set.Resolve(b.list.n) {
		if r.First <= b.list.n {
			rs = append(rs, mailstore.Range{First: b.list.at(r.First), Last: b.list.at(min(r.Last, b.list.n))})
		}
	}
	return rs
}

// searchUIDs resolves a UID set. It includes future UIDs for results with UPDATE (RFC
// 5267 section 4.3), so "5:*" matches each new message.
func (b *view) searchUIDs(set imapwire.NumSet) mailstore.UIDSet {
	last := uint32(b.list.last())
	set.Ranges = slices.Clone(set.Ranges)
	for i := range set.Ranges {
		r := &set.Ranges[i]
		if r.First == imapwire.Star {
			r.First, r.Last = r.Last, r.First
		}
		isOpenEnded := r.Last == imapwire.Star && r.First != imapwire.Star
		if isOpenEnded && (last == 0 || r.First <= last) {
			r.Last = 1<<32 - 1
		}
	}
	var rs mailstore.UIDSet
	for _, r := range set.Resolve(last) {
		rs = append(rs, mailstore.Range{First: mailstore.UID(r.First), Last: mailstore.UID(r.Last)})
	}
	return rs
}

// candidateRanges returns ranges outside of which nothing matches, if the search names
// any.
func (m *matcher) candidateRanges() (mailstore.UIDSet, bool) {
	switch m.op {
	case imapwire.SearchSeq, imapwire.SearchUID:
		return m.ranges, true
	case imapwire.SearchAnd:
		for _, k := range m.kids {
			if rs, ok := k.candidateRanges(); ok {
				return rs, true
			}
		}
	}
	return nil, false
}

// dayOf returns the date in its own zone as a sortable number (RFC 9051 section 6.4.4:
// disregarding time and zone).
func dayOf(t time.Time) int {
	y, mo, d := t.Date()
	return y*10000 + int(mo)*100 + d
}

func (m *matcher) eval(c *candidate) verdict {
	c.meter.Step()
	switch m.op {
	case imapwire.SearchAll, imapwire.SearchSaveDateSupported:
		return yes
	case imapwire.SearchAnd:
		all := yes
		for _, k := range m.kids {
			all = min(all, k.eval(c))
			if all == never {
				break
			}
		}
		return all
	case imapwire.SearchOr:
		best := never
		for _, k := range m.kids {
			best = max(best, k.eval(c))
			if best == yes {
				break
			}
		}
		return best
	case imapwire.SearchNot:
		return yes - m.kids[0].eval(c) // swaps yes and never, and keeps maybe
	case imapwire.SearchSeq, imapwire.SearchUID:
		return verdictOf(m.ranges.Contains(c.row.UID))
	}
	if m.cost >= costSummary {
		return m.evalContent(c)
	}
	return verdictOf(m.evalRow(c))
}

func (m *matcher) evalRow(c *candidate) bool {
	row := c.row
	switch m.op {
	case imapwire.SearchFlag:
		if m.keyword == "" {
			return row.Flags&m.flag != 0
		}
		for _, k := range row.Keywords {
			if strings.EqualFold(k, m.keyword) {
				return true
			}
		}
		return false
	case imapwire.SearchRecent:
		return row.UID >= c.recentFrom
	case imapwire.SearchBefore:
		return dayOf(row.InternalDate) < m.day
	case imapwire.SearchOn:
		return dayOf(row.InternalDate) == m.day
	case imapwire.SearchSince:
		return dayOf(row.InternalDate) >= m.day
	case imapwire.SearchSavedBefore:
		return dayOf(row.SaveDate) < m.day
	case imapwire.SearchSavedOn:
		return dayOf(row.SaveDate) == m.day
	case imapwire.SearchSavedSince:
		return dayOf(row.SaveDate) >= m.day
	case imapwire.SearchYounger:
		return !row.InternalDate.Before(m.since)
	case imapwire.SearchOlder:
		return !row.InternalDate.After(m.since)
	case imapwire.SearchLarger:
		return uint64(row.Size) > m.n
	case imapwire.SearchSmaller:
		return uint64(row.Size) < m.n
	case imapwire.SearchModSeq:
		return uint64(row.ModSeq) >= m.n
	case imapwire.SearchEmailID:
		return row.Content.EmailID() == m.text
	case imapwire.SearchThreadID:
		return row.Thread.ThreadID() == m.text
	}
	return false
}

func (m *matcher) evalContent(c *candidate) verdict {
	if m.query > 0 && c.indexed != nil {
		if answer := c.indexed[m.query-1][c.position]; answer != lookup.TextUnknown {
			return verdictOf(answer == lookup.TextPresent)
		}
	}
	if c.o == nil {
		return maybe
	}
	if c.err != nil {
		return never
	}
	switch m.op {
	case imapwire.SearchSentBefore, imapwire.SearchSentOn, imapwire.SearchSentSince:
		return m.matchSentDate(c)
	case imapwire.SearchHeader:
		return m.matchHeader(c)
	}
	if !c.deep {
		return maybe
	}
	c.err = c.ctx.Err()
	if c.err != nil {
		return never
	}
	zone := fulltext.Body
	if m.op == imapwire.SearchText {
		zone = fulltext.Header
	}
	found, err := m.needle.InMessage(c.ctx, c.o, zone)
	if err != nil {
		c.err = err
		return never
	}
	return verdictOf(found)
}

func (m *matcher) matchSentDate(c *candidate) verdict {
	date, ok := c.o.sum.Value("Date")
	if !ok {
		if !c.deep {
			return maybe
		}
		h, err := c.o.sharedHeader()
		if err != nil {
			c.err = err
			return never
		}
		date = message.Lookup(h, "Date")
	}
	t, ok := message.ParseDate(date)
	if !ok {
		t = c.row.InternalDate // RFC 5256 section 2.2
	}
	day := dayOf(t)
	switch m.op {
	case imapwire.SearchSentBefore:
		return verdictOf(day < m.day)
	case imapwire.SearchSentOn:
		return verdictOf(day == m.day)
	}
	return verdictOf(day >= m.day)
}

func (m *matcher) matchHeader(c *candidate) verdict {
	if m.needle.InField(c.o.content.Prefix, m.field[0]) {
		return yes
	}
	buf := summaryBuffers.Get().(*[]byte)
	defer summaryBuffers.Put(buf)
	if block, ok := c.o.sum.AppendFields((*buf)[:0], m.field); ok {
		return verdictOf(m.needle.InField(block, m.field[0]))
	}
	if !c.deep {
		return maybe
	}
	h, err := c.o.sharedHeader()
	if err != nil {
		c.err = err
		return never
	}
	return verdictOf(m.needle.InField(h, m.field[0]))
}

// summaryBuffers pools the buffers for reading summary fields.
var summaryBuffers = sync.Pool{New: func() any {
	b := make([]byte, 64<<10)
	return &b
}}

func newNeedle(s string, decode func(string) (string, error)) (fulltext.Needle, error) {
	s, err := decode(s)
	if err != nil {
		return fulltext.Needle{}, &imapwire.SyntaxError{Text: "Text is not in the charset of the search"}
	}
	return fulltext.NewNeedle(s), nil
}
