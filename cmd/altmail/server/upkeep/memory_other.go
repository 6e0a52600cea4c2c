//go:build !linux

package upkeep

import "golang.org/x/sys/unix"

// measureMemory returns the bytes of memory of this machine, or 0 if unknown.
func measureMemory() uint64 {
	// The names on the BSDs and on macOS.
	for _, name := range []string{"hw.physmem", "hw.memsize"} {
		if n, err := unix.SysctlUint64(name); err == nil {
			return n
		}
	}
	return 0
}
