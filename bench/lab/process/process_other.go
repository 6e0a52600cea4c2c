//go:build !linux

package process

import (
	"errors"
	"syscall"
	"time"
)

func childAttr() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// setTimerSlack does nothing: only Linux has timer slack.
func setTimerSlack(time.Duration) error { return nil }

// ReadCPU needs Linux.
func ReadCPU(int) (time.Duration, error) { return 0, errors.ErrUnsupported }
