package managesieve

import (
	"bufio"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/sieve"
	"altmail.se/altmail/frontend/sieve/userscript"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// state says when a command is allowed.
type state uint8

const (
	always state = iota
	beforeLogin
	afterLogin // such a command takes a read index
)

// command is one row of the table of commands.
type command struct {
	state state
	// args lists the allowed forms of the arguments: "s" is a string and "n" a number.
	args []string
	// run returns nil for a plain OK.
	run func(s *clientSession, args [][]byte) (*response, error)
}

var commands = map[string]command{
	"CAPABILITY":   {always, []string{""}, (*clientSession).capability},
	"LOGOUT":       {always, []string{""}, (*clientSession).logout},
	"NOOP":         {always, []string{"", "s"}, (*clientSession).noop},
	"STARTTLS":     {beforeLogin, []string{""}, (*clientSession).startTLS},
	"AUTHENTICATE": {beforeLogin, []string{"s", "ss"}, (*clientSession).authenticate},
	"HAVESPACE":    {afterLogin, []string{"sn"}, (*clientSession).haveSpace},
	"PUTSCRIPT":    {afterLogin, []string{"ss"}, (*clientSession).putScript},
	"CHECKSCRIPT":  {afterLogin, []string{"s"}, (*clientSession).checkScript},
	"LISTSCRIPTS":  {afterLogin, []string{""}, (*clientSession).listScripts},
	"SETACTIVE":    {afterLogin, []string{"s"}, (*clientSession).setActive},
	"GETSCRIPT":    {afterLogin, []string{"s"}, (*clientSession).getScript},
	"DELETESCRIPT": {afterLogin, []string{"s"}, (*clientSession).deleteScript},
	"RENAMESCRIPT": {afterLogin, []string{"ss"}, (*clientSession).renameScript},
}

// countBadCommand counts a command that could not be read or parsed. It returns err, or a BYE
// after too many such commands.
func (s *clientSession) countBadCommand(err error) error {
	r, ok := errors.AsType[*response](err)
	if !ok || r.status != "NO" {
		return err
	}
	s.bad++
	if s.bad > maxBad || (s.account == nil && s.bad > maxBadPreAuth) {
		return bye("", "Too many bad commands")
	}
	return err
}

// maxCharge is the most time that an account pays for one command.
const maxCharge = 250 * time.Millisecond

// executeCommand reads and executes one command.
func (s *clientSession) executeCommand() (*response, error) {
	words, err := s.receiveCommand()
	if err != nil {
		return nil, s.countBadCommand(err)
	}
	c, args, err := s.parseCommand(words)
	if err != nil {
		return nil, s.countBadCommand(err)
	}
	s.bad = 0
	if c.state == afterLogin {
		s.budget.Work(s.link.Context, 0) // a new connection does not escape the account's debt
		ctx, cancel := s.quorumContext()
		err := s.account.Sync(ctx)
		cancel()
		if err != nil {
			return nil, err
		}
		// One command can compile all scripts of the account, so it pays for its time. The
		// cap keeps a slow majority from being charged to the account.
		start := time.Now()
		defer func() { s.budget.Work(s.link.Context, min(time.Since(start), maxCharge)) }()
	}
	r, err := c.run(s, args)
	if r == nil {
		r = &response{status: "OK", text: "Done"}
	}
	return r, err
}

// parseCommand looks up a command, and checks that it is allowed now and has the right arguments.
func (s *clientSession) parseCommand(words []word) (c command, args [][]byte, err error) {
	if len(words) > 0 && !words[0].isString {
		c = commands[strings.ToUpper(string(words[0].text))]
	}
	switch {
	case c.run == nil:
		return command{}, nil, no("", "Unknown command")
	case c.state == afterLogin && s.account == nil:
		return command{}, nil, no("", "Log in first")
	case c.state == beforeLogin && s.account != nil:
		return command{}, nil, no("", "Already logged in")
	}
	form := ""
	for _, w := range words[1:] {
		args = append(args, w.text)
		if w.isString {
			form += "s"
		} else {
			form += "n"
		}
	}
	if !slices.Contains(c.args, form) {
		return command{}, nil, errArguments
	}
	return c, args, nil
}

func (s *clientSession) mayLogin() bool {
	return s.tls != nil || (s.cfg.AllowPlaintext != nil && s.cfg.AllowPlaintext())
}

// writeCapabilities implements RFC 5804 section 1.7.
func (s *clientSession) writeCapabilities() {
	add := func(name, value string) {
		s.out = fmt.Appendf(s.out, "%s %s\r\n", quoteString(name), quoteString(value))
	}
	add("IMPLEMENTATION", "altmail")
	extensions := sieve.Extensions()
	add("SIEVE", strings.Join(extensions, " "))
	if slices.Contains(extensions, "enotify") {
		add("NOTIFY", "mailto")
	}
	add("MAXREDIRECTS", strconv.Itoa(sieve.MaxRedirects))
	if s.mayLogin() {
		add("SASL", strings.Join(s.cfg.Logins.SASL(s.tls).Mechanisms(), " "))
	} else {
		add("SASL", "")
	}
	if s.account != nil {
		add("OWNER", s.account.Address())
	} else if s.tls == nil && s.cfg.TLS != nil {
		s.out = append(s.out, "\"STARTTLS\"\r\n"...)
	}
	add("VERSION", "1.0")
}

func (s *clientSession) capability([][]byte) (*response, error) {
	s.writeCapabilities()
	return nil, nil
}

var loggedOut = &response{status: "OK", text: "Logged out"}

func (s *clientSession) logout([][]byte) (*response, error) { return loggedOut, nil }

func (s *clientSession) noop(args [][]byte) (*response, error) {
	if len(args) == 0 {
		return nil, nil
	}
	return &response{"OK", "TAG " + quoteString(string(args[0])), "Done"}, nil
}

// startTLS implements RFC 5804 section 2.2.
func (s *clientSession) startTLS([][]byte) (*response, error) {
	if s.tls != nil || s.cfg.TLS == nil {
		return nil, no("", "TLS is active or not available")
	}
	if err := s.sendResponse("OK \"Begin TLS now\"\r\n"); err != nil {
		return nil, &connError{err}
	}
	c, err := s.link.StartTLS(s.cfg.TLS)
	if err != nil {
		return nil, &connError{err}
	}
	// The new reader drops plaintext that followed the command; it may not come from the
	// TLS peer.
	s.conn = c
	s.tls = c
	s.r = bufio.NewReader(c)
	s.writeCapabilities()
	return nil, nil
}

// runExchange runs the SASL exchange that the arguments of AUTHENTICATE begin.
func (s *clientSession) runExchange(args [][]byte) (*lookup.Account, error) {
	x, err := s.cfg.Logins.SASL(s.tls).Start(string(args[0]))
	if err != nil {
		return nil, err
	}
	d := session.Dialogue{Exchange: x, Ask: s.sendChallenge}
	if len(args) == 2 {
		d.Initial, err = sasl.DecodeResponse(args[1])
		if err != nil {
			return nil, err
		}
	}
	return s.cfg.Logins.Run(s.link, d)
}

// authenticate implements RFC 5804 section 2.1. No mechanism has a security layer, so the
// capabilities are not sent again.
func (s *clientSession) authenticate(args [][]byte) (*response, error) {
	if !s.mayLogin() {
		return nil, no("ENCRYPT-NEEDED", "Use STARTTLS first")
	}
	var err error
	s.account, err = s.runExchange(args)
	switch {
	case err == nil:
		s.budget = s.cfg.Conns.Fair.Join(s.account.ID())
		return &response{status: "OK", text: "Logged in"}, nil
	case errors.Is(err, mailstore.ErrLimit):
		return nil, no("TRYLATER", "Too many connections of this account")
	case errors.Is(err, sasl.ErrCredentials):
		s.badLogins++
		if s.badLogins >= maxBadLogins {
			return nil, bye("", "Too many failed logins")
		}
	}
	return nil, err
}

// sendChallenge sends a challenge and returns the client's response.
func (s *clientSession) sendChallenge(challenge []byte) ([]byte, error) {
	if err := s.sendResponse(quoteString(base64.StdEncoding.EncodeToString(challenge)) + "\r\n"); err != nil {
		return nil, &connError{err}
	}
	words, err := s.receiveCommand()
	switch {
	case err != nil:
		return nil, err
	case len(words) != 1 || !words[0].isString:
		return nil, sasl.ErrMalformed
	case string(words[0].text) == "*":
		return nil, no("", "Authentication cancelled")
	}
	return sasl.DecodeResponse(words[0].text)
}

// haveSpace implements RFC 5804 section 2.5. It does not count the size of all scripts
// together; the RFC allows a later PUTSCRIPT to fail.
func (s *clientSession) haveSpace(args [][]byte) (*response, error) {
	name := string(args[0])
	if err := lookup.CheckScriptName(name); err != nil {
		return nil, err
	}
	size, err := strconv.ParseUint(string(args[1]), 10, 64)
	if errors.Is(err, strconv.ErrSyntax) {
		return nil, errArguments
	}
	if size > lookup.MaxScriptSize {
		return nil, errScriptSize
	}
	all, err := userscript.ListScripts(s.account)
	if err != nil {
		return nil, err
	}
	exists := slices.ContainsFunc(all, func(x lookup.Script) bool { return x.Name == name })
	if !exists && len(all) >= lookup.MaxScripts {
		return nil, mailstore.ErrLimit
	}
	return nil, nil
}

// warningResponse turns the result of a check of a script into the result of a command.
func warningResponse(warnings []string, err error) (*response, error) {
	if err != nil || len(warnings) == 0 {
		return nil, err
	}
	return &response{"OK", "WARNINGS", strings.Join(warnings, "; ")}, nil
}

func (s *clientSession) putScript(args [][]byte) (*response, error) {
	ctx, cancel := s.quorumContext()
	defer cancel()
	return warningResponse(userscript.PutScript(ctx, s.cfg.Commit, s.account, string(args[0]), args[1]))
}

func (s *clientSession) checkScript(args [][]byte) (*response, error) {
	ctx, cancel := s.quorumContext()
	defer cancel()
	return warningResponse(userscript.CheckScript(ctx, s.account, "", args[0]))
}

func (s *clientSession) listScripts([][]byte) (*response, error) {
	all, err := userscript.ListScripts(s.account)
	for _, x := range all {
		s.out = append(s.out, quoteString(x.Name)...)
		if x.Active {
			s.out = append(s.out, " ACTIVE"...)
		}
		s.out = append(s.out, "\r\n"...)
	}
	return nil, err
}

func (s *clientSession) getScript(args [][]byte) (*response, error) {
	src, err := userscript.GetScript(s.account, string(args[0]), 0)
	if err != nil {
		return nil, err
	}
	if len(src) > maxSmall {
		if err := s.reserveMemory(uint64(len(src))); err != nil {
			return nil, err
		}
	}
	s.out = fmt.Appendf(s.out, "{%d}\r\n%s\r\n", len(src), src)
	return nil, nil
}

func (s *clientSession) setActive(args [][]byte) (*response, error) {
	ctx, cancel := s.quorumContext()
	defer cancel()
	return nil, userscript.ActivateScript(ctx, s.cfg.Commit, s.account, string(args[0]))
}

func (s *clientSession) deleteScript(args [][]byte) (*response, error) {
	return s.removeName(func(ctx context.Context) error {
		return userscript.DeleteScript(ctx, s.cfg.Commit, s.account, string(args[0]))
	})
}

func (s *clientSession) renameScript(args [][]byte) (*response, error) {
	return s.removeName(func(ctx context.Context) error {
		return userscript.RenameScript(ctx, s.cfg.Commit, s.account, string(args[0]), string(args[1]))
	})
}

// removeName runs a change that takes a name away, and warns if the active script needs that
// name. It does not refuse, because editors replace a script by deleting it first.
func (s *clientSession) removeName(change func(context.Context) error) (*response, error) {
	ctx, cancel := s.quorumContext()
	defer cancel()
	if err := change(ctx); err != nil {
		return nil, err
	}
	if err := userscript.CheckActiveScript(ctx, s.account); err != nil {
		// The change is committed, so the answer is OK in any case.
		return &response{"OK", "WARNINGS", "The active script cannot run: " + s.replyError(err).text}, nil
	}
	return nil, nil
}
