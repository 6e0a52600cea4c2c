package client

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Mailbox is the result of SELECT.
type Mailbox struct {
	Exists   uint32
	Validity uint32
	Next     uint32
	Highest  uint64
	Vanished []uint32  // with QRESYNC
	Changed  []Fetched // with QRESYNC
}

// Select opens a mailbox. param is the parenthesized text after its name, such as
// CONDSTORE or QRESYNC (67890 20).
func (c *IMAP) Select(mailbox, param string) (*Mailbox, error) {
	cmd := "SELECT " + Quote(mailbox)
	if param != "" {
		cmd += " (" + param + ")"
	}
	if _, err := c.Do(cmd); err != nil {
		return nil, err
	}
	m := &Mailbox{}
	for _, l := range c.responses {
		if word, num, ok := strings.Cut(l.code, " "); ok {
			n, err := strconv.ParseUint(num, 10, 63)
			if err != nil {
				continue // PERMANENTFLAGS and the like
			}
			switch word {
			case "UIDVALIDITY":
				m.Validity = uint32(n)
			case "UIDNEXT":
				m.Next = uint32(n)
			case "HIGHESTMODSEQ":
				m.Highest = n
			}
			continue
		}
		u, ok, err := parseUpdate(l)
		switch {
		case err != nil:
			return nil, err
		case !ok:
		case u.Exists != nil:
			m.Exists = *u.Exists
		case u.Vanished != nil:
			m.Vanished = append(m.Vanished, u.Vanished...)
		case u.Fetch != nil:
			m.Changed = append(m.Changed, *u.Fetch)
		}
	}
	if m.Validity == 0 || m.Next == 0 {
		return nil, errors.New("SELECT without UIDVALIDITY or UIDNEXT")
	}
	return m, nil
}

// Fetch fetches items for a UID set, with a modifier such as CHANGEDSINCE 17.
func (c *IMAP) Fetch(set, items, modifier string) ([]Fetched, error) {
	cmd := fmt.Sprintf("UID FETCH %s (%s)", set, items)
	if modifier != "" {
		cmd += " (" + modifier + ")"
	}
	_, err := c.Do(cmd)
	return c.fetchResponses(), err
}

// fetchResponses are the FETCH responses of the last command.
func (c *IMAP) fetchResponses() []Fetched {
	var out []Fetched
	for _, l := range c.responses {
		if u, ok, err := parseUpdate(l); ok && err == nil && u.Fetch != nil {
			out = append(out, *u.Fetch)
		}
	}
	return out
}

// Append stores the message that consists of parts, in one round trip where the
// server's known capabilities allow. It returns the UIDVALIDITY and UID, or zeros if
// the server reports none.
func (c *IMAP) Append(mailbox string, flags []string, parts ...[]byte) (validity, uid uint32, err error) {
	size := 0
	for _, p := range parts {
		size += len(p)
	}
	cmd := "APPEND " + Quote(mailbox)
	if len(flags) > 0 {
		cmd += " (" + strings.Join(flags, " ") + ")"
	}
	cmd += " {" + strconv.Itoa(size)
	parts = append(slices.Clip(parts), []byte("\r\n"))
	if c.Can("LITERAL+") || (c.Can("LITERAL-") && size <= 4096) { // RFC 7888 section 5
		err = c.writeCommand("APPEND", cmd+"+}", parts...)
	} else if err = c.Send(cmd + "}"); err == nil {
		_, err = c.readResult(true)
		if err == nil {
			err = c.writeAll("APPEND", parts...)
		}
	}
	if err != nil {
		return 0, 0, err
	}
	done, err := c.readResult(false)
	if err != nil {
		return 0, 0, err
	}
	f := strings.Fields(done.Code)
	if len(f) != 3 || f[0] != "APPENDUID" {
		return 0, 0, nil
	}
	v, verr := strconv.ParseUint(f[1], 10, 32)
	u, uerr := strconv.ParseUint(f[2], 10, 32)
	return uint32(v), uint32(u), errors.Join(verr, uerr)
}

// Copied is a parsed COPYUID: the UIDs in From became those in To.
type Copied struct {
	Validity uint32
	From, To []uint32
}

// Copy copies messages of a UID set, or moves them (RFC 6851).
func (c *IMAP) Copy(move bool, set, mailbox string) (*Copied, error) {
	verb := "COPY"
	if move {
		verb = "MOVE"
	}
	done, err := c.Do(fmt.Sprintf("UID %s %s %s", verb, set, Quote(mailbox)))
	if err != nil {
		return nil, err
	}
	codes := []string{done.Code}
	for _, l := range c.responses {
		codes = append(codes, l.code)
	}
	for _, code := range codes {
		f := strings.Fields(code)
		if len(f) != 4 || f[0] != "COPYUID" {
			continue
		}
		v, err := strconv.ParseUint(f[1], 10, 32)
		if err != nil {
			return nil, err
		}
		from, err := ParseSet(f[2])
		if err != nil {
			return nil, err
		}
		to, err := ParseSet(f[3])
		if err != nil {
			return &Copied{uint32(v), from, to}, err
		}
		if len(from) != len(to) {
			return &Copied{uint32(v), from, to}, errors.New("COPYUID with sets of different sizes")
		}
		return &Copied{uint32(v), from, to}, nil
	}
	return &Copied{}, nil
}

// Store changes flags; op is FLAGS, +FLAGS or -FLAGS. since is the UNCHANGEDSINCE
// value, or 0 for none, and modified reports that this condition failed. shown is the
// message's FETCH response, or nil if there was none.
func (c *IMAP) Store(uid uint32, op string, flags []string, since uint64) (shown *Fetched, modified bool, err error) {
	cond := ""
	if since > 0 {
		cond = fmt.Sprintf("(UNCHANGEDSINCE %d) ", since)
	}
	done, err := c.Do(fmt.Sprintf("UID STORE %d %s%s (%s)", uid, cond, op, strings.Join(flags, " ")))
	if err != nil {
		return nil, false, err
	}
	for _, f := range c.fetchResponses() {
		if f.UID == uid && f.HasFlags {
			shown = &f
		}
	}
	return shown, strings.HasPrefix(done.Code, "MODIFIED"), nil
}

// Expunge removes the messages of a UID set that are marked \Deleted
// (RFC 4315).
func (c *IMAP) Expunge(set string) error {
	_, err := c.Do("UID EXPUNGE " + set)
	return err
}

// Search returns the UIDs of messages that match.
func (c *IMAP) Search(criteria string) ([]uint32, error) {
	if _, err := c.Do("UID SEARCH " + criteria); err != nil {
		return nil, err
	}
	searches, err := c.parseSearches()
	return slices.Concat(searches...), err
}

// parseSearches returns the numbers of each SEARCH response to the last commands.
func (c *IMAP) parseSearches() (searches [][]uint32, err error) {
	for _, l := range c.responses {
		if l.values[0] != "SEARCH" {
			continue
		}
		var numbers []uint32
		for _, v := range l.values[1:] {
			s, ok := v.(string)
			if !ok {
				continue // (MODSEQ n)
			}
			n, err := strconv.ParseUint(s, 10, 32)
			if err != nil {
				return nil, err
			}
			numbers = append(numbers, uint32(n))
		}
		searches = append(searches, numbers)
	}
	return searches, nil
}

// CountMessages returns the number of messages in a mailbox that is not selected.
func (c *IMAP) CountMessages(mailbox string) (int, error) {
	if _, err := c.Do("STATUS " + Quote(mailbox) + " (MESSAGES)"); err != nil {
		return 0, err
	}
	for _, l := range c.responses {
		if items, ok := l.values[len(l.values)-1].([]any); ok && l.values[0] == "STATUS" && len(items) == 2 {
			return strconv.Atoi(fmt.Sprint(items[1]))
		}
	}
	return 0, &ConnError{c.step, ErrProtocol}
}
