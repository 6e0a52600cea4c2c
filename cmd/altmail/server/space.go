package server

import (
	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/mailstore/body"
)

// openBodies opens the body store. Its writes do not wait for space, because it can
// refuse a body; only its recovery does.
func (n *Node) openBodies(o body.Options) error {
	o.DiskUsage = func() (vfs.DiskUsage, error) {
		u, err := vfs.Default.GetDiskUsage(n.cfg.BodyDir())
		if n.space.Waited() > 0 {
			// The free bytes do not show a quota, a lack of inodes or another file system.
			u.AvailBytes = 0
		}
		return u, err
	}
	return n.space.Retry(func() (err error) {
		n.bodies, err = body.Open(vfs.Default, n.cfg.BodyDir(), o)
		return err
	})
}
