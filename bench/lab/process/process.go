// Package process starts and stops servers, and reads their process trees from /proc.
package process

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"
)

// Process is a child process. It ends when this program dies.
type Process struct {
	*os.Process
	Log  string        // path of its output
	Done chan struct{} // closed when it has been waited for
	Err  error         // how it ended; read after Done

	name string
}

// Start starts a program with its output appended to a log file. It first stops any
// process that a killed run left under the same pid file.
func Start(ctx context.Context, pidFile, log string, cmd *exec.Cmd) (*Process, error) {
	return StartWith(ctx, pidFile, log, cmd, (*exec.Cmd).Start)
}

// unitSlack equals TimerSlackNSec in deploy/altmail.service.
const unitSlack = time.Millisecond

// UnitSlack is a start function for StartWith. It gives the program and its children
// the timer slack of altmail's systemd unit.
func UnitSlack(cmd *exec.Cmd) error {
	if err := setTimerSlack(unitSlack); err != nil {
		return err
	}
	return cmd.Start()
}

// StartWith is like Start, but calls start on a thread of its own to start cmd.
func StartWith(ctx context.Context, pidFile, log string, cmd *exec.Cmd, start func(*exec.Cmd) error) (*Process, error) {
	if err := Reap(ctx, pidFile); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if cmd.Stdout == nil {
		cmd.Stdout = f
	}
	cmd.Stderr = f
	cmd.SysProcAttr = childAttr()
	p := &Process{name: filepath.Base(cmd.Path), Log: log, Done: make(chan struct{})}
	started := make(chan error, 1)
	go func() {
		// The thread that starts a child has to live as long as it:
		// Pdeathsig fires when that thread ends. Never unlocked, the thread
		// ends with the goroutine.
		runtime.LockOSThread()
		err := start(cmd)
		started <- err
		if err == nil {
			p.Err = cmd.Wait()
			close(p.Done)
		}
	}()
	if err := <-started; err != nil {
		return nil, err
	}
	p.Process = cmd.Process
	var line []byte
	if s, err := ReadStat(p.Pid); err == nil { // otherwise it has exited already
		line = fmt.Appendf(nil, "%d %s\n", s.PID, s.start)
	}
	if err := os.WriteFile(pidFile, line, 0o644); err != nil {
		return nil, errors.Join(err, p.Stop(ctx))
	}
	return p, nil
}

// Reap stops the processes that an earlier run left under a pid file.
func Reap(ctx context.Context, pidFile string) error {
	b, err := os.ReadFile(pidFile)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	var old Stat
	if n, err := fmt.Sscan(string(b), &old.PID, &old.start); err != nil || n != 2 || !old.Alive() {
		return os.Remove(pidFile) // the process has already exited
	}
	if err := endProcesses(ctx, Tree(old.PID), old.Terminate); err != nil {
		return fmt.Errorf("left from an earlier run: %w", err)
	}
	return os.Remove(pidFile)
}

// Ended returns an error that describes the process's exit, or nil while it runs.
func (p *Process) Ended() error {
	select {
	case <-p.Done:
		return fmt.Errorf("%s has ended (%v): %s", p.name, p.Err, LastLines(p.Log, 10))
	default:
		return nil
	}
}

// Stop asks the process to end and waits until it and all its descendants are
// gone.
func (p *Process) Stop(ctx context.Context) error {
	err := endProcesses(ctx, Tree(p.Pid), func() error {
		if err := p.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
			return err
		}
		return nil
	})
	if err != nil {
		err = fmt.Errorf("%s: %w", p.name, err)
	}
	<-p.Done
	return err
}

// endProcesses asks processes to exit and kills the remaining ones when ctx ends or after a
// minute.
func endProcesses(ctx context.Context, all []Stat, ask func() error) error {
	gone := func() (bool, error) {
		return !slices.ContainsFunc(all, Stat.Alive), nil
	}
	actx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	err := ask()
	if err == nil {
		err = Poll(actx, 5*time.Millisecond, gone)
		if err == nil {
			return nil
		}
		err = fmt.Errorf("does not end by itself: %w", err)
	}
	for _, c := range all {
		if !c.Alive() {
			continue
		}
		if kerr := syscall.Kill(c.PID, syscall.SIGKILL); kerr != nil && !errors.Is(kerr, syscall.ESRCH) {
			err = errors.Join(err, kerr)
		}
	}
	// Use a separate timeout: ctx may have ended, and no process may remain.
	kctx, kcancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer kcancel()
	return errors.Join(err, Poll(kctx, 5*time.Millisecond, gone))
}

// Poll asks until cond holds, fails, or ctx ends.
func Poll(ctx context.Context, every time.Duration, cond func() (bool, error)) error {
	t := time.NewTicker(every)
	defer t.Stop()
	for {
		if ok, err := cond(); ok || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-t.C:
		}
	}
}

// LastLines returns the end of a log file.
func LastLines(path string, n int) string {
	b, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	all := strings.Split(strings.TrimSpace(string(b)), "\n")
	return strings.Join(all[max(0, len(all)-n):], "\n")
}
