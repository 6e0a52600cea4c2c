//go:build !linux

package admission

import "golang.org/x/sys/unix"

// hangUpEvents makes poll(2) report at least a connection that was reset.
const hangUpEvents = unix.POLLHUP
