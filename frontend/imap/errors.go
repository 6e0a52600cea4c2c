package imap

import (
	"context"
	"errors"
	"strings"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore"
)

// no returns the error for a tagged NO. The text is for the client.
func no(code goimap.ResponseCode, text string) error {
	return &goimap.Error{Type: goimap.StatusResponseTypeNo, Code: code, Text: text}
}

// bad returns the error for a tagged BAD. The text is for the client.
func bad(text string) error { return &goimap.Error{Type: goimap.StatusResponseTypeBad, Text: text} }

var (
	// errCutShort means that a response cannot be finished, so the connection is
	// unusable.
	errCutShort = errors.New("response cannot be finished")
	// errBoxGone means that the selected mailbox was deleted or replaced.
	errBoxGone       = errors.New("selected mailbox is gone")
	errIdleOver      = errors.New("idle for too long")
	errTooBad        = errors.New("too many bad commands")
	errTooManyLogins = errors.New("too many failed logins")
	errTransfer      = errors.New("a message cannot be transferred now")
)

// errTryCreate answers a command whose destination does not exist (RFC 9051 section 6.3.12).
var errTryCreate = no(goimap.ResponseCodeTryCreate, "No such mailbox")

var errUploadsBusy = no(goimap.ResponseCodeLimit, "Too many messages are being uploaded, try again later")

// explainMissingMailbox says which mailbox was missing in a change that takes messages from
// the selected one to another. It returns other errors unchanged.
func (s *clientSession) explainMissingMailbox(err error) error {
	if !errors.Is(err, mailstore.ErrNoMailbox) {
		return err
	}
	if _, err := s.box.owner.MailboxByID(s.box.id); err != nil {
		return errBoxGone
	}
	return errTryCreate
}

// isBad reports whether an error is answered with BAD.
func isBad(err error) bool {
	var syn *imapwire.SyntaxError
	if errors.As(err, &syn) && !syn.BadName {
		return true
	}
	var ref *goimap.Error
	return errors.As(err, &ref) && ref.Type == goimap.StatusResponseTypeBad
}

// connError is a failure of the connection.
type connError struct{ err error }

func (e *connError) Error() string { return e.err.Error() }
func (e *connError) Unwrap() error { return e.err }

// breaksOutput reports whether no further response can be sent after an error.
func breaksOutput(err error) bool {
	return err != nil && (errors.Is(err, errCutShort) || errors.As(err, new(*connError)))
}

// isFatal reports whether an error ends the connection.
func isFatal(err error) bool {
	if err == nil {
		return false
	}
	if breaksOutput(err) {
		return true
	}
	for _, f := range fatalErrors {
		if errors.Is(err, f) {
			return true
		}
	}
	return false
}

var fatalErrors = []error{errLogout, errBoxGone, errShutdown, errKicked, errLoginDue,
	errTooManyLogins, errIdleOver, errTransfer, imapwire.ErrTooMuch}

// answers maps errors of lower packages to responses; the first match wins. RFC 5530
// defines the codes.
var answers = []struct {
	err  error
	code goimap.ResponseCode
	text string
}{
	{mailstore.ErrNoMailbox, goimap.ResponseCodeNonExistent, "No such mailbox"},
	{mailstore.ErrMailboxExists, goimap.ResponseCodeAlreadyExists, "Mailbox already exists"},
	{mailstore.ErrBadName, goimap.ResponseCodeCannot, "Invalid name"},
	{mailstore.ErrOverQuota, goimap.ResponseCodeOverQuota, "Account is over its quota"},
	{mailstore.ErrTooBig, goimap.ResponseCodeTooBig, "Message is too big"},
	{mailstore.ErrLimit, goimap.ResponseCodeLimit, "A server limit was reached"},
	{cluster.ErrTooLarge, goimap.ResponseCodeLimit, "Too much for one command"},
	{mailstore.ErrExpunged, codeExpungeIssued, "Message was expunged"},
	{mailstore.ErrReadOnly, goimap.ResponseCodeNoPerm, "Account is read-only until it is paid for"},
	{mailstore.ErrAppPassword, goimap.ResponseCodeNoPerm, "An app password cannot share a mailbox, or rename a shared one: use your account's web page or your own password"},
	{mailstore.ErrNotPermitted, goimap.ResponseCodeNoPerm, "Not permitted"},
	{mailstore.ErrLoginsClosed, goimap.ResponseCodeUnavailable, "Logins are closed until the operator opens them"},
	{mailstore.ErrSuspended, goimap.ResponseCodeContactAdmin, "Account is suspended"},
	{mailstore.ErrLocked, goimap.ResponseCodeNoPerm, "Mail is locked with its owner's password: log in again"},
	{mailstore.ErrConflict, goimap.ResponseCodeInUse, "Changed by another client meanwhile, try again"},
	{mailstore.ErrExpired, goimap.ResponseCodeUnavailable, "Took too long, try again"},
	{mailstore.ErrNoAccount, goimap.ResponseCodeContactAdmin, "Account does not exist any more"},
	{cluster.ErrNoSpace, goimap.ResponseCodeUnavailable, "No room for new messages at this time"},
	{cluster.ErrDiskFull, goimap.ResponseCodeUnavailable, "The server's disk is full, try again later"},
	{cluster.ErrUnavailable, goimap.ResponseCodeUnavailable, "Not available at this time, try again"},
	{cluster.ErrRefused, goimap.ResponseCodeUnavailable, "Not available at this time, try again"},
	{cluster.ErrStopped, goimap.ResponseCodeUnavailable, "Server is shutting down"},
	{mailstore.ErrBucket, goimap.ResponseCodeUnavailable, "Older mail is not available at this time, try again later"},
	{cluster.ErrNotHere, goimap.ResponseCodeUnavailable, "Message is not available at this time"},
	{context.DeadlineExceeded, goimap.ResponseCodeUnavailable, "Not available at this time, try again"},
	{context.Canceled, goimap.ResponseCodeUnavailable, "Interrupted"},
	{message.ErrUnknownEncoding, goimap.ResponseCodeUnknownCTE, "Unknown content transfer encoding"},
	{mailstore.ErrDamaged, goimap.ResponseCodeServerBug, "Stored message is damaged"},
	{sasl.ErrCredentials, goimap.ResponseCodeAuthenticationFailed, "Wrong user or password"},
	{sasl.ErrMalformed, "", "Malformed response"},
}

// chooseResponse returns the response to a command that failed. It logs an error that is the
// server's own fault.
func (s *clientSession) chooseResponse(name string, err error) (goimap.StatusResponseType, goimap.ResponseCode, string) {
	var syn *imapwire.SyntaxError
	if errors.As(err, &syn) {
		if syn.BadName {
			return goimap.StatusResponseTypeNo, goimap.ResponseCodeCannot, capitalize(syn.Text)
		}
		return goimap.StatusResponseTypeBad, "", capitalize(syn.Text)
	}
	var ref *goimap.Error
	if errors.As(err, &ref) {
		return ref.Type, ref.Code, ref.Text
	}
	help := s.srv.logins.FormatHelp(err)
	var closed *mailstore.ClosedError
	if errors.As(err, &closed) {
		// Clients must show an ALERT to their user (RFC 9051 section 7.1).
		return goimap.StatusResponseTypeNo, goimap.ResponseCodeAlert, closed.Error() + help
	}
	code := goimap.ResponseCodeServerBug
	text := "Internal error"
	for _, answer := range answers {
		if errors.Is(err, answer.err) {
			code, text = answer.code, answer.text
			break
		}
	}
	if code == goimap.ResponseCodeServerBug {
		s.srv.stats.errors.Add(1)
		s.srv.log.Error("imap: command failed", "command", name, "err", err)
	}
	return goimap.StatusResponseTypeNo, code, text + help
}

// replyError sends the response for a failed command.
func (s *clientSession) replyError(tag, name string, err error) error {
	status, code, text := s.chooseResponse(name, err)
	if isTemporary(err, code) && s.takesRefusalAsFinal(tag, name) {
		return errTransfer
	}
	if status == goimap.StatusResponseTypeBad {
		s.srv.stats.bad.Add(1)
		s.bad++
		if s.bad > s.srv.config().Limits.Bad || (s.account == nil && s.bad > s.srv.config().Limits.BadPreAuth) {
			return errTooBad
		}
	} else {
		s.bad = 0
		s.srv.stats.no.Add(1)
		if code == goimap.ResponseCodeUnavailable {
			s.srv.stats.unavailable.Add(1)
		}
	}
	if tag == "" {
		// A command without a tag gets an untagged BAD (RFC 9051 section 7.1).
		tag = "*"
	}
	s.w.Status(tag, status, code, text)
	return nil
}

// isTemporary reports whether a command that failed with an error, which is answered with a code,
// may succeed in a later session although the user changes nothing.
func isTemporary(err error, code goimap.ResponseCode) bool {
	switch code {
	case goimap.ResponseCodeUnavailable, goimap.ResponseCodeInUse:
		return true
	case goimap.ResponseCodeServerBug:
		return !errors.Is(err, mailstore.ErrDamaged)
	}
	return errors.Is(err, errUploadsBusy) || errors.Is(err, mailstore.ErrLocked)
}

func capitalize(s string) string {
	if s == "" {
		return "Syntax error"
	}
	return strings.ToUpper(s[:1]) + s[1:]
}
