package peers

import (
	"os"
	"syscall"
)

// datasync makes a file's content durable, and its size only when it changed.
func datasync(f *os.File) error { return syscall.Fdatasync(int(f.Fd())) }
