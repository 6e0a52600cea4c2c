package server

import (
	"io/fs"
	"path"
	"strings"
)

// clearSwap returns the swap devices and files to which this process's memory,
// including keys and mail, could be written unencrypted. root is the file system root.
// It ignores device mapper (dm-crypt) and zram, and returns nothing if the process's
// control group forbids swap (MemorySwapMax=0 in deploy/altmail.service).
func clearSwap(root fs.FS) (out []string, err error) {
	swaps, err := fs.ReadFile(root, "proc/swaps")
	if err != nil {
		return nil, err
	}
	lines := strings.Split(strings.TrimSpace(string(swaps)), "\n")
	for _, line := range lines[1:] {
		name, _, _ := strings.Cut(strings.TrimSpace(line), " ")
		name, _, _ = strings.Cut(name, "\t")
		dev := path.Base(name)
		if !strings.HasPrefix(dev, "dm-") && !strings.HasPrefix(dev, "zram") {
			out = append(out, name)
		}
	}
	if len(out) == 0 || isSwapDisabled(root) {
		return nil, nil
	}
	return out, nil
}

// isSwapDisabled reports whether a control group that the process is in has no swap.
func isSwapDisabled(root fs.FS) bool {
	groups, err := fs.ReadFile(root, "proc/self/cgroup")
	if err != nil {
		return false // without control groups, swap is not restricted
	}
	for line := range strings.Lines(string(groups)) {
		at, ok := strings.CutPrefix(strings.TrimSpace(line), "0::/")
		if !ok {
			continue // a hierarchy of version 1
		}
		for dir := at; dir != "." && dir != ""; dir = path.Dir(dir) {
			most, err := fs.ReadFile(root, path.Join("sys/fs/cgroup", dir, "memory.swap.max"))
			if err == nil && strings.TrimSpace(string(most)) == "0" {
				return true
			}
		}
	}
	return false
}
