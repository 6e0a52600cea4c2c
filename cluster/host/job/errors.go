package job

import (
	"context"
	"errors"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
)

// Tolerate marks an error that has a condition of its own, or that a stranger can cause. The runner
// logs and counts it, but yields no condition. Tolerate returns nil and panics unchanged.
func Tolerate(err error) error {
	if err == nil || boundary.IsPanic(err) {
		return err
	}
	return toleratedError{err}
}

type toleratedError struct{ error }

func (e toleratedError) Unwrap() error { return e.error }

// severity orders the outcomes of work.
type severity int

const (
	succeeded   severity = iota
	tolerated            // see Tolerate
	unavailable          // an outage of the cluster would explain it
	failed
	panicked
)

// outageErrors are the errors that any job may get while the cluster cannot commit.
var outageErrors = []error{cluster.ErrUnavailable, cluster.ErrNoSpace, cluster.ErrStopped, context.DeadlineExceeded}

func rateError(err error) severity {
	switch {
	case err == nil:
		return succeeded
	case boundary.IsPanic(err):
		return panicked
	case IsTolerated(err):
		return tolerated
	}
	for _, target := range outageErrors {
		if errors.Is(err, target) {
			return unavailable
		}
	}
	return failed
}

// IsTolerated reports whether all errors that err joins are tolerated.
func IsTolerated(err error) bool {
	switch e := err.(type) { //nolint:errorlint // errors.As would be content with one of them
	case toleratedError:
		return true
	case interface{ Unwrap() error }:
		return IsTolerated(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, part := range e.Unwrap() {
			if !IsTolerated(part) {
				return false
			}
		}
		return true
	}
	return false
}
