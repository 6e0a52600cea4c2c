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
)

func reply(code, class, subject, detail int, text string) *gosmtp.SMTPError {
	return &gosmtp.SMTPError{Code: code, EnhancedCode: gosmtp.EnhancedCode{class, subject, detail}, Message: text}
}

// Replies (RFC 5321 section 4.2, RFC 3463). None reveals message content or internal
// errors.
var (
	errTooBig    = reply(552, 5, 3, 4, "message is too big")
	errNoMemory  = reply(452, 4, 3, 1, "no memory for messages, try again later")
	errNewline   = reply(550, 5, 6, 0, "message has a bare CR or LF, lines must end with CRLF (RFC 5321 section 2.3.8)")
	errNUL       = reply(550, 5, 6, 0, "message has a NUL, binary content must be encoded (RFC 2045 section 2.7)")
	errLoop      = reply(554, 5, 4, 6, "too many hops, mail loop")
	errSequence  = reply(503, 5, 5, 1, "bad sequence of commands")
	errNested    = reply(503, 5, 5, 1, "sender was already given")
	errAuthFirst = reply(530, 5, 7, 0, "authentication required")
	errAuthInTx  = reply(503, 5, 5, 1, "AUTH is not allowed during a transaction")
	errAuthPlain = reply(538, 5, 7, 11, "encryption required, use STARTTLS")
	errSender    = reply(501, 5, 1, 7, "malformed sender address")
	errRecipient = reply(501, 5, 1, 3, "malformed recipient address")
	errNeedUTF8  = reply(553, 5, 6, 7, "address needs SMTPUTF8")
	errNotOwn    = reply(550, 5, 7, 1, "sender address is not one of yours")
	errUnknown   = reply(550, 5, 1, 1, "no such address here")
	errRelay     = reply(550, 5, 7, 1, "relaying denied")
	errNoRelay   = reply(550, 5, 7, 1, "this server cannot send mail to other providers")
	errFull      = reply(452, 4, 2, 2, "mailbox is full")
	errTooBigFor = reply(552, 5, 2, 3, "message is bigger than this recipient may get")
	errQuorum    = reply(451, 4, 3, 2, "mail store is not available, try again later")
	errDisk      = reply(452, 4, 3, 1, "no disk space, try again later")
	errLocal     = reply(451, 4, 3, 0, "local error, try again later")
	errBroken    = reply(451, 4, 4, 2, "transfer of the message was interrupted")
	errBadAuth   = reply(535, 5, 7, 8, "wrong user or password")
	errAuthForm  = reply(501, 5, 5, 2, "malformed authentication message")
	errAuthOut   = reply(454, 4, 7, 0, "the server can't check passwords just now. Yours is not wrong: try again in a few minutes")
	errThrottled = reply(454, 4, 7, 0, "too many failed logins, try again later")
	errDisabled  = reply(525, 5, 7, 13, "account is disabled")
	errMechanism = reply(504, 5, 5, 4, "unknown authentication mechanism")
	errTooMany   = reply(452, 4, 5, 3, "too many recipients")

	errSlow         = reply(421, 4, 4, 2, "message is arriving too slowly")
	errRate         = reply(450, 4, 7, 28, "too much mail from your address, try again later")
	errHarvest      = reply(450, 4, 7, 1, "too many unknown recipients from your address, try again later")
	errBigHeader    = reply(552, 5, 3, 4, ingest.ErrHeaderTooBig.Error())
	errIdentities   = reply(550, 5, 6, 0, "too many or too long From, Sender or Authentication-Results fields")
	errHeaderNotOwn = reply(550, 5, 7, 1, "the From, Sender, Resent-From and Resent-Sender fields must contain only your own addresses")
)

// routeReply returns the reply to MAIL or RCPT. A refusal that may rest on stale state
// is never permanent (H8).
func routeReply(role Role, err error) *gosmtp.SMTPError {
	switch answer, ready := err.(*gosmtp.SMTPError); {
	case err == nil, ready:
		return answer
	case errors.Is(err, cluster.ErrNoRoom), errors.Is(err, cluster.ErrDiskFull):
		return errDisk
	case errors.Is(err, cluster.ErrUnavailable), errors.Is(err, cluster.ErrStopped), errors.Is(err, mailstore.ErrHeld):
		return errQuorum
	case errors.Is(err, ErrNotLocal):
		if role == Submission {
			return errNoRelay
		}
		return errRelay
	case errors.Is(err, mailstore.ErrNoAddress), errors.Is(err, mailstore.ErrNoAccount):
		return errUnknown
	case errors.Is(err, mailstore.ErrOverQuota):
		return errFull
	case errors.Is(err, mailstore.ErrTooBig):
		return errTooBigFor
	case errors.Is(err, mailstore.ErrSuspended):
		return errDisabled
	}
	return errLocal
}

// deliverReply is the answer for one recipient of a delivery, nil for stored.
func deliverReply(err error) *gosmtp.SMTPError {
	if r, ok := err.(*delivery.Rejection); ok {
		return reply(550, 5, 7, 1, r.Reason)
	}
	switch answer, ready := err.(*gosmtp.SMTPError); {
	case err == nil, ready:
		return answer
	case errors.Is(err, cluster.ErrNoRoom), errors.Is(err, cluster.ErrDiskFull):
		return errDisk
	case errors.Is(err, cluster.ErrUnavailable), errors.Is(err, cluster.ErrStopped), errors.Is(err, cluster.ErrRefused):
		return errQuorum
	case errors.Is(err, mailstore.ErrNoAccount), errors.Is(err, mailstore.ErrNoAddress):
		return errUnknown
	case errors.Is(err, mailstore.ErrOverQuota):
		return errFull
	case errors.Is(err, mailstore.ErrTooBig), errors.Is(err, cluster.ErrTooLarge):
		return errTooBig
	}
	return errLocal
}

// authReply is the answer to a failed AUTH (RFC 4954 section 6).
func authReply(err error) *gosmtp.SMTPError {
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
	}
	return errAuthOut
}
