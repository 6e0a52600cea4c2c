//go:build !linux

package setup

import "syscall"

// allowLowPorts does nothing: only Linux has capabilities.
func allowLowPorts(*syscall.SysProcAttr) {}

func checkClockSync() finding { return newWarning("the clock was not checked; run an NTP client") }
