package imap

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"net/netip"
	"strings"
	"time"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// mayLogin reports whether passwords may be sent on this connection.
func (s *clientSession) mayLogin() bool { return s.tls || s.srv.config().AllowPlaintext }

func (s *clientSession) saslOptions() *sasl.Options {
	c, _ := s.tlsConn()
	return s.srv.logins.SASL(c)
}

func cmdLogout(c *call) error {
	if err := c.args.End(); err != nil {
		return err
	}
	c.s.w.Status("*", goimap.StatusResponseTypeBye, "", "Logging out")
	c.s.w.Status(c.s.frame.Tag, goimap.StatusResponseTypeOK, "", "LOGOUT completed")
	return errLogout
}

// cmdID implements RFC 2971. Of the client's values, only a visitor's address is used.
func cmdID(c *call) error {
	pairs := c.args.ID()
	if err := c.args.End(); err != nil {
		return err
	}
	// Text from before STARTTLS may not come from the TLS peer.
	if visitor, ok := findVisitor(pairs); ok && c.s.mayLogin() {
		c.s.link.Visitor = visitor
	}
	c.s.identified = true
	c.s.w.Untagged(`ID ("name" "altmail" "support-url" "https://altmail.se/")`).CRLF()
	return nil
}

// findVisitor returns the address in the field of ID by which webmail names its visitor to Dovecot.
func findVisitor(pairs []string) (netip.Addr, bool) {
	for i := 0; i < len(pairs); i += 2 {
		if strings.EqualFold(pairs[i], "x-originating-ip") {
			visitor, err := netip.ParseAddr(pairs[i+1])
			return visitor.WithZone(""), err == nil
		}
	}
	return netip.Addr{}, false
}

// cmdStartTLS implements RFC 9051 section 6.2.1.
func cmdStartTLS(c *call) error {
	if err := c.args.End(); err != nil {
		return err
	}
	s := c.s
	if s.tls {
		return bad("TLS is already active")
	}
	if s.srv.config().TLS == nil || s.isCompressed() {
		return bad("TLS is not available")
	}
	s.w.Status(s.frame.Tag, goimap.StatusResponseTypeOK, "", "Begin TLS now")
	if err := s.w.Flush(); err != nil {
		return &connError{err}
	}
	c.done = true
	// Drop plaintext that follows the command; it may not come from the TLS peer.
	if err := s.startTLS(); err != nil {
		return &connError{err}
	}
	return nil
}

// cmdLogin implements RFC 9051 section 6.2.3.
func cmdLogin(c *call) error {
	c.args.SP()
	user := c.args.Astring()
	c.args.SP()
	password := c.args.Password()
	if err := c.args.End(); err != nil {
		return err
	}
	if !c.s.mayLogin() {
		return no(goimap.ResponseCodePrivacyRequired, "Use STARTTLS first")
	}
	x, err := c.s.saslOptions().Start(sasl.Plain)
	if err != nil {
		return err
	}
	msg := bytes.Join([][]byte{nil, user, password}, []byte{0})
	defer clear(msg)
	return c.runLogin(x, msg)
}

// cmdAuthenticate implements RFC 9051 section 6.2.2.
func cmdAuthenticate(c *call) error {
	c.args.SP()
	mech := c.args.Word()
	var initial []byte
	if c.args.Err() == nil && c.args.Peek(' ') {
		c.args.SP()
		enc := c.args.Base64()
		if bytes.Equal(enc, []byte("=")) {
			initial = []byte{} // RFC 4959 section 3: an empty one
		} else if c.args.Err() == nil {
			var err error
			initial, err = decodeBase64(enc)
			if err != nil {
				return err
			}
		}
	}
	if err := c.args.End(); err != nil {
		return err
	}
	if !c.s.mayLogin() {
		return no(goimap.ResponseCodePrivacyRequired, "Use STARTTLS first")
	}
	x, err := c.s.saslOptions().Start(mech)
	if errors.Is(err, sasl.ErrMechanism) {
		return no(goimap.ResponseCodeCannot, "No such mechanism")
	}
	if err != nil {
		return err
	}
	return c.runLogin(x, initial)
}

func decodeBase64(enc []byte) ([]byte, error) {
	out := make([]byte, base64.StdEncoding.DecodedLen(len(enc)))
	n, err := base64.StdEncoding.Decode(out, enc)
	if err != nil {
		return nil, &imapwire.SyntaxError{Text: "Malformed base64"}
	}
	return out[:n], nil
}

// cmdUnauthenticate implements RFC 8437. It resets the connection, including enabled
// extensions, to its state before login. TLS stays on.
func cmdUnauthenticate(c *call) error {
	if err := c.args.End(); err != nil {
		return err
	}
	s := c.s
	s.sub.Close()
	s.link.Logout()
	s.srv.detachBudgets(s)
	s.deselect()
	s.account = nil
	s.sub = nil
	s.notify = nil
	s.masked = nil
	s.optional = nil
	s.most = 0
	s.rev2 = false
	s.utf8 = false
	s.condStore = false
	s.qresync = false
	s.uidonly = false
	s.w.UTF8 = false
	s.stale = false
	s.reset = false
	s.signal = false
	s.loginFrom = time.Now()
	c.code = withArgs(codeCapability, "%s", s.capabilities())
	return nil
}

// maxResponse bounds a line of an exchange: RFC 4422 sets no limit, tokens of
// several KiB are in use.
const maxResponse = 64 << 10

// runLogin runs an exchange to its end.
func (c *call) runLogin(x *sasl.Exchange, msg []byte) error {
	s := c.s
	var mask []string
	account, err := s.srv.logins.Run(s.link, session.Dialogue{
		Exchange: x,
		Initial:  msg,
		Ask:      s.sendChallenge,
		Open: func(a *lookup.Account) (err error) {
			mask, err = s.srv.config().Lookup.Mask(a)
			return err
		},
	})
	if err != nil {
		return c.countFailedLogin(err)
	}
	if id, _ := x.Identity(); id.Key != nil {
		s.srv.config().Commit.Tidy(account)
	}
	s.srv.attachBudgets(s, account.ID())
	s.srv.stats.logins.Add(1)
	s.account = account
	s.applyMask(mask)
	s.sub = s.srv.config().Feed.Subscribe(account.ID())
	c.code = withArgs(codeCapability, "%s", s.capabilities())
	c.text = "Logged in"
	return nil
}

// sendChallenge sends a challenge and returns the client's response.
func (s *clientSession) sendChallenge(challenge []byte) ([]byte, error) {
	out := append(s.w.Buf(), "+ "...)
	out = base64.StdEncoding.AppendEncode(out, challenge)
	s.w.SetBuf(append(out, "\r\n"...))
	line, err := s.rd.ReadLine(nil, maxResponse)
	if err != nil {
		return nil, &connError{err}
	}
	if bytes.Equal(line, []byte("*")) {
		return nil, bad("Authentication cancelled") // RFC 9051 section 6.2.2
	}
	return decodeBase64(line)
}

// countFailedLogin counts a refused login, and returns the error to answer with.
func (c *call) countFailedLogin(err error) error {
	s := c.s
	switch {
	case isFatal(err):
		return err
	case errors.Is(err, context.Canceled):
		if why := s.link.Ending(); why != nil {
			return why
		}
		return err
	case errors.Is(err, auth.ErrThrottled):
		return no(goimap.ResponseCodeLimit, "Too many failed logins from your network, try again in 15 minutes")
	case errors.Is(err, mailstore.ErrLimit):
		return no(goimap.ResponseCodeLimit, "Too many connections of this account")
	case errors.Is(err, cluster.ErrUnavailable), errors.Is(err, context.DeadlineExceeded):
		// Clients show any NO as a failed login, and users then type other passwords.
		return no(goimap.ResponseCodeUnavailable, "The server can't check passwords just now. Yours is not wrong: try again in a few minutes")
	case !errors.Is(err, sasl.ErrCredentials):
		return err
	}
	s.srv.stats.badLogins.Add(1)
	s.badAuth++
	if s.badAuth >= s.srv.config().Limits.BadLogins {
		if err := s.replyError(s.frame.Tag, s.frame.Name, err); err != nil {
			return err
		}
		return errTooManyLogins
	}
	return err
}
