package client

import (
	"errors"
	"slices"
	"strings"
)

var (
	// ErrUnreachable means that no connection to the server succeeded.
	ErrUnreachable = errors.New("can't connect")
	// ErrProtocol means that the server's reply is malformed or out of place.
	ErrProtocol = errors.New("an answer that is none in this protocol")
)

// ConnError is a failure of the connection in one step, such as "greeting" or "RCPT".
// The connection is unusable afterwards.
type ConnError struct {
	Step string
	Err  error
}

func (e *ConnError) Error() string { return e.Step + ": " + e.Err.Error() }
func (e *ConnError) Unwrap() error { return e.Err }

// ReplyError is a negative reply from the server.
type ReplyError struct {
	Step   string
	Status string // SMTP: the reply code and its enhanced code; IMAP: NO, BAD or BYE
	Code   string // the name of an IMAP response code
	Text   string
	Closed bool // the server closes the connection after it
}

func (e *ReplyError) Error() string { return strings.TrimSpace(e.Label() + " " + e.Text) }

// Label describes the reply without its text, which may name people: "RCPT: 451 4.3.2"
// or "APPEND: NO [UNAVAILABLE]".
func (e *ReplyError) Label() string {
	if e.Code != "" {
		return e.Step + ": " + e.Status + " [" + e.Code + "]"
	}
	return e.Step + ": " + e.Status
}

// Usable reports whether err is a negative reply that leaves the connection usable.
func Usable(err error) bool {
	e, ok := errors.AsType[*ReplyError](err)
	return ok && !e.Closed
}

// Refused reports whether an error of an IMAP command proves that it did nothing: a
// NO or BAD that does not say UNAVAILABLE.
func Refused(err error) bool {
	e, ok := errors.AsType[*ReplyError](err)
	return ok && (e.Status == "NO" || e.Status == "BAD") && e.Code != "UNAVAILABLE"
}

// Denied reports whether an IMAP or SMTP error says that the account, its password or a
// mailbox is not valid, or that a message must not be sent again.
func Denied(err error) bool {
	codes := []string{"AUTHENTICATIONFAILED", "CONTACTADMIN", "NONEXISTENT", "TRYCREATE", "OVERQUOTA"}
	e, ok := errors.AsType[*ReplyError](err)
	return ok && (strings.HasPrefix(e.Status, "5") || slices.Contains(codes, e.Code))
}

// IsTemporary reports whether an error leaves open if an operation took place.
func IsTemporary(err error) bool {
	reply, ok := errors.AsType[*ReplyError](err)
	if !ok {
		_, broken := errors.AsType[*ConnError](err)
		return broken
	}
	return reply.Closed || reply.Code == "UNAVAILABLE" || strings.HasPrefix(reply.Text, "[SYS/TEMP]") ||
		strings.HasPrefix(reply.Status, "451") || strings.HasPrefix(reply.Status, "454")
}
