package pop3

import (
	"encoding/base64"
	"errors"
	"strconv"
	"strings"

	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore/lookup"
)

// state is a set of the states of RFC 1939 section 3.
type state uint8

const (
	authorization state = 1 << iota
	transaction
)

// command is one row of the table of commands.
type command struct {
	states           state
	minArgs, maxArgs int
	run              func(s *clientSession, args []string) error
}

var commands = map[string]command{
	"CAPA": {authorization | transaction, 0, 0, (*clientSession).listCapabilities},
	"QUIT": {authorization | transaction, 0, 0, (*clientSession).endSession},
	"STLS": {authorization, 0, 0, (*clientSession).startTLS},
	"USER": {authorization, 1, 1, (*clientSession).takeUser},
	"PASS": {authorization, 1, 1, (*clientSession).takePassword},
	"AUTH": {authorization, 0, 2, (*clientSession).runSASL},
	"STAT": {transaction, 0, 0, (*clientSession).countMessages},
	"LIST": {transaction, 0, 1, (*clientSession).listSizes},
	"UIDL": {transaction, 0, 1, (*clientSession).listUIDLs},
	"RETR": {transaction, 1, 1, (*clientSession).sendMessage},
	"TOP":  {transaction, 2, 2, (*clientSession).sendMessage},
	"DELE": {transaction, 1, 1, (*clientSession).markDeleted},
	"RSET": {transaction, 0, 0, (*clientSession).unmarkDeleted},
	"NOOP": {transaction, 0, 0, (*clientSession).writeOK},
}

// parseCommand splits a line into its keyword, in upper case, and its arguments. The argument
// of PASS is the rest of the line, with its spaces (RFC 1939 section 7).
func parseCommand(line string) (keyword string, args []string) {
	keyword, rest, _ := strings.Cut(line, " ")
	if len(keyword) <= len("PASS") && !strings.ContainsFunc(keyword, func(r rune) bool { return r > '~' }) {
		keyword = strings.ToUpper(keyword)
	}
	if keyword == "PASS" && rest != "" {
		return keyword, []string{rest}
	}
	return keyword, strings.FieldsFunc(rest, func(r rune) bool { return r == ' ' })
}

// parseNumber reads a message number or a number of lines. One that is too large counts as
// the largest.
func parseNumber(arg string) (int, error) {
	if strings.Trim(arg, "0123456789") != "" {
		return 0, errArguments
	}
	n, err := strconv.ParseUint(arg, 10, 31)
	if errors.Is(err, strconv.ErrSyntax) {
		return 0, errArguments
	}
	return int(n), nil
}

func (s *clientSession) executeCommand(line string) error {
	keyword, args := parseCommand(line)
	c, known := commands[keyword]
	switch {
	case !known:
		return refusal{"Unknown command", malformed}
	case s.drop == nil && c.states&authorization == 0:
		return refusal{"Log in first", malformed}
	case s.drop != nil && c.states&transaction == 0:
		return refusal{"Already logged in", malformed}
	case len(args) < c.minArgs || len(args) > c.maxArgs:
		return errArguments
	}
	s.meter.Tick()
	err := c.run(s, args)
	if err == nil {
		s.bad = 0
	}
	return err
}

func (s *clientSession) writeOK([]string) error {
	s.writeLine("+OK")
	return nil
}

var errPlaintext = refusal{"[SYS/PERM] Log in only over TLS: use STLS first", malformed}

func (s *clientSession) mayLogin() bool { return s.tls != nil || s.cfg.AllowPlaintext() }

// listCapabilities implements RFC 2449 section 5. It omits UTF8, because Outlook would send
// that command after the login.
func (s *clientSession) listCapabilities([]string) error {
	s.writeLine("+OK\r\nTOP\r\nUIDL\r\nPIPELINING\r\nRESP-CODES\r\nAUTH-RESP-CODE\r\nIMPLEMENTATION altmail")
	if s.tls == nil && s.drop == nil {
		s.writeLine("STLS")
	}
	if s.mayLogin() {
		s.writeLine("USER\r\nSASL %s", strings.Join(s.cfg.Logins.SASL(s.tls).Mechanisms(), " "))
	}
	s.writeLine(".")
	return nil
}

func (s *clientSession) startTLS([]string) error {
	if s.tls != nil {
		return refusal{"TLS is already active", malformed}
	}
	s.writeLine("+OK Begin TLS now")
	if err := s.flushOutput(); err != nil {
		return err
	}
	return s.shakeHands()
}

func (s *clientSession) takeUser(args []string) error {
	if !s.mayLogin() {
		return errPlaintext
	}
	s.user = args[0]
	return s.writeOK(nil)
}

func (s *clientSession) takePassword(args []string) error {
	user := s.user
	if s.user = ""; user == "" {
		return refusal{"Send USER first", malformed}
	}
	return s.logIn(sasl.Plain, []byte("\x00"+user+"\x00"+args[0]))
}

// runSASL implements RFC 5034 section 4. Without an argument it lists the mechanisms, which
// Outlook and older clients ask for.
func (s *clientSession) runSASL(args []string) (err error) {
	var initial []byte
	switch {
	case !s.mayLogin():
		return errPlaintext
	case len(args) == 0:
		s.writeLine("+OK\r\n%s\r\n.", strings.Join(s.cfg.Logins.SASL(s.tls).Mechanisms(), "\r\n"))
		return nil
	case len(args) == 2 && args[1] == "=":
		initial = []byte{}
	case len(args) == 2:
		if initial, err = decodeResponse(args[1]); err != nil {
			return err
		}
	}
	return s.logIn(args[0], initial)
}

// sendChallenge sends a challenge and returns the client's response.
func (s *clientSession) sendChallenge(challenge []byte) ([]byte, error) {
	s.writeLine("+ %s", base64.StdEncoding.EncodeToString(challenge))
	line, err := s.readLine()
	if err != nil {
		return nil, err
	} else if line == "*" {
		return nil, refusal{"Authentication cancelled", malformed}
	}
	return decodeResponse(line)
}

// decodeResponse returns an empty response as a slice that is not nil.
func decodeResponse(text string) ([]byte, error) {
	b, err := base64.StdEncoding.AppendDecode([]byte{}, []byte(text))
	if err != nil || strings.Contains(text, "\r") { // the decoder skips CR
		return nil, sasl.ErrMalformed
	}
	return b, nil
}

func (s *clientSession) logIn(mechanism string, initial []byte) error {
	x, err := s.cfg.Logins.SASL(s.tls).Start(mechanism)
	if err != nil {
		return err
	}
	at := s.cfg.Logins.Lookup.Now()
	open := func(a *lookup.Account) error { return s.openMaildrop(a, at) }
	if _, err = s.cfg.Logins.Run(s.link, session.Dialogue{Exchange: x, Initial: initial, Ask: s.sendChallenge, Open: open}); err == nil {
		s.Counters.Logins.Add(1)
		s.writeLine("+OK Logged in")
		return nil
	}
	if s.closeMaildrop(); errors.Is(err, sasl.ErrCredentials) {
		s.Counters.BadLogins.Add(1)
		s.badLogins++
		s.done = s.badLogins >= maxBadLogins
	}
	return err
}
