//go:build linux

package disk

import (
	"bytes"
	"errors"
	"syscall"

	"golang.org/x/sys/unix"
)

// owner of a new entry.
type owner struct{ uid, gid uint32 }

// isFull reports whether there is no room even for a new entry.
func (v *volume) isFull() bool {
	limit := v.capacity.Load()
	return limit > 0 && v.used.Load() >= limit
}

// lookup finds an entry and counts one reference of the kernel.
func (v *volume) lookup(d *object, name string) (*object, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	o, err := v.child(d, name)
	if err != nil {
		return nil, err
	}
	o.lookups++
	return o, nil
}

// forget releases kernel references.
func (v *volume) forget(id, n uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	o := v.objects[id]
	if o == nil || id == rootID {
		return
	}
	o.lookups -= min(n, o.lookups)
	v.freeIfUnused(o)
}

// create makes an entry by make, which gets the directory's descriptor.
func (v *volume) create(d *object, name string, mode uint32, by owner, make func(dirfd int) error) (*object, error) {
	if v.isFull() {
		return nil, syscall.ENOSPC
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if err := make(d.fd); err != nil {
		return nil, err
	}
	o, err := v.child(d, name)
	if err != nil {
		return nil, err
	}
	o.lookups++
	v.logPending(d, change{name, nil, o})
	if o.mode == unix.S_IFLNK {
		return o, nil
	}
	// The caller's umask is already applied; do not apply ours too.
	if err := unix.Fchmodat(unix.AT_FDCWD, o.procPath(), mode&0o7777, 0); err != nil {
		return nil, err
	}
	if int(by.uid) != unix.Geteuid() {
		if err := unix.Fchownat(o.fd, "", int(by.uid), int(by.gid), unix.AT_EMPTY_PATH); err != nil {
			return nil, err
		}
	}
	return o, nil
}

func (v *volume) mknod(d *object, name string, mode, rdev uint32, by owner) (*object, error) {
	return v.create(d, name, mode, by, func(fd int) error { return unix.Mknodat(fd, name, mode, int(rdev)) })
}

func (v *volume) mkdir(d *object, name string, mode uint32, by owner) (*object, error) {
	return v.create(d, name, mode, by, func(fd int) error { return unix.Mkdirat(fd, name, mode) })
}

func (v *volume) symlink(d *object, name, target string, by owner) (*object, error) {
	return v.create(d, name, 0, by, func(fd int) error { return unix.Symlinkat(target, fd, name) })
}

func (v *volume) link(o, d *object, name string) (*object, error) {
	if v.isFull() {
		return nil, syscall.ENOSPC
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if o.gone {
		return nil, syscall.ENOENT
	}
	if err := unix.Linkat(unix.AT_FDCWD, o.procPath(), d.fd, name, unix.AT_SYMLINK_FOLLOW); err != nil {
		return nil, err
	}
	o.lookups++
	v.logPending(d, change{name, nil, o})
	return o, nil
}

func (v *volume) unlink(d *object, name string) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	o, err := v.child(d, name)
	if err != nil {
		return err
	}
	if o.isDir() {
		return syscall.EISDIR
	}
	if err := v.moveToLimbo(d, name, o); err != nil {
		return err
	}
	v.logPending(d, change{name, o, nil})
	return nil
}

func (v *volume) rmdir(d *object, name string) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	o, err := v.child(d, name)
	if err != nil {
		return err
	}
	if !o.isDir() {
		return syscall.ENOTDIR
	}
	if err := checkEmptyDir(o); err != nil {
		return err
	}
	if err := v.moveToLimbo(d, name, o); err != nil {
		return err
	}
	v.logPending(d, change{name, o, nil})
	return nil
}

// checkEmptyDir returns ENOTEMPTY for a directory with entries.
func checkEmptyDir(d *object) error {
	list, err := readEntries(d)
	if err != nil {
		return err
	}
	if len(list) > 0 {
		return syscall.ENOTEMPTY
	}
	return nil
}

// rename moves an entry, over another if there is one.
func (v *volume) rename(d1 *object, n1 string, d2 *object, n2 string, flags uint32) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	o, err := v.child(d1, n1)
	if err != nil {
		return err
	}
	p, err := v.child(d2, n2)
	if err != nil && !errors.Is(err, syscall.ENOENT) {
		return err
	}
	switch {
	case flags&^unix.RENAME_NOREPLACE != 0:
		return syscall.EINVAL // RENAME_EXCHANGE is not implemented
	case p == nil:
	case flags&unix.RENAME_NOREPLACE != 0:
		return syscall.EEXIST
	case p == o:
		return nil
	case p.isDir() && !o.isDir():
		return syscall.EISDIR
	case !p.isDir() && o.isDir():
		return syscall.ENOTDIR
	}
	if p != nil {
		if p.isDir() {
			if err := checkEmptyDir(p); err != nil {
				return err
			}
		}
		// A power loss may restore the replaced entry.
		if err := v.keepReplaced(d2, n2, p); err != nil {
			return err
		}
	}
	if err := unix.Renameat(d1.fd, n1, d2.fd, n2); err != nil {
		if p != nil && p.isDir() {
			err = errors.Join(err, unix.Renameat(v.limboFD, p.limbo, d2.fd, n2))
			p.limbo = ""
		}
		return err
	}
	o.parent, o.name = d2, n2
	if p != nil {
		v.checkGone(p)
	}
	if d1 == d2 {
		v.logPending(d1, change{n1, o, nil}, change{n2, p, o})
		return nil
	}
	to := v.logPending(d2, change{n2, p, o})
	from := v.logPending(d1, change{n1, o, nil})
	to.twin, from.twin = from, to
	if o.isDir() {
		// A directory must have exactly one parent. Commit its move immediately, so that
		// undo need not resolve cycles.
		v.commitDirOps(d2, to.seq)
	}
	return nil
}

// keepReplaced keeps an object whose name is about to be replaced.
func (v *volume) keepReplaced(d *object, name string, p *object) error {
	if p.limbo != "" {
		return nil
	}
	to := v.limboName()
	var err error
	if p.isDir() {
		err = unix.Renameat(d.fd, name, v.limboFD, to)
	} else {
		err = unix.Linkat(unix.AT_FDCWD, p.procPath(), v.limboFD, to, unix.AT_SYMLINK_FOLLOW)
	}
	if err != nil {
		return err
	}
	p.limbo = to
	return nil
}

// entry of a directory.
type entry struct {
	name string
	ino  uint64
	mode uint32
}

// readEntries reads a directory without . and ..
func readEntries(d *object) (out []entry, err error) {
	fd, err := unix.Openat(d.fd, ".", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, unix.Close(fd)) }()
	buf := make([]byte, 32<<10)
	for {
		n, err := unix.Getdents(fd, buf)
		if err != nil || n == 0 {
			return out, err
		}
		for b := buf[:n]; len(b) > 0; {
			// linux_dirent64: ino 8, off 8, reclen 2, type 1, name.
			ino := native.Uint64(b)
			size := int(native.Uint16(b[16:]))
			kind := uint32(b[18])
			name, _, _ := bytes.Cut(b[19:size], []byte{0})
			b = b[size:]
			if s := string(name); s != "." && s != ".." {
				out = append(out, entry{s, ino, kind << 12})
			}
		}
	}
}

// beginDir starts a directory fsync, which covers only the operations before this
// call.
func (v *volume) beginDir() uint64 {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.nextOp
}

func (v *volume) endDir(d *object, seq uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.o.Rules == Ext4 {
		v.commitAll(seq)
	} else {
		v.commitDirOps(d, seq)
	}
}

// attr returns an object's attributes, without the name limbo gives it.
func (v *volume) attr(o *object) (st syscall.Stat_t, err error) {
	if err := syscall.Fstat(o.fd, &st); err != nil {
		return st, err
	}
	v.mu.RLock()
	defer v.mu.RUnlock()
	if o.limbo != "" && !o.isDir() {
		st.Nlink--
	}
	return st, nil
}
