package client

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// Batch holds the untagged data of pipelined commands.
type Batch struct {
	Fetched  []Fetched
	Searches [][]uint32     // the numbers of each SEARCH response
	Messages map[string]int // by mailbox, from STATUS responses that begin with MESSAGES
}

// DoAll sends commands in one write and waits for their tagged responses, in any order.
// Literals must be non-synchronizing (RFC 7888). It fails unless all commands succeed,
// and then closes the connection. The Timeout applies to each response.
func (c *IMAP) DoAll(commands ...string) (Batch, error) {
	var out []byte
	pending := map[string]string{} // the step of each tag
	for _, command := range commands {
		tag := c.makeTag()
		pending[tag], _, _ = strings.Cut(strings.TrimPrefix(command, "UID "), " ")
		out = fmt.Appendf(out, "%s %s\r\n", tag, command)
	}
	const step = "pipelined commands"
	c.step, c.responses = step, nil
	if err := c.renewDeadline(step); err != nil {
		return Batch{}, err
	}
	// A server may stop reading until its responses are read.
	written := make(chan error, 1)
	go func() { written <- c.writeAll(step, out) }()
	err := c.awaitTags(pending)
	if err != nil {
		closeErr := c.Close()
		<-written // the close ends the write, whose error says nothing new
		return Batch{}, errors.Join(err, closeErr)
	}
	if err := <-written; err != nil {
		return Batch{}, err
	}
	b := Batch{Fetched: c.fetchResponses(), Messages: map[string]int{}}
	b.Searches, err = c.parseSearches()
	if err != nil {
		return Batch{}, err
	}
	for _, l := range c.responses {
		items, _ := l.values[len(l.values)-1].([]any)
		if l.values[0] == "STATUS" && len(items) >= 2 && items[0] == "MESSAGES" {
			b.Messages[fmt.Sprintf("%s", l.values[1])], err = strconv.Atoi(fmt.Sprint(items[1]))
			if err != nil {
				return Batch{}, &ConnError{step, ErrProtocol}
			}
		}
	}
	return b, nil
}

// awaitTags reads until every pending tag has its OK.
func (c *IMAP) awaitTags(pending map[string]string) error {
	for r := (Result{}); len(pending) > 0; {
		b, err := c.readResponse(&r)
		if err != nil {
			return err
		}
		tag, rest, _ := bytes.Cut(b, []byte(" "))
		if step, ok := pending[string(tag)]; !ok {
			err = c.handleUntagged(b, &r)
		} else if reply, _, _ := parseStatus(step, rest); reply.Status != "OK" {
			reply.Closed = true
			err = &reply
		} else {
			delete(pending, string(tag))
			err = c.renewDeadline(step)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
