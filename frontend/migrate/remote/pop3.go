package remote

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/textproto"
	"strconv"
	"strings"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/migrate"
)

// ListPOP3 logs in to a POP3 server and returns its UIDLs, never nil. It reads every message
// by TOP, which sets no \Seen. The errors are those of Dial.
func ListPOP3(ctx context.Context, cfg Config) ([]migrate.ListedUIDL, error) {
	list := []migrate.ListedUIDL{}
	if err := cfg.completeTLS(); err != nil {
		return nil, err
	}
	_, err := openSession(ctx, &cfg, func(s *session) (err error) {
		defer s.close() // without QUIT, the server deletes nothing
		err = s.startPOP3(&cfg)
		if err != nil {
			return err
		}
		list, err = s.listPOP3(list)
		if err != nil {
			return err
		}
		return nil
	})
	return list, err
}

var errNotPOP3 = errors.New("the server's response does not follow POP3")

// askPOP3 sends commands, if any, and reads one status line. It returns a reader of the lines
// that follow.
func (s *session) askPOP3(format string, args ...any) (io.Reader, error) {
	if _, err := fmt.Fprintf(s.w, format, args...); err != nil {
		return nil, err
	}
	line, err := s.r.ReadSlice('\n')
	if err == nil && bytes.HasPrefix(line, []byte("-ERR")) {
		err = refusal{string(bytes.TrimSpace(line))}
	} else if err == nil && !bytes.HasPrefix(line, []byte("+OK")) {
		err = errNotPOP3 // without the line, which may be mail
	}
	return textproto.NewReader(s.r).DotReader(), err
}

func (s *session) startPOP3(cfg *Config) error {
	_, err := s.askPOP3("")
	if err != nil {
		return err
	}
	if cfg.TLS == StartTLS {
		_, err = s.askPOP3("STLS\r\n")
		s.switchConn(tls.Client(s.conn, cfg.Certificates))
		if err != nil {
			return err
		}
	}
	if _, err := s.askPOP3("USER %s\r\n", cfg.User); err != nil {
		return err
	}
	_, err = s.askPOP3("PASS %s\r\n", cfg.Password)
	if isRefusal(err) {
		return LoginError{err}
	}
	if err != nil {
		return err
	}
	return nil
}

func (s *session) listPOP3(list []migrate.ListedUIDL) ([]migrate.ListedUIDL, error) {
	window := 1 // commands that are sent together
	text, err := s.askPOP3("CAPA\r\n")
	for lines := bufio.NewScanner(text); err == nil && lines.Scan(); {
		if strings.EqualFold(lines.Text(), "PIPELINING") {
			window = 200
		}
	}
	text, err = s.askPOP3("UIDL\r\n")
	if err != nil {
		return nil, err
	}
	var commands []string
	lines := bufio.NewScanner(text)
	for lines.Scan() {
		number, uidl, _ := strings.Cut(strings.TrimSpace(lines.Text()), " ")
		n, err := strconv.Atoi(number)
		if err != nil || uidl == "" || len(list) == migrate.MaxEntries {
			return nil, fmt.Errorf("the list of UIDLs is invalid or too long at %.100q", lines.Text())
		}
		// The precision bounds the memory. A UIDL with a space stays whole, so that it is reported.
		list = append(list, migrate.ListedUIDL{UIDL: fmt.Sprintf("%.256s", strings.TrimSpace(uidl))})
		commands = append(commands, fmt.Sprintf("TOP %d 99999999\r\n", n))
	}
	for i := 0; i < len(list) && lines.Err() == nil; i++ {
		ahead := ""
		if i%window == 0 {
			ahead = strings.Join(commands[i:min(i+window, len(list))], "")
		}
		text, err = s.askPOP3("%s", ahead)
		if err == nil {
			list[i].Digest, err = message.HashRelaxed(text)
		}
		if err != nil && !isRefusal(err) { // if refused, it was deleted meanwhile and matches no message
			return nil, err
		}
	}
	// There is no message 0. If a message has ended early, its successors have the wrong
	// digests, and one of them is still unread.
	if _, err := s.askPOP3("TOP 0 0\r\n"); !isRefusal(err) {
		return nil, cmp.Or(lines.Err(), err, errNotPOP3)
	}
	return list, lines.Err()
}
