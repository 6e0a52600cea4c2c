package repo

import (
	"context"
	"errors"
	"strings"
)

// File is one file of a Storage.
type File struct {
	Name string // below its folder
	Size int64
}

// Hidden reports whether a name begins with a dot. Such files belong to other
// programs (rsync, NFS, file managers, S3 servers) and are ignored.
func Hidden(name string) bool { return strings.HasPrefix(name, ".") }

// Storage is where a repository lies. Names are "folder/name" or "name", of
// lower-case letters, digits, "-" and ".". It is safe for concurrent use.
type Storage interface {
	// String names the place to people.
	String() string
	// List returns the files of a folder; a folder that is not there is empty.
	// It leaves out Hidden names.
	List(ctx context.Context, folder string) ([]File, error)
	// Read returns n bytes of a file from off on, or all of it for n < 0.
	// It returns ErrMissing if there is no such file, and ErrDamaged if it ends before that.
	Read(ctx context.Context, name string, off, n int64) ([]byte, error)
	// Write makes a file, whole or not at all, and durable before it returns.
	// One of that name is replaced. It returns ErrFull if there is no room.
	Write(ctx context.Context, name string, parts ...[]byte) error
	// Remove removes a file; one that is not there is no error. It returns ErrDenied if a
	// bucket's keys may not delete.
	Remove(ctx context.Context, name string) error
	// Lock keeps other writers out until release is called. A writer that
	// dies must not keep them out for long. It returns ErrLocked if there is a writer.
	Lock(ctx context.Context) (release func() error, err error)
}

// The errors of this package.
var (
	ErrMissing    = errors.New("not in the repository")
	ErrDamaged    = errors.New("damaged backup data")
	ErrNotStored  = errors.New("the storage accepted a file but does not return it; check its free space")
	ErrNoAnswer   = errors.New("the storage server does not supply it")
	ErrFull       = errors.New("the storage is full; altmail backup prune needs room for one pack, usually under 17 MiB, to free more")
	ErrDenied     = errors.New("the bucket's policy does not allow it with these keys")
	ErrDeleted    = errors.New("the repository was deleted; bring it back with altmail backup undelete, or choose another folder")
	ErrNoVersions = errors.New("not a bucket with versioning, or these keys may not read that setting")
	ErrLocked     = errors.New("another pull or prune is running")
	ErrNoRepo     = errors.New("not a backup repository")
	ErrExists     = errors.New("not empty")
	ErrOther      = errors.New("the repository holds another cluster's backups")
	ErrVersion    = errors.New("the repository was written by a newer version; upgrade altmail")
)
