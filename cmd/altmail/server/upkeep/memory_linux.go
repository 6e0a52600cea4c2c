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
	_, dir, ok := strings.Cut(string(groups), "0::/")
	if err != nil || !ok {
		return ram
	}
	for dir, _, _ = strings.Cut(dir, "\n"); ; dir = path.Dir(dir) {
		// A cgroup without a limit has no such file, or "max" in it.
		if b, err := fs.ReadFile(root, path.Join("sys/fs/cgroup", dir, "memory.max")); err == nil {
			if limit, err := strconv.ParseUint(strings.TrimSpace(string(b)), 10, 64); err == nil {
				ram = min(ram, limit)
			}
		}
		if dir == path.Dir(dir) {
			return ram
		}
	}
}
