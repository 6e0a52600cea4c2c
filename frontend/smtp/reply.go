package smtp

import (
	"errors"

	gosmtp "github.com/emersion/go-smtp"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/sieve/delivery"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

func newReply(code, class, subject, detail int, text string) *gosmtp.SMTPError {
	return &gosmtp.SMTPError{Code: code, EnhancedCode: gosmtp.EnhancedCode{class, subject, detail}, Message: text}
}

// Replies (RFC 5321 section 4.2, RFC 3463). None reveals message content or internal
// errors.
var (
	errTooBig    = newReply(552, 5, 3, 4, "message is too big")
	errNoMemory  = newReply(452, 4, 3, 1, "no memory for messages, try again later")
	errNewline   = newReply(550, 5, 6, 0, "message has a bare CR or LF, lines must end with CRLF (RFC 5321 section 2.3.8)")
	errNUL       = newReply(550, 5, 6, 0, "message has a NUL, binary content must be encoded (RFC 2045 section 2.7)")
	errLoop      = newReply(554, 5, 4, 6, "too many hops, mail loop")
	errSequence  = newReply(503, 5, 5, 1, "bad sequence of commands")
	errNested    = newReply(503, 5, 5, 1, "sender was already given")
	errAuthFirst = newReply(530, 5, 7, 0, "authentication required")
	errRevoked   = newReply(451, 4, 7, 0, "the login is no longer valid, log in again")
	errAuthInTx  = newReply(503, 5, 5, 1, "AUTH is not allowed during a transaction")
	errAuthPlain = newReply(538, 5, 7, 11, "encryption required, use STARTTLS")
	errSender    = newReply(501, 5, 1, 7, "malformed sender address")
	errRecipient = newReply(501, 5, 1, 3, "malformed recipient address")
	errNeedUTF8  = newReply(553, 5, 6, 7, "address needs SMTPUTF8")
	errNotOwn    = newReply(550, 5, 7, 1, "sender address is not one of yours")
	errUnknown   = newReply(550, 5, 1, 1, "no such address here")
	errClosed    = newReply(550, 5, 2, 1, "this mailbox is closed")
	errRelay     = newReply(550, 5, 7, 1, "relaying denied")
	errNoRelay   = newReply(550, 5, 7, 1, "this server cannot send mail to other providers")
	errFull      = newReply(452, 4, 2, 2, "mailbox is full")
	errTooBigFor = newReply(552, 5, 2, 3, "message is bigger than this recipient may get")
	errQuorum    = newReply(451, 4, 3, 2, "mail store is not available, try again later")
	errNotSetUp  = newReply(451, 4, 3, 5, "this server has no accounts yet, try again later")
	errDisk      = newReply(452, 4, 3, 1, "no disk space, try again later")
	errLocal     = newReply(451, 4, 3, 0, "local error, try again later")
	errBroken    = newReply(451, 4, 4, 2, "transfer of the message was interrupted")
	errBadAuth   = newReply(535, 5, 7, 8, "wrong user or password")
	errAuthForm  = newReply(501, 5, 5, 2, "malformed authentication message")
	errAuthOut   = newReply(454, 4, 7, 0, "the server can't check passwords just now. Yours is not wrong: try again in a few minutes")
	errThrottled = newReply(454, 4, 7, 0, "too many failed logins, try again later")
	errDisabled  = newReply(525, 5, 7, 13, "account is disabled")
	errReadOnly  = newReply(550, 5, 7, 13, "your account is read-only until it is paid for")
	errDeferred  = newReply(450, 4, 2, 1, "this mailbox takes no mail at present, try again later")
	errMechanism = newReply(504, 5, 5, 4, "unknown authentication mechanism")
	errTooMany   = newReply(452, 4, 5, 3, "too many recipients")

	errUnsupported  = newReply(451, 4, 3, 2, "the service is being upgraded, try again later")
	errSlow         = newReply(421, 4, 4, 2, "message is arriving too slowly")
	errRate         = newReply(450, 4, 7, 28, "too much mail from your address, try again later")
	errHarvest      = newReply(450, 4, 7, 1, "too many unknown recipients from your address, try again later")
	errBigHeader    = newReply(552, 5, 3, 4, ingest.ErrHeaderTooBig.Error())
	errIdentities   = newReply(550, 5, 6, 0, "too many or too long From, Sender or Authentication-Results fields")
	errHeaderNotOwn = newReply(550, 5, 7, 1, "the From, Sender, Resent-From and Resent-Sender fields must contain only your own addresses, unless you pass on outside mail as its Sender or Resent-From")
)

// routeReply returns the reply to MAIL or RCPT. A refusal that may rest on stale state
// is never permanent (H8).
func routeReply(role Role, err error) *gosmtp.SMTPError {
	if answer, ok := err.(*gosmtp.SMTPError); ok {
		return answer
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, cluster.ErrNoSpace), errors.Is(err, cluster.ErrDiskFull):
		return errDisk
	case errors.Is(err, cluster.ErrUnavailable), errors.Is(err, cluster.ErrStopped), errors.Is(err, mailstore.ErrLoginsClosed):
		return errQuorum
	case errors.Is(err, ErrNotLocal):
		if role == Submission {
			return errNoRelay
		}
		return errRelay
	case errors.Is(err, lookup.ErrClosed):
		return errClosed
	case errors.Is(err, mailstore.ErrNoAddress), errors.Is(err, mailstore.ErrNoAccount):
		return errUnknown
	case errors.Is(err, mailstore.ErrOverQuota):
		return errFull
	case errors.Is(err, mailstore.ErrTooBig):
		return errTooBigFor
	case errors.Is(err, mailstore.ErrSuspended):
		return errDisabled
	case errors.Is(err, mailstore.ErrReadOnly):
		return errReadOnly
	}
	return errLocal
}

// deliverReply is the answer for one recipient of a delivery, nil for stored.
func deliverReply(err error) *gosmtp.SMTPError {
	if r, ok := err.(*delivery.Rejection); ok {
		return newReply(550, 5, 7, 1, r.Reason)
	}
	if answer, ok := err.(*gosmtp.SMTPError); ok {
		return answer
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, cluster.ErrNoSpace), errors.Is(err, cluster.ErrDiskFull):
		return errDisk
	case errors.Is(err, cluster.ErrUnavailable), errors.Is(err, cluster.ErrStopped), errors.Is(err, cluster.ErrRefused):
		return errQuorum
	case errors.Is(err, commit.ErrUnsupported):
		return errUnsupported
	case errors.Is(err, mailstore.ErrNoAccount), errors.Is(err, mailstore.ErrNoAddress):
		return errUnknown
	case errors.Is(err, mailstore.ErrOverQuota):
		return errFull
	case errors.Is(err, mailstore.ErrTooBig), errors.Is(err, cluster.ErrTooLarge):
		return errTooBig
	}
	return errLocal
}

// addHelp returns an answer with the provider's link for cause, if there is one. Use it only for
// the account's own user.
func (s *session) addHelp(answer *gosmtp.SMTPError, cause error) *gosmtp.SMTPError {
	help := s.srv.config().Brand.ReadProvider().FormatHelp(cause)
	if help == "" {
		return answer
	}
	longer := *answer
	longer.Message += help
	return &longer
}

// explainRefusal adds the provider's link to the refusal of a user who may not send. It returns
// other errors unchanged.
func (s *session) explainRefusal(err error) error {
	switch {
	case errors.Is(err, errReadOnly):
		return s.addHelp(errReadOnly, mailstore.ErrReadOnly)
	case errors.Is(err, errDisabled):
		return s.addHelp(errDisabled, mailstore.ErrSuspended)
	}
	return err
}

// authReply is the answer to a failed AUTH (RFC 4954 section 6).
func authReply(err error) *gosmtp.SMTPError {
	if closed, ok := errors.AsType[*mailstore.ClosedError](err); ok {
		return newReply(525, 5, 7, 13, closed.Error())
	}
	switch {
	case errors.Is(err, sasl.ErrCredentials):
		return errBadAuth
	case errors.Is(err, sasl.ErrMalformed):
		return errAuthForm
	case errors.Is(err, sasl.ErrMechanism):
		return errMechanism
	case errors.Is(err, auth.ErrThrottled):
		return errThrottled
	case errors.Is(err, mailstore.ErrSuspended):
		return errDisabled
	case errors.Is(err, mailstore.ErrLimit):
		return newReply(454, 4, 7, 0, "too many connections of this account")
	}
	return errAuthOut
}
