package pop3

import (
	"context"
	"encoding/base64"
	"errors"
	"strconv"
	"strings"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore"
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
	// Upper case would turn some other letters into ASCII.
	if !strings.ContainsFunc(keyword, func(r rune) bool { return r > '~' }) {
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
	n, err := strconv.ParseUint(arg, 10, 31)
	if errors.Is(err, strconv.ErrSyntax) || strings.Trim(arg, "0123456789") != "" {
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
	if err := c.run(s, args); err != nil {
		return err
	}
	s.bad = 0
	return nil
}

func (s *clientSession) writeOK([]string) error {
	s.writeLine("+OK")
	return nil
}

var errPlaintext = refusal{"[SYS/PERM] Log in only over TLS: use STLS first", malformed}

func (s *clientSession) mayLogin() bool { return s.tls != nil || s.cfg.AllowPlaintext() }

// offerSASL omits channel binding. Mutt 2.2.12 with GNU SASL chooses SCRAM-SHA-256-PLUS, cancels
// it, and takes the response to that for a refusal of its next login.
func (srv *Server) offerSASL() *sasl.Options { return srv.cfg.Logins.SASL(nil) }

// listCapabilities implements RFC 2449 section 5. It omits UTF8, because Outlook would send
// that command after the login.
func (s *clientSession) listCapabilities([]string) error {
	s.writeLine("+OK\r\nTOP\r\nUIDL\r\nPIPELINING\r\nRESP-CODES\r\nAUTH-RESP-CODE\r\nIMPLEMENTATION altmail")
	if s.tls == nil && s.drop == nil {
		s.writeLine("STLS")
	}
	if s.mayLogin() {
		s.writeLine("USER\r\nSASL %s", strings.Join(s.offerSASL().Mechanisms(), " "))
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
	s.user = ""
	if user == "" {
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
		s.writeLine("+OK\r\n%s\r\n.", strings.Join(s.offerSASL().Mechanisms(), "\r\n"))
		return nil
	case len(args) == 2 && args[1] == "=":
		initial = []byte{}
	case len(args) == 2:
		initial, err = sasl.DecodeResponse([]byte(args[1]))
		if err != nil {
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
	}
	if line == "*" {
		return nil, refusal{"Authentication cancelled", malformed}
	}
	return sasl.DecodeResponse([]byte(line))
}

func (s *clientSession) logIn(mechanism string, initial []byte) error {
	x, err := s.offerSASL().Start(mechanism)
	if err != nil {
		return err
	}
	at := s.cfg.Logins.Lookup.Now()
	open := func(a *lookup.Account) error { return s.openMaildrop(a, at) }
	_, err = s.cfg.Logins.Run(s.link, session.Dialogue{Exchange: x, Initial: initial, Ask: s.sendChallenge, Open: open})
	if err != nil {
		s.closeMaildrop()
		if errors.Is(err, sasl.ErrCredentials) {
			s.badLogins++
			s.done = s.badLogins >= maxBadLogins
		}
		return err
	}
	s.writeLine("+OK Logged in")
	return nil
}

// refusal is a -ERR response.
type refusal struct {
	text string // begins with the response code, if any
	kind refusalKind
}

type refusalKind uint8

const (
	plain     refusalKind = iota
	malformed             // counts towards maxBad
	final                 // ends the connection
)

func (r refusal) Error() string { return r.text }

var (
	errArguments = refusal{"Wrong arguments", malformed}
	errTryLater  = refusal{"[SYS/TEMP] Not available at this time, try again", plain}
)

// refusals maps errors of lower packages to responses; the first match wins. RFC 3206 defines
// the codes. Clients ask their user for a new password only after AUTH.
var refusals = []struct {
	err error
	refusal
}{
	{session.ErrShutdown, refusal{"[SYS/TEMP] Server is shutting down, connect again", final}},
	{session.ErrKicked, refusal{"[SYS/TEMP] Connection ended by an operator", final}},
	{admission.ErrFull, refusal{"[SYS/TEMP] Too many connections", final}},
	{admission.ErrCrowded, refusal{"[SYS/TEMP] Too many connections from your address without a login", final}},
	{sasl.ErrCredentials, refusal{"[AUTH] Wrong user or password", plain}},
	{sasl.ErrMalformed, refusal{"Malformed response", malformed}},
	{sasl.ErrMechanism, refusal{"No such mechanism", malformed}},
	{auth.ErrThrottled, refusal{"[SYS/TEMP] Too many failed logins from your network, try again in 15 minutes", plain}},
	{mailstore.ErrLimit, refusal{"[SYS/TEMP] Too many connections of this account", plain}},
	{mailstore.ErrImporting, refusal{"[SYS/TEMP] Your mail is being moved to this server, try again later", plain}},
	{mailstore.ErrLoginsClosed, refusal{"[SYS/TEMP] Logins are closed until the operator opens them", plain}},
	{mailstore.ErrSuspended, refusal{"[SYS/PERM] Account is suspended", plain}},
	{mailstore.ErrReadOnly, refusal{"[SYS/PERM] Account is read-only until it is paid for", plain}},
	{mailstore.ErrLocked, refusal{"[SYS/TEMP] Mail is locked with its owner's password: log in again", final}},
	{mailstore.ErrNoAccount, refusal{"[SYS/PERM] Account does not exist any more", final}},
	{mailstore.ErrExpunged, refusal{"Message was deleted by another client", plain}},
	{mailstore.ErrBucket, refusal{"[SYS/TEMP] Older mail is not available at this time, try again later", plain}},
	{cluster.ErrNotHere, errTryLater},
	{mailstore.ErrDamaged, refusal{"[SYS/PERM] Stored message is damaged", plain}},
	{mailstore.ErrExpired, errTryLater},
	{cluster.ErrDiskFull, errTryLater},
	{cluster.ErrUnavailable, errTryLater},
	{cluster.ErrRefused, errTryLater},
	{cluster.ErrStopped, errTryLater},
	{context.DeadlineExceeded, errTryLater},
	{context.Canceled, errTryLater},
}

// findRefusal returns the response to an error. It logs the errors that are this node's fault.
func (srv *Server) findRefusal(err error) refusal {
	if r, ok := errors.AsType[refusal](err); ok {
		return r
	}
	if closed, ok := errors.AsType[*mailstore.ClosedError](err); ok {
		return refusal{"[SYS/PERM] " + closed.Error(), plain}
	}
	r := refusal{"[SYS/TEMP] Internal error", plain}
	for _, known := range refusals {
		if errors.Is(err, known.err) {
			r = known.refusal
			if !errors.Is(known.err, mailstore.ErrDamaged) {
				return r
			}
			break
		}
	}
	srv.cfg.Logger.Error("pop3: command failed", "err", err)
	return r
}

// writeError answers a failed command.
func (s *clientSession) writeError(err error) {
	r := s.findRefusal(err)
	if r.kind == malformed {
		s.bad++
		if s.bad > maxBad || (s.drop == nil && s.bad > maxBadPreAuth) {
			r = refusal{"Too many bad commands", final}
		}
	}
	s.writeLine("-ERR %s%s", r.text, s.cfg.Logins.FormatHelp(err))
	s.done = s.done || r.kind == final
}
