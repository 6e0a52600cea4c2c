package sendmail

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
)

// ServeSMTP holds the dialogue of sendmail -bs, and calls send for each message. The reverse
// path counts as -f, so it cannot change the sender.
func (o *Options) ServeSMTP(in io.Reader, out io.Writer, send func(*Options, []byte) error) error {
	d := smtpDialogue{in: bufio.NewReader(in), out: out, name: o.Name, send: send}
	if err := d.writeReply("220 localhost ESMTP altmail"); err != nil {
		return err
	}
	for {
		line, err := d.in.ReadSlice('\n')
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return refuse(exData, "could not read an SMTP command: %v", err)
		}
		verb, argument, _ := strings.Cut(strings.TrimSpace(string(line)), " ")
		verb = strings.ToUpper(verb)
		if verb == "QUIT" {
			return d.writeReply("221 bye")
		}
		if err := d.answerCommand(verb, argument); err != nil {
			return err
		}
	}
}

const (
	replyOK         = "250 OK"
	replyOutOfOrder = "503 the order is MAIL, RCPT, DATA"
)

// smtpDialogue is the state of ServeSMTP.
type smtpDialogue struct {
	in       *bufio.Reader
	out      io.Writer
	name     string // of the sender, from -F
	send     func(*Options, []byte) error
	envelope *Options // nil outside a transaction
}

func (d *smtpDialogue) writeReply(reply string) error {
	_, err := fmt.Fprintf(d.out, "%s\r\n", reply)
	return err
}

// answerCommand runs a command and writes its reply. An error ends the dialogue.
func (d *smtpDialogue) answerCommand(verb, argument string) error {
	switch verb {
	case "EHLO":
		d.envelope = nil
		return d.writeReply("250-localhost\r\n250 8BITMIME")
	case "HELO", "RSET":
		d.envelope = nil
		return d.writeReply(replyOK)
	case "NOOP":
		return d.writeReply(replyOK)
	case "MAIL":
		return d.answerMail(argument)
	case "RCPT":
		return d.answerRcpt(argument)
	case "DATA":
		return d.answerData()
	default:
		return d.writeReply("502 unknown command")
	}
}

func (d *smtpDialogue) answerMail(argument string) error {
	if d.envelope != nil {
		return d.writeReply(replyOutOfOrder)
	}
	d.envelope = &Options{From: extractPath(argument), Name: d.name}
	return d.writeReply(replyOK)
}

func (d *smtpDialogue) answerRcpt(argument string) error {
	if d.envelope == nil {
		return d.writeReply(replyOutOfOrder)
	}
	if len(d.envelope.To) == maxRecipients {
		return d.writeReply("452 too many recipients")
	}
	to := extractPath(argument)
	if len(parseList([]byte(to))) != 1 {
		return d.writeReply("501 the syntax is RCPT TO:<ADDRESS>")
	}
	d.envelope.To = append(d.envelope.To, to)
	return d.writeReply(replyOK)
}

func (d *smtpDialogue) answerData() error {
	if d.envelope == nil || d.envelope.To == nil {
		return d.writeReply(replyOutOfOrder)
	}
	if err := d.writeReply("354 end with a dot"); err != nil {
		return err
	}
	text, err := readData(d.in)
	if err != nil {
		return refuse(exData, "could not read the message: %v", err)
	}
	reply := formatReply(d.send(d.envelope, text))
	d.envelope = nil
	return d.writeReply(reply)
}

// readData reads the message that follows DATA. Local programs often end their lines with LF alone.
func readData(r *bufio.Reader) ([]byte, error) {
	var text []byte
	lineStart := true
	for len(text) <= maxInput {
		part, err := r.ReadSlice('\n')
		if err != nil && !errors.Is(err, bufio.ErrBufferFull) {
			return nil, err
		}
		if lineStart {
			if isFinalDot(part) {
				return text, nil
			}
			part = bytes.TrimPrefix(part, []byte("."))
		}
		text = append(text, part...)
		lineStart = !errors.Is(err, bufio.ErrBufferFull)
	}
	return nil, fmt.Errorf("it is larger than %d MiB", maxInput>>20)
}

// extractPath returns the address of "FROM:<address> parameters". The brackets are optional.
func extractPath(argument string) string {
	_, path, _ := strings.Cut(argument, ":")
	end := " "
	path, bracketed := strings.CutPrefix(strings.TrimSpace(path), "<")
	if bracketed {
		end = ">"
	}
	path, _, _ = strings.Cut(path, end)
	return path
}

// formatReply returns the SMTP reply for the result of Send.
func formatReply(err error) string {
	if err == nil {
		return "250 queued"
	}
	code := "451 "
	if e, ok := errors.AsType[*Error](err); ok && e.Code != exUnavailable {
		code = "554 "
	}
	return code + strings.Join(strings.Fields(err.Error()), " ")
}
