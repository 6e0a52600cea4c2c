package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"altmail.se/altmail/bench/lab/delay"
	"altmail.se/altmail/bench/lab/disk"
	"altmail.se/altmail/bench/lab/lan"
	"altmail.se/altmail/bench/lab/process"
)

// Node is one node of a Cluster, as altmail demo --json prints it.
type Node struct {
	Name        string `json:"name"`
	PID         int    `json:"pid"`
	DataDir     string `json:"data_dir"`
	Config      string `json:"config"`
	SMTP        string `json:"smtp"`
	Submission  string `json:"submission"`
	Submissions string `json:"submissions"`
	IMAP        string `json:"imap"`
	IMAPS       string `json:"imaps"`
	LMTP        string `json:"lmtp"`
	Socket      string `json:"socket"`      // of the admin API
	ManageSieve string `json:"managesieve"` // only in a demo
	Web         string `json:"web"`         // HTTPS; only in a demo or with Launch.POP3AndWeb
	POP3        string `json:"pop3"`        // likewise
	POP3S       string `json:"pop3s"`       // only in a demo

	Site string    `json:"-"` // one of Launch.Sites
	Host *lan.Host `json:"-"` // set in a simulated network
	Disk *disk.FS  `json:"-"` // under the data directory, where there is one
	// Relay is in front of the cluster port, if the nodes are apart on loopback.
	Relay *delay.Relay `json:"-"`

	advertise string // the address of its relay, for the configuration

	mu     sync.Mutex
	handle *os.Process      // nil while the node is down
	child  *process.Process // nil also if altmail demo started the node
}

// ErrEnded says that a node's process is not there any more.
var ErrEnded = errors.New("the process has ended")

// path returns the path of a file beside the node's configuration.
func (n *Node) path(name string) string { return filepath.Join(filepath.Dir(n.Config), name) }

func (n *Node) processes() (handle *os.Process, child *process.Process) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.handle, n.child
}

// ReadMemory returns a field of the node's /proc/PID/status in bytes, such as RssFile. It returns
// ErrEnded while the node is down.
func (n *Node) ReadMemory(field string) (int64, error) {
	handle, _ := n.processes()
	if handle == nil {
		return 0, ErrEnded
	}
	return process.ReadMemory(handle.Pid, field)
}

// Up reports whether the node was started and has not been stopped since.
func (n *Node) Up() bool {
	handle, _ := n.processes()
	return handle != nil
}

// Ended reports whether a node that should run has ended by itself, and how. It does not
// notice the end of a node that altmail demo started.
func (n *Node) Ended() (bool, error) {
	_, child := n.processes()
	if child == nil {
		return false, nil
	}
	select {
	case <-child.Done:
		return true, child.Err
	default:
		return false, nil
	}
}

// Signal sends a signal to the node's process.
func (n *Node) Signal(s syscall.Signal) error {
	handle, _ := n.processes()
	if handle == nil {
		return os.ErrProcessDone
	}
	return handle.Signal(s)
}

// WaitExit waits until the node's process has exited and released its data directory.
func (n *Node) WaitExit(ctx context.Context) error {
	handle, _ := n.processes()
	return waitExit(ctx, handle)
}

// waitExit polls, because the process may be a child of altmail demo.
func waitExit(ctx context.Context, p *os.Process) error {
	return process.Poll(ctx, time.Millisecond, func() (bool, error) {
		return p == nil || errors.Is(p.Signal(syscall.Signal(0)), os.ErrProcessDone), nil
	})
}

// Kill ends the node immediately to simulate a crash, and waits until it has exited.
func (n *Node) Kill() error { return n.stop(syscall.SIGKILL) }

// Terminate asks the node to end, also if SIGSTOP has paused it, and waits. If that takes
// too long, it kills the node and returns an error.
func (n *Node) Terminate() error { return n.stop(syscall.SIGCONT, syscall.SIGTERM) }

// stopTime is how long a node may take to stop cleanly.
const stopTime = 30 * time.Second

func (n *Node) stop(signals ...syscall.Signal) error {
	n.mu.Lock()
	handle, child := n.handle, n.child
	n.handle, n.child = nil, nil
	n.mu.Unlock()
	if handle == nil {
		return nil
	}
	for _, s := range signals {
		// Ended misses the crash of a node of the demo, so it is an error here.
		if err := handle.Signal(s); err != nil && (child == nil || !errors.Is(err, os.ErrProcessDone)) {
			return fmt.Errorf("%s: %w", n.Name, err)
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), stopTime)
	defer cancel()
	if waitExit(ctx, handle) == nil {
		return nil
	}
	late := fmt.Errorf("%s does not end within %s of %q", n.Name, stopTime, signals)
	return errors.Join(late, handle.Kill(), waitExit(context.Background(), handle))
}

// Unmount unmounts the node's simulated disk, if it has one.
func (n *Node) Unmount() error {
	if n.Disk == nil {
		return nil
	}
	return n.Disk.Unmount()
}

// Log returns the end of a node's log, without the lines of the mail log.
func (n *Node) Log(lines int) string {
	b, err := os.ReadFile(n.path("log"))
	if err != nil {
		return err.Error()
	}
	all := strings.Split(strings.TrimRight(string(b), "\n"), "\n")
	all = slices.DeleteFunc(all, func(l string) bool {
		return strings.Contains(l, `msg="mail delivered"`) || (strings.Contains(l, "level=INFO") && strings.Contains(l, " remote="))
	})
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}
