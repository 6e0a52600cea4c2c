package remote

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/textproto"
	"strings"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/migrate"
)

// ListPOP3 logs in to a POP3 server and returns its UIDLs, never nil. It reads every message
// by TOP, which marks no message as read. The errors are those of Dial.
func ListPOP3(ctx context.Context, cfg Config) ([]migrate.ListedUIDL, error) {
	list := []migrate.ListedUIDL{}
	if err := cfg.completeTLS(); err != nil {
		return nil, err
	}
	_, err := openSession(ctx, &cfg, func(s *session) (err error) {
		defer s.close() // without QUIT, the server deletes nothing
		if err = s.startPOP3(&cfg); err == nil {
			list, err = s.listPOP3(list)
		}
		return err
	})
	return list, err
}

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
		err = errors.New("the server's response does not follow POP3") // the line may be mail
	}
	return textproto.NewReader(s.r).DotReader(), err
}

func (s *session) startPOP3(cfg *Config) error {
	_, err := s.askPOP3("")
	if err == nil && cfg.TLS == StartTLS {
		_, err = s.askPOP3("STLS\r\n")
		s.switchConn(tls.Client(s.conn, cfg.Certificates))
	}
	if err == nil {
		_, err = s.askPOP3("USER %s\r\n", cfg.User)
	}
	if err == nil {
		if _, err = s.askPOP3("PASS %s\r\n", cfg.Password); isRefusal(err) {
			return LoginError{err}
		}
	}
	return err
}

func (s *session) listPOP3(list []migrate.ListedUIDL) ([]migrate.ListedUIDL, error) {
	window := 1 // commands that are sent together
	text, err := s.askPOP3("CAPA\r\n")
	for lines := bufio.NewScanner(text); err == nil && lines.Scan(); {
		if strings.EqualFold(lines.Text(), "PIPELINING") {
			window = 200
		}
	}
	if text, err = s.askPOP3("UIDL\r\n"); err != nil {
		return nil, err
	}
	var commands []string
	lines := bufio.NewScanner(text)
	for n, uidl := 0, ""; lines.Scan(); list = append(list, migrate.ListedUIDL{UIDL: uidl}) {
		if _, err := fmt.Sscanf(lines.Text(), "%d %256s", &n, &uidl); err != nil || len(list) == migrate.MaxEntries {
			return nil, fmt.Errorf("the list of UIDLs is invalid or too long at %.100q", lines.Text())
		}
		commands = append(commands, fmt.Sprintf("TOP %d 99999999\r\n", n))
	}
	for i := 0; i < len(list) && lines.Err() == nil; i++ {
		ahead := ""
		if i%window == 0 {
			ahead = strings.Join(commands[i:min(i+window, len(list))], "")
		}
		h := message.RelaxedHash{Hash: sha256.New()}
		if text, err = s.askPOP3("%s", ahead); isRefusal(err) {
			continue // it was deleted meanwhile, and matches no message
		} else if err == nil {
			_, err = io.Copy(h, text)
		}
		if err != nil {
			return nil, err
		}
		list[i].Digest = migrate.Digest(h.Sum(nil))
	}
	return list, lines.Err()
}
