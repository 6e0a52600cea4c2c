package managesieve

import (
	"context"
	"errors"
	"fmt"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/sieve/userscript"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

var (
	errTooLong    = bye("", "Command too long")
	errArguments  = no("", "Wrong arguments")
	errScriptSize = no("QUOTA/MAXSIZE", fmt.Sprintf("A script has at most %d bytes", lookup.MaxScriptSize))

	tryLater = response{"NO", "TRYLATER", "Not available at this time, try again"}
)

// answers maps errors of lower packages to responses; the first match wins. RFC 5804
// section 1.3 defines the codes.
var answers = []struct {
	err error
	response
}{
	{session.ErrShutdown, response{"BYE", "TRYLATER", "Server is shutting down, connect again"}},
	{session.ErrKicked, response{"BYE", "", "Connection ended by an operator"}},
	{admission.ErrFull, response{"BYE", "TRYLATER", "Too many connections"}},
	{admission.ErrCrowded, response{"BYE", "TRYLATER", "Too many connections from your address without a login"}},
	{sasl.ErrCredentials, response{"NO", "", "Wrong user or password"}},
	{sasl.ErrMalformed, response{"NO", "", "Malformed response"}},
	{sasl.ErrMechanism, response{"NO", "", "No such mechanism"}},
	{auth.ErrThrottled, response{"NO", "TRYLATER", "Too many failed logins from your network, try again in 15 minutes"}},
	{lookup.ErrNoScript, response{"NO", "NONEXISTENT", "No such script"}},
	{lookup.ErrScriptName, response{"NO", "", "Invalid name: " + lookup.ErrScriptName.Error()}},
	{commit.ErrScriptActive, response{"NO", "ACTIVE", "The active script cannot be deleted"}},
	{commit.ErrUnsupported, response{"NO", "TRYLATER", "Not available until all servers are upgraded"}},
	{mailstore.ErrExists, response{"NO", "ALREADYEXISTS", "A script has this name already"}},
	{mailstore.ErrLimit, response{"NO", "QUOTA/MAXSCRIPTS", fmt.Sprintf("An account has at most %d scripts", lookup.MaxScripts)}},
	{mailstore.ErrOverQuota, response{"NO", "QUOTA", "The scripts of this account are too large together"}},
	{mailstore.ErrLoginsClosed, response{"NO", "TRYLATER", "Logins are closed until the operator opens them"}},
	{mailstore.ErrSuspended, response{"NO", "", "Account is suspended"}},
	{mailstore.ErrReadOnly, response{"NO", "", "Account is read-only until it is paid for"}},
	{mailstore.ErrAppPassword, response{"NO", "", "An app password cannot change a filter that has redirect or notify: use your account's web page or your own password"}},
	{mailstore.ErrNotPermitted, response{"NO", "", "Not permitted"}},
	{mailstore.ErrNoAccount, response{"NO", "", "Account does not exist any more"}},
	{mailstore.ErrExpired, tryLater},
	{cluster.ErrNoSpace, tryLater},
	{cluster.ErrUnavailable, tryLater},
	{cluster.ErrRefused, tryLater},
	{cluster.ErrStopped, tryLater},
	{context.DeadlineExceeded, tryLater},
	{context.Canceled, tryLater},
}

// errorResponse returns the response to an error, or nil for an internal error.
func errorResponse(err error) *response {
	if r, ok := errors.AsType[*response](err); ok {
		return r
	}
	if closed, ok := errors.AsType[*mailstore.ClosedError](err); ok {
		return &response{"NO", "", closed.Error()}
	}
	if errors.Is(err, userscript.ErrInvalidScript) {
		return &response{"NO", "", err.Error()}
	}
	for i := range answers {
		if errors.Is(err, answers[i].err) {
			return &answers[i].response
		}
	}
	return nil
}

// replyError returns the response for a failed command.
func (s *clientSession) replyError(err error) *response {
	if r := errorResponse(err); r != nil {
		reply := *r
		reply.text += s.cfg.Logins.FormatHelp(err)
		return &reply
	}
	s.cfg.Logger.Error("managesieve: command failed", "err", err)
	return &response{"NO", "TRYLATER", "Internal error"}
}
