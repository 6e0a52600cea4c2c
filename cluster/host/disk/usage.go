package disk

import "github.com/cockroachdb/pebble/v2/vfs"

// MeasureUsage returns the usage of the disk that holds dir, or the error of fs. TotalBytes leaves
// out the free blocks that the file system reserves for root, so a share of it agrees with the
// percentage that df prints (POSIX, df, STDOUT).
func MeasureUsage(fs vfs.FS, dir string) (vfs.DiskUsage, error) {
	u, err := fs.GetDiskUsage(dir)
	if err != nil {
		return vfs.DiskUsage{}, err
	}
	// On the BSDs, f_bavail of statfs(2) is negative once root has used a part of its reserve.
	// Pebble 2.1.7 converts it to an unsigned number.
	if int64(u.AvailBytes) < 0 {
		u.AvailBytes = 0
	}
	u.TotalBytes = u.UsedBytes + u.AvailBytes
	return u, nil
}
