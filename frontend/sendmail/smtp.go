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
	r := bufio.NewReader(in)
	var m *Options // the open transaction
	reply := "220 localhost ESMTP altmail"
	for {
		if _, err := fmt.Fprintf(out, "%s\r\n", reply); err != nil {
			return err
		}
		if strings.HasPrefix(reply, "221") {
			return nil
		}
		line, err := r.ReadSlice('\n')
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return refuse(exData, "could not read an SMTP command: %v", err)
		}
		verb, argument, _ := strings.Cut(strings.TrimSpace(string(line)), " ")
		reply = "250 OK"
		verb = strings.ToUpper(verb)
		switch {
		case verb == "EHLO":
			m = nil
			reply = "250-localhost\r\n250 8BITMIME"
		case verb == "HELO", verb == "RSET":
			m = nil
		case verb == "NOOP":
		case verb == "QUIT":
			reply = "221 bye"
		case verb == "MAIL" && m == nil:
			m = &Options{From: extractPath(argument), Name: o.Name}
		case verb == "RCPT" && m != nil && len(m.To) == maxRecipients:
			reply = "452 too many recipients"
		case verb == "RCPT" && m != nil:
			if to := extractPath(argument); len(parseList([]byte(to))) == 1 {
				m.To = append(m.To, to)
			} else {
				reply = "501 the syntax is RCPT TO:<ADDRESS>"
			}
		case verb == "DATA" && m != nil && m.To != nil:
			if _, err := io.WriteString(out, "354 end with a dot\r\n"); err != nil {
				return err
			}
			text, err := readData(r)
			if err != nil {
				return refuse(exData, "could not read the message: %v", err)
			}
			reply = formatReply(send(m, text))
			m = nil
		case verb == "MAIL", verb == "RCPT", verb == "DATA":
			reply = "503 the order is MAIL, RCPT, DATA"
		default:
			reply = "502 unknown command"
		}
	}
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
