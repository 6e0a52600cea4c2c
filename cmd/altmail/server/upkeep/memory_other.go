//go:build !linux

package upkeep

import "golang.org/x/sys/unix"

// measureMemory returns the bytes of memory of this machine, or 0 if unknown.
func measureMemory() uint64 {
	// The names of FreeBSD, OpenBSD and macOS.
	for _, name := range []string{"hw.physmem", "hw.physmem64", "hw.memsize"} {
		if n, err := unix.SysctlUint64(name); err == nil {
			return n
		}
	}
	return 0
}
