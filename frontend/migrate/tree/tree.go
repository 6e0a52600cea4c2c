// Package tree reads a directory of mail that an untrusted user controls. The importer
// usually runs as root, so it must not follow a symbolic link out of the directory or
// block on a special file.
package tree

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"altmail.se/altmail/frontend/migrate"
)

// Tree is an open directory. All paths are relative to it.
type Tree struct {
	// Path is the absolute form of the path given to Open.
	Path string
	// File is the file's name in the tree if Open was given a file.
	File string
	root *os.Root
}

// Open opens a directory, or the directory that contains a file.
func Open(path string) (*Tree, error) {
	abs, err := filepath.Abs(path)
	if err != nil {
		return nil, err
	}
	dir, st, err := resolveSymlinks(abs)
	if err != nil {
		return nil, err
	}
	t := &Tree{Path: abs}
	if !st.IsDir() {
		dir, t.File = filepath.Split(dir)
	}
	t.root, err = os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	if now, err := t.root.Lstat(cmp.Or(t.File, ".")); err != nil || !os.SameFile(st, now) {
		return nil, errors.Join(fmt.Errorf("%s changed while it was opened", path), err, t.Close())
	}
	return t, nil
}

// resolveSymlinks follows the symbolic links in an absolute path. It refuses a link that a
// user made to another user's files.
func resolveSymlinks(path string) (string, fs.FileInfo, error) {
	owner := func(st fs.FileInfo) int { return int(st.Sys().(*syscall.Stat_t).Uid) }
	links := map[int]string{} // by owner
	var st fs.FileInfo
	done, rest := "/", strings.Split(path, "/")
	for followed := 0; len(rest) > 0; {
		next := filepath.Join(done, rest[0])
		var err error
		st, err = os.Lstat(next)
		if err != nil {
			return "", nil, err
		}
		rest = rest[1:]
		if st.Mode()&fs.ModeSymlink == 0 {
			done = next
			continue
		}
		target, err := os.Readlink(next)
		if err != nil {
			return "", nil, err
		}
		followed++
		if followed > maxDepth {
			return "", nil, fmt.Errorf("%s: %w", path, syscall.ELOOP)
		}
		if filepath.IsAbs(target) {
			done = "/"
		}
		links[owner(st)] = next
		rest = append(strings.Split(target, "/"), rest...)
	}
	for uid, link := range links {
		if uid != 0 && uid != os.Geteuid() && uid != owner(st) {
			return "", nil, fmt.Errorf("%q is a symbolic link to another user's files; if that is intended, import %q",
				link, done)
		}
	}
	return done, st, nil
}

// Close releases the directory.
func (t *Tree) Close() error { return t.root.Close() }

// Lstat describes a file without following a final symbolic link.
func (t *Tree) Lstat(path string) (fs.FileInfo, error) { return t.root.Lstat(path) }

// Stat describes a file. It fails for a link that leaves the tree.
func (t *Tree) Stat(path string) (fs.FileInfo, error) { return t.root.Stat(path) }

// Readlink returns the target of a symbolic link without following it.
func (t *Tree) Readlink(path string) (string, error) { return t.root.Readlink(path) }

// ErrLink explains why a symbolic link is not read.
var ErrLink = errors.New("it is a symbolic link, which could lead to another user's mail; replace it with a copy")

// Open opens a regular file.
func (t *Tree) Open(path string) (*os.File, fs.FileInfo, error) {
	f, err := t.root.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		if st, lerr := t.Lstat(path); lerr == nil && st.Mode()&fs.ModeSymlink != 0 {
			err = ErrLink
		}
		return nil, nil, err
	}
	st, err := t.checkOpened(f, path)
	if err != nil {
		return nil, nil, errors.Join(err, f.Close())
	}
	return f, st, nil
}

// checkOpened describes an open file, and refuses one that must not be read.
func (t *Tree) checkOpened(f *os.File, path string) (fs.FileInfo, error) {
	st, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if !st.Mode().IsRegular() {
		return nil, errors.New("it is not a regular file")
	}
	if t.File != "" { // its neighbours, as in /var/mail, belong to other users
		if now, err := t.Lstat(path); err != nil || !os.SameFile(st, now) {
			return nil, ErrLink
		}
	}
	return st, nil
}

// ReadFile reads a regular file of at most migrate.MaxMessage bytes.
func (t *Tree) ReadFile(path string) ([]byte, fs.FileInfo, error) {
	f, st, err := t.Open(path)
	if err != nil {
		return nil, nil, err
	}
	defer f.Close()
	if st.Size() > migrate.MaxMessage {
		return nil, nil, migrate.ErrTooLong
	}
	b := make([]byte, st.Size())
	if _, err := io.ReadFull(f, b); err != nil {
		return nil, nil, err
	}
	return b, st, nil
}

// Parse calls fn with the content of a file, if the file exists.
func (t *Tree) Parse(path string, fn func(io.Reader) error) error {
	f, _, err := t.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	defer f.Close()
	if err := fn(f); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// Count returns the number of entries of a directory, or 0 if it cannot be read.
func (t *Tree) Count(dir string) (n int) {
	f, err := t.root.OpenFile(dir, os.O_RDONLY|syscall.O_DIRECTORY, 0)
	if err != nil {
		return 0
	}
	defer f.Close()
	for {
		names, err := f.Readdirnames(4096)
		n += len(names)
		if err != nil {
			return n
		}
	}
}

// ReadDir lists a directory, sorted by name. It does not follow links to files.
func (t *Tree) ReadDir(dir string) (out []fs.FileInfo, err error) {
	f, err := t.root.OpenFile(dir, os.O_RDONLY|syscall.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	for len(out) <= migrate.MaxEntries {
		page, err := f.Readdir(4096)
		out = append(out, page...)
		if errors.Is(err, io.EOF) {
			slices.SortFunc(out, func(a, b fs.FileInfo) int { return cmp.Compare(a.Name(), b.Name()) })
			return out, nil
		} else if err != nil {
			return nil, err
		}
	}
	return nil, migrate.ErrTooMany
}

// maxDepth bounds nested directories and chains of links.
const maxDepth = 128

// Walk calls visit for the root and for each directory below it that enter accepts.
// A directory that cannot be read, or a link that may hide one, is visited with an
// error. Links to other places in the tree are aliases and are skipped.
func (t *Tree) Walk(
	ctx context.Context, enter func(dir string) bool, visit func(dir string, files []fs.FileInfo, err error),
) error {
	dirs := []string{"."} // it grows during the loop
	for i := 0; i < len(dirs); i++ {
		if err := ctx.Err(); err != nil {
			return err
		}
		if len(dirs) > migrate.MaxMailboxes {
			return migrate.ErrTooMany
		}
		files, err := t.ReadDir(dirs[i])
		if strings.Count(dirs[i], "/") > maxDepth {
			files, err = nil, errors.New("directories are nested too deeply")
		}
		visit(dirs[i], files, err)
		for _, f := range files {
			path := filepath.Join(dirs[i], f.Name())
			if f.IsDir() && enter(path) {
				dirs = append(dirs, path)
			} else if f.Mode()&fs.ModeSymlink != 0 && t.hidesDirectory(path) && enter(path) {
				visit(path, nil, ErrLink)
			}
		}
	}
	return nil
}

// hidesDirectory reports whether a link leaves the tree and may lead to a directory.
func (t *Tree) hidesDirectory(link string) bool {
	if _, err := t.Stat(link); err == nil {
		return false
	}
	st, err := os.Stat(filepath.Join(t.Path, link))
	return err != nil || st.IsDir()
}
