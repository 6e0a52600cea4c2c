package process

import (
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// childAttr shields servers from the terminal's Ctrl-C, so that they can be stopped
// cleanly, and ends them when this process dies. The kernel clears that setting when a
// server changes its user; reap finds such servers at the next start.
func childAttr() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
}

// setTimerSlack sets the timer slack of the calling thread, which a child process
// inherits. Zero selects the thread's default.
func setTimerSlack(d time.Duration) error {
	return os.NewSyscallError("prctl", unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(d), 0, 0, 0))
}

// ReadCPU returns the CPU time of a process without its children. Unlike Stat.CPU, it is not rounded
// to a Tick.
func ReadCPU(pid int) (time.Duration, error) {
	clock := int32(^pid<<3 | 2) // as clock_getcpuclockid(3) computes it
	var used unix.Timespec
	err := unix.ClockGettime(clock, &used)
	return time.Duration(used.Nano()), err
}
