// Package exit defines the exit codes of altmail and the errors that carry them.
package exit

import (
	"errors"
	"fmt"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster"
)

// The exit codes are those of sysexits where one fits, because MTAs and cron read them.
const (
	Done        = 0
	Failed      = 1
	Partly      = 3
	Usage       = 64
	Data        = 65
	NoAccount   = 67
	Unavailable = 69
	TryAgain    = 75
	NotAllowed  = 77
	Config      = 78
)

// codedError is an error with the exit code it ends the process with.
type codedError struct {
	code int
	err  error
}

func (e *codedError) Error() string { return e.err.Error() }

func (e *codedError) Unwrap() error { return e.err }

// With attaches an exit code to err. It returns nil if err is nil.
func With(code int, err error) error {
	if err == nil {
		return nil
	}
	return &codedError{code, err}
}

// Errorf is fmt.Errorf with an exit code.
func Errorf(code int, format string, a ...any) error {
	return &codedError{code, fmt.Errorf(format, a...)}
}

// Code maps an error to the exit code of its kind.
func Code(err error) int {
	var ce *codedError
	switch {
	case err == nil:
		return Done
	case errors.As(err, &ce):
		return ce.code
	case errors.Is(err, cluster.ErrUnavailable):
		return Unavailable
	case errors.Is(err, cluster.ErrQuorum):
		return NotAllowed
	}
	switch connect.CodeOf(err) {
	case connect.CodeUnavailable, connect.CodeDeadlineExceeded:
		return Unavailable
	case connect.CodeNotFound:
		return NoAccount
	case connect.CodeInvalidArgument, connect.CodeAlreadyExists, connect.CodeOutOfRange:
		return Data
	case connect.CodeFailedPrecondition, connect.CodePermissionDenied:
		return NotAllowed
	case connect.CodeAborted, connect.CodeResourceExhausted:
		return TryAgain
	}
	return Failed
}
