package setup

import (
	"syscall"

	"golang.org/x/sys/unix"
)

func allowLowPorts(attr *syscall.SysProcAttr) {
	attr.AmbientCaps = []uintptr{unix.CAP_NET_BIND_SERVICE}
}

// checkClockSync asks the kernel whether an NTP client keeps the clock (adjtimex(2)).
func checkClockSync() finding {
	if state, err := unix.Adjtimex(&unix.Timex{}); err != nil || state == unix.TIME_ERROR {
		return newWarning("no NTP client keeps the clock; run apt install chrony")
	}
	return newPass("an NTP client keeps the clock")
}
