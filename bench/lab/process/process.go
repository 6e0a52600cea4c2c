// Package process starts and stops servers, and reads their process trees from /proc.
package process

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// UnitSlack equals TimerSlackNSec in deploy/altmail.service.
const UnitSlack = time.Millisecond

// Process is a server's main process, started by us.
type Process struct {
	cmd  *exec.Cmd
	Log  string
	Done chan struct{} // closed when it has been waited for
	err  error         // how it ended; read after done
}

// Start starts a program with its output in a log file. It first stops any process that
// a killed comparison left under the same pid file.
func Start(ctx context.Context, pidFile, log string, cmd *exec.Cmd) (*Process, error) {
	return StartWithSlack(ctx, pidFile, log, cmd, 0)
}

// StartWithSlack is run with a timer slack for the program and its children.
// Zero leaves the system's default.
func StartWithSlack(ctx context.Context, pidFile, log string, cmd *exec.Cmd, slack time.Duration) (*Process, error) {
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
	p := &Process{cmd: cmd, Log: log, Done: make(chan struct{})}
	started := make(chan error, 1)
	go func() {
		// The thread that starts a child has to live as long as it:
		// Pdeathsig fires when that thread ends. Never unlocked, the thread
		// ends with the goroutine.
		runtime.LockOSThread()
		err := setTimerSlack(slack)
		if err == nil {
			err = cmd.Start()
		}
		started <- err
		if err == nil {
			p.err = cmd.Wait()
			close(p.Done)
		}
	}()
	if err := <-started; err != nil {
		return nil, err
	}
	var lines strings.Builder
	if all := Tree(p.PID()); len(all) > 0 {
		fmt.Fprintf(&lines, "%d %s\n", all[0].PID, all[0].start)
	}
	if err := os.WriteFile(pidFile, []byte(lines.String()), 0o644); err != nil {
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
	var old ID
	if n, err := fmt.Sscan(string(b), &old.PID, &old.start); err != nil || n != 2 || !old.Alive() {
		return os.Remove(pidFile) // the process has already exited
	}
	if err := end(ctx, Tree(old.PID), func() error { return syscall.Kill(old.PID, syscall.SIGTERM) }); err != nil {
		return fmt.Errorf("left from an earlier run: %w", err)
	}
	return os.Remove(pidFile)
}

func (p *Process) PID() int { return p.cmd.Process.Pid }

// Ended returns an error that describes the process's exit, or nil while it runs.
func (p *Process) Ended() error {
	select {
	case <-p.Done:
		return fmt.Errorf("%s has ended (%v): %s", filepath.Base(p.cmd.Path), p.err, LastLines(p.Log, 10))
	default:
		return nil
	}
}

// Stop asks the process to end and waits until it and all its descendants are
// gone.
func (p *Process) Stop(ctx context.Context) error {
	err := end(ctx, Tree(p.PID()), func() error {
		select {
		case <-p.Done:
			return nil
		default:
		}
		if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
			return err
		}
		return nil
	})
	if err != nil {
		err = fmt.Errorf("%s: %w", filepath.Base(p.cmd.Path), err)
	}
	<-p.Done
	return err
}

// end asks processes to exit and kills the remaining ones when ctx ends or after 20 s.
func end(ctx context.Context, all []ID, ask func() error) error {
	gone := func() (bool, error) {
		for _, c := range all {
			if c.Alive() {
				return false, nil
			}
		}
		return true, nil
	}
	actx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	err := ask()
	if err == nil {
		if err = Poll(actx, 5*time.Millisecond, gone); err == nil {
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

// ID identifies a process by pid and start time, because pids are reused.
type ID struct {
	PID   int
	start string
}

// stat returns a process's parent, state and start time.
func stat(pid int) (ppid int, state, start string, ok bool) {
	b, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return 0, "", "", false
	}
	// The command's name is in parentheses and may hold anything.
	i := bytes.LastIndexByte(b, ')')
	if i < 0 {
		return 0, "", "", false
	}
	f := strings.Fields(string(b[i+1:]))
	if len(f) < 20 {
		return 0, "", "", false
	}
	ppid, err = strconv.Atoi(f[1])
	return ppid, f[0], f[19], err == nil
}

func (p ID) Alive() bool {
	_, state, start, ok := stat(p.PID)
	return ok && start == p.start && state != "Z"
}

// Tree returns a process and all its descendants.
func Tree(root int) []ID {
	children := map[int][]ID{}
	var out []ID
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil
	}
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		ppid, _, start, ok := stat(pid)
		if !ok {
			continue
		}
		p := ID{pid, start}
		if pid == root {
			out = append(out, p)
		}
		children[ppid] = append(children[ppid], p)
	}
	for i := 0; i < len(out); i++ {
		out = append(out, children[out[i].PID]...)
	}
	return out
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

// Terminate asks one process to end.
func Terminate(p ID) error {
	if err := syscall.Kill(p.PID, syscall.SIGTERM); err != nil && !errors.Is(err, syscall.ESRCH) {
		return err
	}
	return nil
}
