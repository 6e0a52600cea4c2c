package upkeep

import (
	"io/fs"
	"os"
	"path"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// measureMemory returns the bytes of memory that this process may use, or 0 if unknown.
func measureMemory() uint64 {
	var info unix.Sysinfo_t
	if unix.Sysinfo(&info) != nil {
		return 0
	}
	return applyCgroupLimit(os.DirFS("/"), uint64(info.Totalram)*uint64(info.Unit))
}

// applyCgroupLimit lowers ram to the limits of the process's cgroup (version 2) and its parents.
func applyCgroupLimit(root fs.FS, ram uint64) uint64 {
	groups, err := fs.ReadFile(root, "proc/self/cgroup")
	if err != nil {
		return ram
	}
	_, rest, ok := strings.Cut(string(groups), "0::/")
	if !ok {
		return ram
	}
	dir, _, _ := strings.Cut(rest, "\n")
	for {
		if limit, ok := readMemoryLimit(root, dir); ok {
			ram = min(ram, limit)
		}
		parent := path.Dir(dir)
		if parent == dir {
			return ram
		}
		dir = parent
	}
}

// readMemoryLimit returns the limit of a cgroup. One without a limit has no such file, or "max" in it.
func readMemoryLimit(root fs.FS, cgroup string) (uint64, bool) {
	b, err := fs.ReadFile(root, path.Join("sys/fs/cgroup", cgroup, "memory.max"))
	if err != nil {
		return 0, false
	}
	limit, err := strconv.ParseUint(strings.TrimSpace(string(b)), 10, 64)
	return limit, err == nil
}
