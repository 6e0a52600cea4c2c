// Package disk simulates storage that can lose power. It is a FUSE file system that
// passes all operations to a backing directory and tracks unsynced changes. PowerLoss
// undoes those changes: written blocks, file sizes, and entries in unsynced
// directories. The package can also inject errors, delays, torn writes and a full
// disk.
//
// It is transparent to the processes that use it. It needs Linux, /dev/fuse, and root
// to unmount cleanly.
//
// kill -9 preserves the page cache, so even a build without any fsync survives it.
// Only a power loss exposes missing syncs.
package disk
