package remote

import (
	"bufio"
	"bytes"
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
		if err := s.startPOP3(&cfg); err != nil {
			return err
		}
		list, err = s.listPOP3(list)
		return err
	})
	if err != nil {
		return nil, err
	}
	return list, nil
}

var errNotPOP3 = errors.New("the server's response does not follow POP3")

// askPOP3 sends commands, if any, and reads one status line. It returns a reader of the lines
// that follow.
func (s *session) askPOP3(format string, args ...any) (io.Reader, error) {
	if _, err := fmt.Fprintf(s.w, format, args...); err != nil {
		return nil, err
	}
	line, err := s.r.ReadSlice('\n')
	if err != nil {
		return nil, err
	}
	if bytes.HasPrefix(line, []byte("-ERR")) {
		return nil, refusal{string(bytes.TrimSpace(line))}
	}
	if !bytes.HasPrefix(line, []byte("+OK")) {
		return nil, errNotPOP3 // without the line, which may be mail
	}
	return textproto.NewReader(s.r).DotReader(), nil
}

func (s *session) startPOP3(cfg *Config) error {
	_, err := s.askPOP3("")
	if err != nil {
		return err
	}
	if cfg.TLS == StartTLS {
		_, err = s.askPOP3("STLS\r\n")
		if err != nil {
			return err
		}
		s.switchConn(tls.Client(s.conn, cfg.Certificates))
	}
	if _, err := s.askPOP3("USER %s\r\n", cfg.User); err != nil {
		return err
	}
	_, err = s.askPOP3("PASS %s\r\n", cfg.Password)
	if isRefusal(err) {
		return LoginError{err}
	}
	return err
}

func (s *session) listPOP3(list []migrate.ListedUIDL) ([]migrate.ListedUIDL, error) {
	window := s.chooseWindow()
	text, err := s.askPOP3("UIDL\r\n")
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
	if err := lines.Err(); err != nil {
		return nil, err
	}

	for i := range list {
		ahead := ""
		if i%window == 0 {
			ahead = strings.Join(commands[i:min(i+window, len(list))], "")
		}
		list[i].Digest, err = s.hashNextMessage(ahead)
		if err != nil && !isRefusal(err) { // if refused, it was deleted meanwhile and matches no message
			return nil, err
		}
	}
	// There is no message 0. If a message has ended early, its successors have the wrong
	// digests, and one of them is still unread.
	_, err = s.askPOP3("TOP 0 0\r\n")
	if isRefusal(err) {
		return list, nil
	}
	if err != nil {
		return nil, err
	}
	return nil, errNotPOP3
}

// chooseWindow returns how many commands may be sent together. A server need not know CAPA.
func (s *session) chooseWindow() int {
	text, err := s.askPOP3("CAPA\r\n")
	if err != nil {
		return 1
	}
	window := 1
	lines := bufio.NewScanner(text)
	for lines.Scan() {
		if strings.EqualFold(lines.Text(), "PIPELINING") {
			window = 200
		}
	}
	return window
}

// hashNextMessage sends commands, if any, and returns the digest of the next answer to TOP.
func (s *session) hashNextMessage(commands string) (migrate.Digest, error) {
	text, err := s.askPOP3("%s", commands)
	if err != nil {
		return migrate.Digest{}, err
	}
	return message.HashRelaxed(text)
}
