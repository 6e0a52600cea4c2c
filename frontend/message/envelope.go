package message

import (
	"bytes"
	"math"
)

// maxAddresses bounds each address list of an envelope: two bytes of a header
// can become an Address of 96.
const maxAddresses = 10_000

// Address is one address of an ENVELOPE (RFC 9051 section 7.5.2). A group is
// an address with a nil Host and the group's name as Mailbox, its members, and
// an address with neither. An address that lacks its mailbox or host has an
// empty one: nil is only for the group marks.
type Address struct{ Name, Route, Mailbox, Host []byte }

// Envelope is the ENVELOPE of a message. A nil value is an absent field. From, Sender
// and ReplyTo are as in the header; AppendEnvelope applies the defaults for the last
// two. Values point into the header or the Envelope's buffer and are valid until its
// next use.
type Envelope struct {
	Date, Subject, InReplyTo, MessageID []byte

	From, Sender, ReplyTo, To, Cc, Bcc []Address

	arena []byte
	seen  uint16
}

// Reset empties the envelope and keeps its memory.
func (e *Envelope) Reset() {
	*e = Envelope{
		From:    e.From[:0],
		Sender:  e.Sender[:0],
		ReplyTo: e.ReplyTo[:0],
		To:      e.To[:0],
		Cc:      e.Cc[:0],
		Bcc:     e.Bcc[:0],
		arena:   e.arena[:0],
	}
}

// FromHeader fills the envelope from a header block, of which it looks at the
// first MiB.
func (e *Envelope) FromHeader(header []byte) {
	e.Reset()
	for f := range Fields(header) {
		if id := fieldID(f.Name); id != 0 && id <= lastEnvelope {
			e.setField(id, f.Value)
		}
	}
}

// setField records one field. The first of duplicate fields wins, but recipient fields are
// merged (RFC 5322 section 4.5 allows them in old messages).
func (e *Envelope) setField(id byte, value []byte) {
	first := e.seen&(1<<id) == 0
	e.seen |= 1 << id
	var text *[]byte
	var list *[]Address
	switch id {
	case fieldDate:
		text = &e.Date
	case fieldSubject:
		text = &e.Subject
	case fieldInReplyTo:
		text = &e.InReplyTo
	case fieldMessageID:
		text = &e.MessageID
	case fieldFrom:
		list = &e.From
	case fieldSender:
		list = &e.Sender
	case fieldReplyTo:
		list = &e.ReplyTo
	case fieldTo:
		list, first = &e.To, true
	case fieldCc:
		list, first = &e.Cc, true
	case fieldBcc:
		list, first = &e.Bcc, true
	}
	switch {
	case !first:
	case text != nil:
		*text, e.arena = unfold(e.arena, value)
	case list != nil:
		*list, e.arena = appendAddresses(*list, e.arena, value, maxAddresses)
	}
}

// ParseAddresses reads an address list leniently: it takes what can be
// understood and never fails.
func ParseAddresses(value []byte) []Address {
	list, _ := appendAddresses(nil, nil, value, math.MaxInt)
	return list
}

// FirstAddresses is ParseAddresses for as many addresses as an envelope holds.
func FirstAddresses(value []byte) []Address {
	list, _ := appendAddresses(nil, nil, value, maxAddresses)
	return list
}

// Domain returns the domain at the start of b, the text after the "@" of an address,
// without white space and comments.
func Domain(b []byte) []byte {
	p := addrParser{scanner: scanner{b: b}}
	return p.readDomain()
}

// addrParser reads an address list (RFC 5322 section 3.4, with the obsolete
// syntax of 4.4 and what mailers really send). Texts that are not a plain run
// of the header are built in arena.
type addrParser struct {
	scanner
	out   []Address
	arena []byte
	// comment is the last comment seen in the current address: old mailers
	// put the name there.
	comment []byte
	inGroup bool
}

func appendAddresses(out []Address, arena, value []byte, limit int) ([]Address, []byte) {
	p := addrParser{scanner: scanner{b: value}, out: out, arena: arena}
	for p.i < len(p.b) && len(p.out) < limit {
		p.readAddress()
	}
	if p.inGroup {
		p.out = append(p.out, Address{})
	}
	return p.out, p.arena
}

// Byte classes in an address list: atom character, white space, start of a quoted
// string or comment, and end of a run of words.
const (
	classAtom = iota
	classSpace
	classOpen
	classSpecial
)

var addrClass = func() (t [256]uint8) {
	for _, c := range " \t\r\n" {
		t[c] = classSpace
	}
	for _, c := range "\"(" {
		t[c] = classOpen
	}
	for _, c := range ",;:<>@" {
		t[c] = classSpecial
	}
	return t
}()

// skipCFWS skips white space and comments, and saves the last comment.
func (p *addrParser) skipCFWS() {
	for p.i < len(p.b) {
		switch c := p.b[p.i]; {
		case isSpace(c):
			p.i++
		case c == '(':
			start := p.i + 1
			p.skipComment()
			end := p.i
			if end > start && p.b[end-1] == ')' {
				end--
			}
			p.comment = p.b[start:end]
		default:
			return
		}
	}
}

func (p *addrParser) skipComment() {
	depth := 0
	for p.i < len(p.b) {
		c := p.b[p.i]
		p.i++
		switch c {
		case '\\':
			p.i = min(p.i+1, len(p.b))
		case '(':
			depth++
		case ')':
			depth--
			if depth == 0 {
				return
			}
		}
	}
}

// textSince returns the arena's bytes from start on.
func (p *addrParser) textSince(start int) []byte {
	return p.arena[start:len(p.arena):len(p.arena)]
}

// readPhrase reads atoms and quoted strings up to a special, joined by one space
// where white space stood between them, into the arena. lastWord is where the
// last of them begins.
func (p *addrParser) readPhrase() (text []byte, lastWord int) {
	start := len(p.arena)
	for {
		before := p.i
		p.skipCFWS()
		if p.i >= len(p.b) || addrClass[p.b[p.i]] == classSpecial {
			return p.textSince(start), lastWord
		}
		if p.i > before && len(p.arena) > start {
			p.arena = append(p.arena, ' ')
			lastWord = len(p.arena) - start
		}
		if p.isNextByte('"') {
			p.copyQuoted()
		} else {
			p.copyAtom()
		}
	}
}

// copyQuoted reads a quoted string and adds its content to the arena. An unclosed one runs to the
// end.
func (p *addrParser) copyQuoted() {
	p.i++
	start := p.i
	for p.i < len(p.b) && p.b[p.i] != '"' {
		if p.b[p.i] == '\\' {
			p.i++
		}
		p.i++
	}
	p.i = min(p.i, len(p.b))
	p.arena = appendUnquoted(p.arena, p.b[start:p.i])
	if p.isNextByte('"') {
		p.i++
	}
}

// copyAtom reads an atom and adds it to the arena without its NULs.
func (p *addrParser) copyAtom() {
	start := p.i
	p.skipAtom()
	atom := p.b[start:p.i]
	for {
		nul := bytes.IndexByte(atom, 0)
		if nul < 0 {
			break
		}
		p.arena = append(p.arena, atom[:nul]...)
		atom = atom[nul+1:]
	}
	p.arena = append(p.arena, atom...)
}

func (p *addrParser) skipAtom() {
	for p.i < len(p.b) && addrClass[p.b[p.i]] == classAtom {
		p.i++
	}
}

// readAddress reads one address, group start or group end, and its separator.
func (p *addrParser) readAddress() {
	p.comment = nil
	start := len(p.arena)
	begin := p.i
	text, lastWord := p.readPhrase()
	if p.i >= len(p.b) {
		p.emitBareWords(text)
		return
	}
	switch c := p.b[p.i]; c {
	case ',', '>':
		p.i++
		p.emitBareWords(text)
	case ';':
		p.i++
		p.emitBareWords(text)
		if p.inGroup {
			p.inGroup = false
			p.out = append(p.out, Address{})
		}
	case ':':
		p.i++
		if !p.inGroup {
			p.inGroup = true
			if text == nil {
				text = emptyNotNil // nil would mark the end of a group
			}
			p.out = append(p.out, Address{Mailbox: text})
		}
	case '<':
		p.i++
		p.readAngleAddr(text)
	case '@':
		p.i++
		name, local := p.splitLocalPart(text, start, lastWord)
		host := p.readDomain()
		p.skipCFWS()
		if p.isNextByte('<') {
			// An address as the display name of an address, without the quotes
			// it would need.
			name := Unfold(p.b[begin:p.i:p.i])
			p.i++
			p.readAngleAddr(name)
			return
		}
		p.emitAddress(name, nil, local, host)
		p.skipToNextAddress()
	}
}

// splitLocalPart splits the phrase before an "@", which is at start in the arena. RFC 5322
// section 4.4 allows white space around the dots of a local part. Other words before it are a
// name without angle brackets.
func (p *addrParser) splitLocalPart(text []byte, start, lastWord int) (name, local []byte) {
	if lastWord <= 0 {
		return nil, text
	}
	touchesDot := text[lastWord-2] == '.' || (lastWord < len(text) && text[lastWord] == '.')
	if !touchesDot {
		return text[: lastWord-1 : lastWord-1], text[lastWord:]
	}
	end := start
	for _, c := range text {
		if c != ' ' {
			p.arena[end] = c
			end++
		}
	}
	p.arena = p.arena[:end]
	return nil, p.textSince(start)
}

// readDomain reads a domain or domain literal.
func (p *addrParser) readDomain() []byte {
	p.skipCFWS()
	if p.isNextByte('[') {
		return p.readDomainLiteral()
	}
	start := p.i
	var domain []byte
	for {
		p.skipAtom()
		domain = p.b[start:p.i:p.i]
		p.skipCFWS()
		if !p.continuesDomain(domain) {
			break
		}
	}
	if hasSpace(domain) {
		return stripCFWS(domain)
	}
	return domain
}

// continuesDomain reports whether an atom follows that belongs to the domain read so far. White
// space may stand around dots (RFC 5322 section 4.4).
func (p *addrParser) continuesDomain(domain []byte) bool {
	if len(domain) == 0 || p.i >= len(p.b) || addrClass[p.b[p.i]] != classAtom {
		return false
	}
	return p.isNextByte('.') || domain[len(domain)-1] == '.'
}

// readDomainLiteral reads "[...]". An unclosed one ends with the address.
func (p *addrParser) readDomainLiteral() []byte {
	start := p.i
	for p.i < len(p.b) && indexByte("],;<>", p.b[p.i]) < 0 {
		p.i++
	}
	if p.isNextByte(']') {
		p.i++
	}
	return Unfold(p.b[start:p.i:p.i])
}

func hasSpace(b []byte) bool {
	for _, c := range b {
		if isSpace(c) || c == 0 || c == '(' {
			return true
		}
	}
	return false
}

// stripCFWS drops white space, comments and NULs.
func stripCFWS(b []byte) []byte {
	out := make([]byte, 0, len(b))
	s := scanner{b: b}
	for {
		s.skipCFWS()
		if s.i >= len(b) {
			return out
		}
		if b[s.i] != 0 {
			out = append(out, b[s.i])
		}
		s.i++
	}
}

// readAngleAddr reads what follows "<": an optional route, the address, ">".
func (p *addrParser) readAngleAddr(name []byte) {
	p.skipCFWS()
	var route []byte
	if p.isNextByte('@') {
		// obs-route (RFC 5322 section 4.4) ends with a colon; without one it
		// is an address without a local part.
		start := p.i
		i := start
		for i < len(p.b) && indexByte(":<>;", p.b[i]) < 0 {
			i++
		}
		if i < len(p.b) && p.b[i] == ':' {
			route = Unfold(p.b[start:i:i])
			p.i = i + 1
		}
	}
	start := len(p.arena)
	local, _ := p.readPhrase()
	// Accept a colon or semicolon in a local part, although it is invalid.
	for p.isNextByte(':') || p.isNextByte(';') {
		p.arena = append(p.arena, p.b[p.i])
		p.i++
		p.readPhrase()
		local = p.textSince(start)
	}
	host := emptyNotNil
	if p.isNextByte('@') {
		p.i++
		host = p.readDomain()
	}
	if name == nil {
		name = emptyNotNil
	}
	comment := p.comment
	for p.i < len(p.b) && indexByte(">,;", p.b[p.i]) < 0 {
		p.i++
	}
	if p.isNextByte('>') {
		p.i++
	}
	p.comment = comment
	p.emitAddress(name, route, local, host)
	p.skipToNextAddress()
}

// emitBareWords takes words that no "@" or "<" followed.
func (p *addrParser) emitBareWords(text []byte) {
	if len(text) > 0 {
		p.emitAddress(nil, nil, text, emptyNotNil)
	}
}

func (p *addrParser) emitAddress(name, route, local, host []byte) {
	if len(name) == 0 {
		name = nil
		if p.comment == nil {
			p.skipCFWS() // foo@bar (Name)
		}
		if len(p.comment) > 0 {
			start := len(p.arena)
			p.arena = appendUnquoted(p.arena, p.comment)
			name = Unfold(p.textSince(start))
		}
	}
	if local == nil {
		local = emptyNotNil
	}
	if host == nil {
		host = emptyNotNil
	}
	p.out = append(p.out, Address{Name: name, Route: route, Mailbox: local, Host: host})
}

// skipToNextAddress skips the rest of an address and its comma. It leaves the semicolon that ends
// a group.
func (p *addrParser) skipToNextAddress() {
	for p.i < len(p.b) {
		p.skipCFWS()
		if p.i >= len(p.b) {
			return
		}
		switch p.b[p.i] {
		case ',':
			p.i++
			return
		case ';':
			return
		}
		p.i++
	}
}
