package client

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
)

// Tagged is a tagged response, with the untagged data since the previous one.
type Tagged struct {
	Tag   string
	Reply ReplyError // its Status may also be OK
	// Codes holds the response codes with their arguments; the last is the tagged
	// response's, which may be empty.
	Codes   []string
	Fetched []Fetched
	// Counts holds the items of STATUS, and the same numbers from SELECT or EXAMINE. The
	// keys are the names of RFC 9051 section 6.3.11, such as MESSAGES and UIDNEXT.
	Counts map[string]uint64
}

// ReadTagged reads up to the next tagged response, whatever its tag, for a caller that
// writes commands to the connection itself. After an error the connection is unusable.
func (c *IMAP) ReadTagged() (*Tagged, error) {
	c.step, c.responses = "pipeline", nil
	if err := c.renewDeadline(c.step); err != nil {
		return nil, err
	}
	for r := (Result{}); ; {
		b, err := c.readResponse(&r)
		if err != nil {
			return nil, err
		}
		if tag, rest, _ := bytes.Cut(b, []byte(" ")); string(tag) != "*" {
			reply, code, ok := parseStatus(c.step, rest)
			if !ok {
				return nil, &ConnError{c.step, ErrProtocol}
			}
			t := &Tagged{Tag: string(tag), Reply: reply, Fetched: c.fetchResponses(), Counts: parseCounts(c.responses)}
			for _, l := range c.responses {
				if l.code != "" {
					t.Codes = append(t.Codes, l.code)
				}
			}
			t.Codes = append(t.Codes, code)
			return t, nil
		}
		if err := c.handleUntagged(b, &r); err != nil {
			return nil, err
		}
	}
}

// parseCounts returns the numbers of the first STATUS response or, without one, those of
// the selected mailbox.
func parseCounts(responses []*response) map[string]uint64 {
	var pairs []any
	for _, l := range responses {
		last := l.values[len(l.values)-1]
		if items, ok := last.([]any); ok && l.values[0] == "STATUS" {
			pairs = items
			break
		}
		if name, value, ok := strings.Cut(l.code, " "); ok {
			pairs = append(pairs, name, value)
		} else if last == "EXISTS" {
			pairs = append(pairs, "MESSAGES", l.values[0])
		}
	}
	counts := map[string]uint64{}
	for ; len(pairs) >= 2; pairs = pairs[2:] {
		// Other items and codes have no number.
		if n, err := strconv.ParseUint(fmt.Sprint(pairs[1]), 10, 63); err == nil {
			counts[fmt.Sprint(pairs[0])] = n
		}
	}
	return counts
}
