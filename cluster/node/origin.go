package node

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/disk"
)

// OriginFile, in the data directory, contains its own identity in the file
// system as a decimal number. A copy of the file has a different identity.
const OriginFile = "origin"

// isCopy reports whether dir was copied file by file since stampOrigin. A
// missing or incomplete origin file proves nothing.
func isCopy(dir string) (bool, error) {
	path := filepath.Join(dir, OriginFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	was, err := strconv.ParseUint(string(b), 10, 64)
	if err != nil {
		return false, nil // the file is incomplete
	}
	is := fileIdentity(path)
	return was != 0 && is != 0 && is != was, nil
}

// stampOrigin replaces the origin file by a new one.
func stampOrigin(dir string) error {
	path := filepath.Join(dir, OriginFile)
	// The file must exist to have an identity. disk.Private then writes it in place.
	temp := path + ".new"
	if err := os.WriteFile(temp, nil, 0o600); err != nil {
		return err
	}
	return disk.ReplaceFile(disk.Private, path, temp, strconv.AppendUint(nil, fileIdentity(temp), 10))
}

// checkOrigin marks all groups as copied if the data directory is a copy.
func (n *Node) checkOrigin() {
	copied, err := isCopy(n.c.Dir)
	if err != nil {
		n.c.Log.Warn("could not check whether the data directory is a copy", "err", err)
	}
	n.wasCopy = copied
	if copied {
		n.c.Log.Warn("the data directory is a copy and may be out of date: this node does not vote until it has caught up or reached all other nodes")
		for g := range n.c.Local.Identity().Incarnations {
			n.copied[g] = true
		}
	}
	n.renewOrigin()
}

// noteCaughtUp ends the suspicion of a group. When the directory of a copy has caught up, it
// passes to the forming groups that the copy lacks: this node may have voted in them, and could
// begin a second history with another first voter.
func (n *Node) noteCaughtUp(g cluster.GroupID) {
	if g == cluster.Directory && n.isCopied(g) && n.c.Forming != nil {
		for _, forming := range n.c.Forming() {
			if n.c.Local.Identity().Incarnations[forming] == 0 {
				n.markCopied(forming)
			}
		}
	}
	n.renewOrigin(g)
}

// renewOrigin notes the groups that have caught up, and stamps the directory if
// no other group has to. It also runs at every start and stop, which exposes an
// older copy that is later written over the existing files.
func (n *Node) renewOrigin(caughtUp ...cluster.GroupID) {
	n.origin.Lock()
	defer n.origin.Unlock()
	for _, g := range caughtUp {
		delete(n.copied, g)
	}
	if len(n.copied) > 0 {
		return
	}
	if err := stampOrigin(n.c.Dir); err != nil {
		n.c.Log.Warn("could not write the file that identifies copies of the data directory", "err", err)
	}
}

func (n *Node) isCopied(g cluster.GroupID) bool {
	n.origin.Lock()
	defer n.origin.Unlock()
	return n.copied[g]
}

func (n *Node) markCopied(g cluster.GroupID) {
	n.origin.Lock()
	defer n.origin.Unlock()
	n.copied[g] = true
}
