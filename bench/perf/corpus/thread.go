package corpus

import (
	"bytes"
	"fmt"
	"strings"
)

// Threads are interleaved within blocks of consecutive messages, so a message's
// position in its thread depends only on its block.
const (
	block   = 64
	threads = 12 // in a block; some are long, some are one post
)

// thread returns the thread of message i.
func (c *Corpus) thread(i int) int {
	r := c.rng(i, 10)
	// The lower of two makes the first threads longer.
	return i/block*threads + min(r.n(threads), r.n(threads))
}

// parent is the message that i answers, or -1 when it begins a thread.
func (c *Corpus) parent(i int) int {
	t := c.thread(i)
	var before [block]int
	n := 0
	for k := i / block * block; k < i; k++ {
		if c.thread(k) == t {
			before[n] = k
			n++
		}
	}
	if n == 0 {
		return -1
	}
	// Most replies go to the newest posts.
	r := c.rng(i, 11)
	return before[max(0, n-1-r.n(3))]
}

// listOf gives a thread its list, its language and its subject.
func (c *Corpus) listOf(t int) (address string, v *vocab, subj string) {
	r := rng(mixBits(c.seed ^ mixBits(uint64(t)+0x7468)))
	l := r.n(24) // the number of lists
	lr := rng(mixBits(c.seed ^ mixBits(uint64(l)+0x6c69)))
	v = pickLanguage(&lr)
	word := toASCII(v.words[100+lr.n(1000)])
	return word + "@lists." + v.asciiHosts()[0], v, "[" + word + "] " + subject(&r, v)
}

// listMessage is a message of the list mix.
func (c *Corpus) listMessage(i int) []byte {
	list, v, subj := c.listOf(c.thread(i))
	r := c.rng(i, 0)
	d := pickEncoding(&r, v)
	if d.cte != "8bit" && d.cte != "7bit" {
		// Quotations are of plain text.
		d = body{utf8Plain, "UTF-8", "8bit"}
	}
	e := &envelope{
		id:      c.messageID(i, v),
		date:    sentAt(c.seed, i),
		from:    c.author(i, v),
		to:      []person{{listName(list), list}},
		subject: subj,
		list:    list,
	}
	parent := c.parent(i)
	if parent >= 0 {
		e.inReplyTo = c.messageID(parent, v)
		for p := parent; p >= 0 && len(e.references) < 12; p = c.parent(p) {
			e.references = append([]string{c.messageID(p, v)}, e.references...)
		}
		e.subject = "Re: " + subj
		e.cc = []person{c.author(parent, v)}
	}
	b := e.appendHeaders(make([]byte, 0, 12<<10), &r, v, d.form)
	b = fmt.Appendf(b, "Content-Type: text/plain; charset=%s; format=flowed\r\nContent-Transfer-Encoding: %s\r\n\r\n", d.charset, d.cte)
	if parent >= 0 {
		who := c.author(parent, v)
		b = fmt.Appendf(b, "%s, %s %s:\r\n", sentAt(c.seed, parent).Format("2006-01-02 15:04"), who.address, v.re)
		if grand := c.parent(parent); grand >= 0 && r.n(2) == 0 {
			b = appendQuote(b, c.ownText(grand, v), "> > ", 1+r.n(8))
		}
		b = appendQuote(b, c.ownText(parent, v), "> ", 2+r.n(30))
		b = append(b, "\r\n"...)
	}
	b = append(b, c.ownText(i, v)...)
	b = fmt.Appendf(b, "\r\n-- \r\n%s\r\n", e.from.address)
	return b
}

func listName(address string) string {
	name, _, _ := strings.Cut(address, "@")
	return name + " list"
}

// author returns the author of message i.
func (c *Corpus) author(i int, v *vocab) person {
	r := c.rng(i, 12)
	return v.person(&r)
}

// ownText is the text that message i adds to its thread.
func (c *Corpus) ownText(i int, v *vocab) []byte {
	r := c.rng(i, 13)
	p := newPen(r, v, utf8Plain, nil)
	p.writeProse(r.logBetween(500, 5000))
	return p.b
}

// appendQuote appends the first lines of text, each after a mark.
func appendQuote(b, text []byte, mark string, lines int) []byte {
	for range lines {
		line, rest, ok := bytes.Cut(text, []byte("\r\n"))
		if !ok {
			break
		}
		b = append(append(append(b, mark...), line...), "\r\n"...)
		text = rest
	}
	return b
}
