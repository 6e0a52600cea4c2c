package admission

import "golang.org/x/sys/unix"

// hangUpEvents makes poll(2) report the end of the input, even behind unread data.
const hangUpEvents = unix.POLLRDHUP
