package delay

import (
	"errors"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// fdTimer is a timerfd. The Go runtime waits in whole milliseconds on Linux, which would
// add about 1 ms to every round trip.
type fdTimer struct {
	*os.File
	raw syscall.RawConn
}

func newPreciseTimer() (timer, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("timerfd_create", err)
	}
	f := os.NewFile(uintptr(fd), "timerfd")
	raw, err := f.SyscallConn()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return fdTimer{f, raw}, nil
}

// sleepUntil waits for the timer to become readable. It needs no read, because setting
// the timer also clears it.
func (t fdTimer) sleepUntil(at time.Time) error {
	var failed error
	err := t.raw.Read(func(fd uintptr) (done bool) {
		d := time.Until(at)
		if d <= 0 {
			return true
		}
		failed = unix.TimerfdSettime(int(fd), 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(d))}, nil)
		return failed != nil
	})
	if err != nil {
		return err
	}
	return os.NewSyscallError("timerfd_settime", failed)
}
