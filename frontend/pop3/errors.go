package pop3

import (
	"context"
	"errors"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore"
)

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
	{session.ErrFull, refusal{"[SYS/TEMP] Too many connections", final}},
	{session.ErrCrowded, refusal{"[SYS/TEMP] Too many connections from your address without a login", final}},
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
	{cluster.ErrClock, errTryLater},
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
	r := refusal{"[SYS/TEMP] Internal error", plain}
	for _, known := range refusals {
		if errors.Is(err, known.err) {
			if r = known.refusal; !errors.Is(known.err, mailstore.ErrDamaged) {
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
		if s.bad++; s.bad > maxBad || s.drop == nil && s.bad > maxBadPreAuth {
			r = refusal{"Too many bad commands", final}
		}
	}
	s.writeLine("-ERR %s", r.text)
	s.done = s.done || r.kind == final
}
