package client

import (
	"bufio"
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// SMTP is one connection for SMTP (RFC 5321) or LMTP (RFC 2033).
type SMTP struct {
	*Conn
	extensions []string
}

// SMTP connects and says hello with the given host name.
func (d Dialer) SMTP(ctx context.Context, addr, name string, lmtp bool) (*SMTP, error) {
	conn, err := d.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	c := &SMTP{Conn: conn}
	hello := "EHLO " + name
	if lmtp {
		hello = "LHLO " + name
	}
	if err := c.greet(d, hello); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (c *SMTP) greet(d Dialer, hello string) error {
	if err := c.readReply("greeting", '2'); err != nil {
		return err
	}
	if err := c.exchange("EHLO", '2', hello); err != nil || !d.StartTLS {
		return err
	}
	if err := c.Do("STARTTLS"); err != nil {
		return err
	}
	if err := c.handshakeTLS(d.TLS); err != nil {
		return err
	}
	c.extensions = nil
	return c.exchange("EHLO", '2', hello)
}

// Can reports whether the server announced an extension, given in upper case.
func (c *SMTP) Can(name string) bool { return slices.Contains(c.extensions, name) }

// Do sends a command and expects a positive reply.
func (c *SMTP) Do(command string) error {
	step, _, _ := strings.Cut(command, " ")
	return c.exchange(step, '2', command)
}

// exchange sends a command and expects a reply whose code begins with class.
func (c *SMTP) exchange(step string, class byte, command string) error {
	if err := c.renewDeadline(step); err != nil {
		return err
	}
	if err := c.writeAll(step, []byte(command+"\r\n")); err != nil {
		return err
	}
	return c.readReply(step, class)
}

// readReply reads a reply of one or more lines, whose code must begin with class.
func (c *SMTP) readReply(step string, class byte) error {
	for range 200 {
		b, err := c.r.ReadSlice('\n')
		if errors.Is(err, bufio.ErrBufferFull) {
			break
		}
		if err != nil {
			return &ConnError{step, err}
		}
		b = bytes.TrimRight(b, "\r\n")
		if len(b) < 3 || !digitsOnly(b[:3]) || (len(b) > 3 && b[3] != ' ' && b[3] != '-') {
			break
		}
		if step == "EHLO" && len(b) > 3 {
			name, _, _ := strings.Cut(string(b[4:]), " ")
			c.extensions = append(c.extensions, strings.ToUpper(name))
		}
		if len(b) > 3 && b[3] == '-' {
			continue
		}
		if b[0] == class {
			return nil
		}
		// The server closes the connection after 421, RFC 5321 section 3.8.
		status := parseReplyCode(b)
		text := strings.TrimSpace(string(b[len(status):]))
		return &ReplyError{Step: step, Status: status, Text: text, Closed: bytes.HasPrefix(b, []byte("421"))}
	}
	return &ConnError{step, ErrProtocol}
}

func digitsOnly(b []byte) bool {
	return len(b) > 0 && len(bytes.TrimLeft(b, "0123456789")) == 0
}

// parseReplyCode returns a reply's code and its enhanced one, RFC 3463.
func parseReplyCode(b []byte) string {
	s := string(b[:3])
	if len(b) < 9 {
		return s
	}
	word, _, _ := bytes.Cut(b[4:], []byte(" "))
	if len(word) < 5 || len(word) > 11 || word[1] != '.' || !digitsOnly(bytes.ReplaceAll(word, []byte("."), nil)) {
		return s
	}
	return s + " " + string(word)
}

// StuffDots doubles each dot that begins a line, RFC 5321 section 4.5.2. It returns raw
// itself if there is none.
func StuffDots(raw []byte) []byte {
	if !bytes.Contains(raw, []byte("\r\n.")) && !bytes.HasPrefix(raw, []byte(".")) {
		return raw
	}
	return bytes.ReplaceAll(append([]byte("\r\n"), raw...), []byte("\r\n."), []byte("\r\n.."))[2:]
}

// Mail is a message for one recipient.
type Mail struct {
	From, To string
	Parts    [3][]byte // the text; with StuffDots applied unless BDAT is set
	Size     int       // bytes of the text before StuffDots
	EightBit bool      // the text has bytes over 127
	BDAT     bool      // RFC 3030 CHUNKING instead of DATA
}

// Send sends a message in as few round trips as the server's extensions allow. It
// returns the time at which it wrote the last byte.
func (c *SMTP) Send(m Mail) (sent time.Time, err error) {
	if err := c.renewDeadline("deliver"); err != nil {
		return sent, err
	}
	b := append(append(append(c.out[:0], "MAIL FROM:<"...), m.From...), '>')
	if c.Can("SIZE") {
		b = strconv.AppendInt(append(b, " SIZE="...), int64(m.Size), 10)
	}
	if m.EightBit && c.Can("8BITMIME") {
		b = append(b, " BODY=8BITMIME"...)
	}
	var pipelined []string // the commands in b whose replies precede that of DATA or BDAT
	if c.Can("PIPELINING") {
		b = append(append(append(b, "\r\nRCPT TO:<"...), m.To...), ">\r\n"...)
		pipelined = []string{"MAIL", "RCPT"}
	} else {
		for _, command := range []string{string(b), "RCPT TO:<" + m.To + ">"} {
			if err := c.Do(command); err != nil {
				return sent, c.reset(err)
			}
		}
		b = b[:0]
	}
	step := "DATA"
	class := byte('3')
	p := m.Parts
	if m.BDAT {
		// Everything goes out at once; RFC 3030 section 2 allows BDAT in a pipeline.
		step, class, c.out = "BDAT", '2', fmt.Appendf(b, "BDAT %d LAST\r\n", m.Size)
		err = c.writeAll(step, c.out, p[0], p[1], p[2])
	} else {
		c.out = append(b, "DATA\r\n"...)
		err = c.writeAll(step, c.out)
	}
	sent = time.Now()
	if err != nil {
		return sent, err
	}
	var refused error // the first negative reply
	for _, step := range pipelined {
		err := c.readReply(step, '2')
		if err != nil && !Usable(err) {
			return sent, err
		}
		if refused == nil {
			refused = err
		}
	}
	err = c.readReply(step, class)
	if err == nil && refused != nil && !m.BDAT {
		// The server accepted DATA without a valid recipient, RFC 2920 section 3.1.
		err = c.exchange(step, '2', ".")
	}
	if err != nil && !Usable(err) {
		return sent, err
	}
	if refused == nil {
		refused = err
	}
	if refused != nil || m.BDAT {
		return sent, c.reset(refused)
	}
	if err := c.writeAll(step, p[0], p[1], p[2], []byte(".\r\n")); err != nil {
		return sent, err
	}
	sent = time.Now()
	return sent, c.readReply("message", '2')
}

// reset ends the transaction if err is a refusal. It returns err unless RSET fails.
func (c *SMTP) reset(err error) error {
	if !Usable(err) {
		return err
	}
	if resetErr := c.Do("RSET"); resetErr != nil {
		return resetErr
	}
	return err
}

// Quit sends QUIT and closes the connection.
func (c *SMTP) Quit() {
	c.Timeout = time.Second
	_ = c.Do("QUIT") // a failure changes no result
	c.Close()
}

// Sender is a user who submits mail.
type Sender struct{ Address, Password string }

// Submit logs in on a new connection and sends one message (RFC 6409).
func (d Dialer) Submit(ctx context.Context, addr string, from Sender, to string, raw []byte) error {
	c, err := d.SMTP(ctx, addr, "client.example.org", false)
	if err != nil {
		return err
	}
	defer c.Quit()
	err = c.Do("AUTH PLAIN " + base64.StdEncoding.EncodeToString([]byte("\x00"+from.Address+"\x00"+from.Password)))
	if err != nil {
		return err
	}
	_, err = c.Send(Mail{From: from.Address, To: to, Parts: [3][]byte{raw}, Size: len(raw)})
	return err
}

// Answer is the result of a delivery to one recipient.
type Answer struct {
	// Done: the server has taken it. Refused: provably nothing happened.
	// Neither: it may have happened.
	Done, Refused bool
	Err           error
}

// Deliver sends a message on a new connection and returns a result per recipient. With
// SMTP all results are equal; with LMTP they may differ. It does not pipeline, so that
// a failure before the final dot proves that no recipient got the message. raw must end
// in CRLF.
func Deliver(addr string, lmtp bool, from string, to []string, raw []byte, timeout time.Duration) []Answer {
	all := func(a Answer) []Answer { return slices.Repeat([]Answer{a}, len(to)) }
	c, err := Dialer{Timeout: timeout, DialTimeout: dialTime}.SMTP(context.Background(), addr, "faults.example.org", lmtp)
	if err != nil {
		return all(Answer{Refused: true, Err: err})
	}
	defer c.Close()
	if err := c.sendWithoutDot(from, to, raw); err != nil {
		return all(Answer{Refused: true, Err: err})
	}
	if err := c.writeAll("DATA", []byte(".\r\n")); err != nil {
		return all(Answer{Err: err})
	}
	if !lmtp {
		a := c.readAnswer()
		if a.Done {
			_ = c.writeAll("QUIT", []byte("QUIT\r\n")) // a failure does not change the result
		}
		return all(a)
	}
	answers := make([]Answer, len(to))
	for i := range answers {
		answers[i] = c.readAnswer()
	}
	return answers
}

// sendWithoutDot runs a transaction up to, but excluding, the final dot.
func (c *SMTP) sendWithoutDot(from string, to []string, raw []byte) error {
	if err := c.Do("MAIL FROM:<" + from + ">"); err != nil {
		return err
	}
	for _, rcpt := range to {
		if err := c.Do("RCPT TO:<" + rcpt + ">"); err != nil {
			return err
		}
	}
	if err := c.exchange("DATA", '3', "DATA"); err != nil {
		return err
	}
	if err := c.renewDeadline("DATA"); err != nil {
		return err
	}
	return c.writeAll("DATA", StuffDots(raw))
}

// readAnswer reads one reply to the final dot. After a 4xx the client must retry, but
// the delivery may have happened.
func (c *SMTP) readAnswer() Answer {
	err := c.renewDeadline("message")
	if err == nil {
		err = c.readReply("message", '2')
	}
	return Answer{Done: err == nil, Refused: Denied(err), Err: err}
}
