package ingest

import (
	"errors"

	"altmail.se/altmail/frontend/message"
)

// MaxHeader is the largest header of a new message, in bytes. It is below the amount
// that message.Fields reads, so no field can hide from a check.
const MaxHeader = 512 << 10

// ErrHeaderTooBig is returned for a header larger than MaxHeader.
var ErrHeaderTooBig = errors.New("message header is larger than 512 KiB")

// CheckHeader applies MaxHeader to a message. Mail that was stored before, and is
// only copied or restored, is not checked.
func CheckHeader(raw []byte) error {
	if len(raw) <= MaxHeader {
		return nil
	}
	size := 0
	for f := range message.Fields(raw) {
		size += len(f.Raw)
		if size > MaxHeader {
			return ErrHeaderTooBig
		}
	}
	return nil
}
