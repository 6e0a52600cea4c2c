package process

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Tick is the unit of CPU time in /proc: USER_HZ is 100 on every Linux that Go runs on.
const Tick = 10 * time.Millisecond

// Stat holds the needed fields of /proc/PID/stat, proc(5).
type Stat struct {
	PID int
	CPU time.Duration // of the process and of the children it has waited for

	parent int
	start  string // identifies the process, because pids are reused
	zombie bool
}

// ReadStat reads the state of a process. It fails if the process is gone.
func ReadStat(pid int) (Stat, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return Stat{}, err
	}
	return parseStat(pid, b)
}

func parseStat(pid int, b []byte) (s Stat, err error) {
	// The name in parentheses may hold anything, parentheses too.
	i := bytes.LastIndexByte(b, ')')
	f := strings.Fields(string(b[i+1:]))
	if i < 0 || len(f) < 20 {
		return s, fmt.Errorf("/proc/%d/stat is too short", pid)
	}
	s = Stat{PID: pid, start: f[19], zombie: f[0] == "Z"}
	for _, field := range f[11:15] { // utime, stime, cutime, cstime
		n, err := strconv.ParseInt(field, 10, 64)
		if err != nil {
			return s, err
		}
		s.CPU += time.Duration(n) * Tick
	}
	s.parent, err = strconv.Atoi(f[1])
	return s, err
}

// Alive reports whether the process still runs.
func (s Stat) Alive() bool {
	now, err := ReadStat(s.PID)
	return err == nil && now.start == s.start && !now.zombie
}

// Terminate asks the process to end.
func (s Stat) Terminate() error {
	if err := syscall.Kill(s.PID, syscall.SIGTERM); err != nil && !errors.Is(err, syscall.ESRCH) {
		return err
	}
	return nil
}

// Tree returns the processes and all their descendants, each once, by ascending pid.
// Without /proc it returns none.
func Tree(roots ...int) []Stat {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil
	}
	children := map[int][]Stat{}
	var out []Stat
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		switch s, err := ReadStat(pid); {
		case err != nil: // it has just ended
		case slices.Contains(roots, pid):
			out = append(out, s)
		default:
			children[s.parent] = append(children[s.parent], s)
		}
	}
	for i := 0; i < len(out); i++ {
		out = append(out, children[out[i].PID]...)
	}
	slices.SortFunc(out, func(a, b Stat) int { return a.PID - b.PID })
	return out
}

// TreeCPU returns the CPU time that the processes and their descendants have used.
func TreeCPU(roots ...int) (sum time.Duration) {
	for _, s := range Tree(roots...) {
		sum += s.CPU
	}
	return sum
}

// ReadMemory returns a field of /proc/PID/status in bytes, such as VmRSS.
func ReadMemory(pid int, field string) (int64, error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(status), "\n"+field+":")
	var kibibytes int64
	if _, err := fmt.Sscanf(rest, "%d kB", &kibibytes); err != nil {
		return 0, fmt.Errorf("%s of process %d: %w", field, pid, err)
	}
	return kibibytes << 10, nil
}
