//go:build !linux

package peers

import (
	"os"
	"syscall"
	"time"
)

func childAttr() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

func datasync(f *os.File) error { return f.Sync() }

// setTimerSlack does nothing: only Linux has timer slack.
func setTimerSlack(time.Duration) error { return nil }
