package client

import (
	"bytes"
	"fmt"
	"net"
	"net/textproto"
	"strings"
)

// POP3 is one POP3 connection (RFC 1939).
type POP3 struct {
	*textproto.Conn
}

// NewPOP3 speaks POP3 on a new connection. The caller sets its deadlines.
func NewPOP3(conn net.Conn) *POP3 {
	return &POP3{textproto.NewConn(conn)}
}

// Login reads the greeting and authenticates with USER and PASS.
func (c *POP3) Login(user, password string) error {
	err := c.readStatus("greeting")
	if err != nil {
		return err
	}
	err = c.Do("USER %s", user)
	if err != nil {
		return err
	}
	return c.Do("PASS %s", password)
}

// Do sends a command and returns an error unless the answer is +OK.
func (c *POP3) Do(format string, args ...any) error {
	command := fmt.Sprintf(format, args...)
	step, _, _ := strings.Cut(command, " ")
	err := c.PrintfLine("%s", command)
	if err != nil {
		return &ConnError{step, err}
	}
	return c.readStatus(step)
}

func (c *POP3) readStatus(step string) error {
	line, err := c.ReadLine()
	if err != nil {
		return &ConnError{step, err}
	}
	status, text, _ := strings.Cut(line, " ")
	if status != "+OK" {
		return &ReplyError{Step: step, Status: status, Text: text}
	}
	return nil
}

// ReadText reads the lines of a response up to the final dot.
func (c *POP3) ReadText() ([]byte, error) {
	text, err := c.ReadDotBytes()
	if err != nil {
		return nil, &ConnError{"text", err}
	}
	return bytes.ReplaceAll(text, []byte("\n"), []byte("\r\n")), nil
}
