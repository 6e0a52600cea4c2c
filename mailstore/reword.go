package mailstore

import (
	"fmt"
	"strings"
)

// reworded replaces the text of an error and keeps its kind.
type reworded struct {
	err  error
	text string
}

func (e reworded) Error() string { return e.text }
func (e reworded) Unwrap() error { return e.err }

// NewError returns an error that matches kind but has only the given text.
func NewError(kind error, format string, a ...any) error {
	return reworded{kind, fmt.Sprintf(format, a...)}
}

// NewNameError returns the error for a malformed address or domain.
func NewNameError(name string, err error) error {
	why := strings.TrimPrefix(err.Error(), ErrNoAddress.Error()+": ")
	return NewError(ErrBadName, "%q is not valid: %s", name, why)
}
