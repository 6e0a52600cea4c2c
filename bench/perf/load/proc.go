package load

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"altmail.se/altmail/bench/lab/process"
)

// processTree is the target's processes; none when they are not known.
func (t *Target) processTree() (pids []int) {
	if t.PIDs == nil {
		return nil
	}
	for _, s := range process.Tree(t.PIDs()...) {
		pids = append(pids, s.PID)
	}
	return pids
}

// cpuMark is the processor time used up to a moment.
type cpuMark struct {
	server time.Duration
	self   time.Duration
	at     time.Time
}

func markCPU(t *Target) *cpuMark {
	m := &cpuMark{self: selfCPU(), at: time.Now()}
	if t.PIDs != nil {
		m.server = process.TreeCPU(t.PIDs()...)
	}
	return m
}

// since returns the CPU time used after the mark. The time of an exited process is
// included in that of the parent that reaped it.
func (m *cpuMark) since(t *Target) *CPU {
	now := markCPU(t)
	c := &CPU{Client: (now.self - m.self).Seconds(), Processes: len(t.processTree())}
	if now.server > m.server {
		c.Server = (now.server - m.server).Seconds()
	}
	if s := now.at.Sub(m.at).Seconds(); s > 0 {
		c.Busy = (c.Server + c.Client) / s
	}
	return c
}

// computeRates computes the figures per operation and per second.
func (c *CPU) computeRates(ops int64, seconds float64) {
	if ops > 0 {
		c.ServerPerOp = c.Server / float64(ops)
	}
	if all := c.Server + c.Client; all > 0 {
		c.ClientShare = c.Client / all
	}
}

// memoryOf returns the total PSS (shared pages counted proportionally) and RSS of
// processes in bytes.
func memoryOf(pids []int) (pss, rss int64, err error) {
	for _, pid := range pids {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid))
		if errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ESRCH) {
			continue // it has ended
		}
		if err != nil {
			return 0, 0, fmt.Errorf("memory of a server's process: %w", err)
		}
		p, r := parseRollup(b)
		pss, rss = pss+p, rss+r
	}
	return pss, rss, nil
}

func parseRollup(b []byte) (pss, rss int64) {
	for l := range bytes.Lines(b) {
		f := bytes.Fields(l)
		if len(f) != 3 || string(f[2]) != "kB" {
			continue
		}
		n, err := strconv.ParseInt(string(f[1]), 10, 64)
		if err != nil {
			continue
		}
		switch string(f[0]) {
		case "Pss:":
			pss = n << 10
		case "Rss:":
			rss = n << 10
		}
	}
	return pss, rss
}

// DiskUse returns the allocated and apparent size of the files under dirs, counting
// each file once. It skips files that disappear meanwhile.
func DiskUse(dirs []string) (allocated, apparent, files int64, err error) {
	type id struct{ dev, ino uint64 }
	seen := map[id]bool{}
	for _, dir := range dirs {
		err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
			if err != nil {
				if path != dir && errors.Is(err, fs.ErrNotExist) {
					return nil
				}
				return err
			}
			if !d.Type().IsRegular() {
				return nil
			}
			info, err := d.Info()
			if errors.Is(err, fs.ErrNotExist) {
				return nil
			}
			if err != nil {
				return err
			}
			files++
			apparent += info.Size()
			st, ok := info.Sys().(*syscall.Stat_t)
			if !ok {
				allocated += info.Size()
				return nil
			}
			k := id{uint64(st.Dev), st.Ino}
			if st.Nlink > 1 && seen[k] {
				files--
				apparent -= info.Size()
				return nil
			}
			seen[k] = true
			allocated += st.Blocks * 512
			return nil
		})
		if err != nil {
			return 0, 0, 0, fmt.Errorf("disk use: %w", err)
		}
	}
	return allocated, apparent, files, nil
}

type diskMark struct{ allocated, apparent, files int64 }

func diskBefore(t *Target) (m diskMark, err error) {
	m.allocated, m.apparent, m.files, err = DiskUse(t.DataDirs)
	return m, err
}

// growth returns the growth of the data directories caused by raw bytes of mail.
func (m diskMark) growth(t *Target, raw int64) (*Disk, error) {
	if len(t.DataDirs) == 0 || raw == 0 {
		return nil, nil
	}
	al, ap, files, err := DiskUse(t.DataDirs)
	if err != nil {
		return nil, err
	}
	d := &Disk{
		Raw:       raw,
		Allocated: al - m.allocated,
		Apparent:  ap - m.apparent,
		Files:     files - m.files,
		Dirs:      len(t.DataDirs),
	}
	per := float64(raw) * float64(d.Dirs)
	d.AllocatedPerRaw = float64(d.Allocated) / per
	d.ApparentPerRaw = float64(d.Apparent) / per
	return d, nil
}
