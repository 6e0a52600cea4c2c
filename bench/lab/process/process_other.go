//go:build !linux

package process

import (
	"syscall"
	"time"
)

func childAttr() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// setTimerSlack does nothing: only Linux has timer slack.
func setTimerSlack(time.Duration) error { return nil }
