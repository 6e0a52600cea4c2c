package server

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cluster/logstore"
	"altmail.se/altmail/cluster/node"
	"altmail.se/altmail/cmd/altmail/config"
)

// dataCheckInterval is how long a node may go on after its data has been deleted.
const dataCheckInterval = time.Second

// dataWatch notices that the directory of a store was deleted, emptied or replaced. The store itself
// does not, because writes to a deleted file succeed for as long as it is open.
type dataWatch struct {
	cfg  *config.Config
	seen map[string]os.FileInfo // the directories that have existed, by path
}

// checkStores returns an error if a store of the node, or of one of its mail groups, has lost its
// directory since an earlier call.
func (w *dataWatch) checkStores(mailGroups []cluster.GroupID) error {
	dirs := []string{
		w.cfg.StateDir(),
		node.JournalDir(w.cfg.DataDir),
		node.GroupDir(w.cfg.DataDir, cluster.Directory),
	}
	for _, g := range mailGroups {
		dirs = append(dirs, node.GroupDir(w.cfg.DataDir, g), filepath.Join(w.cfg.BodyDir(), g.String()))
	}
	for _, dir := range dirs {
		if w.hasLostData(dir) {
			return newLostDataError(dir)
		}
	}
	return nil
}

// hasLostData reports whether a directory no longer holds the data that it held. Other errors, such
// as a lack of descriptors, prove no loss and must not stop the node.
func (w *dataWatch) hasLostData(dir string) bool {
	former, hasExisted := w.seen[dir]
	current, err := os.Stat(dir)
	if err != nil {
		return hasExisted && errors.Is(err, os.ErrNotExist)
	}
	w.seen[dir] = current
	if hasExisted && !os.SameFile(former, current) {
		return true
	}
	if filepath.Dir(dir) == w.cfg.BodyDir() { // a group may have no bodies
		return false
	}
	holds, err := holdsData(dir)
	return err == nil && !holds
}

// checkActiveFiles returns an error if a file that is being written has been deleted. A store may
// finish and remove a file during the check, so a missing file counts only if it is still listed.
func checkActiveFiles(listFiles func() []string) error {
	for _, path := range listFiles() {
		_, err := os.Stat(path)
		if errors.Is(err, os.ErrNotExist) && slices.Contains(listFiles(), path) {
			return newLostDataError(path)
		}
	}
	return nil
}

// listActiveFiles returns the paths of the files that make a change durable before it is confirmed.
func (n *Node) listActiveFiles() []string {
	paths := slices.Concat(n.journal.ListActiveFiles(), n.bodies.ListActiveFiles())
	for _, r := range n.node.Replicas() {
		paths = append(paths, filepath.Join(node.GroupDir(n.cfg.DataDir, r.ID()), logstore.FileName))
	}
	return paths
}

func newLostDataError(path string) error {
	return fmt.Errorf("%s was deleted or replaced while the node ran; "+
		"if the node does not start again, see \"A node is lost\" in docs/failures.md", path)
}

// watchData returns the step that ends the process when its data is gone. The node would otherwise
// count towards the majority that has a change on disk.
func (n *Node) watchData() job.Step {
	watch := &dataWatch{cfg: n.cfg, seen: map[string]os.FileInfo{}}
	checkData := func() error {
		if err := watch.checkStores(n.node.Mail()); err != nil {
			return err
		}
		return checkActiveFiles(n.listActiveFiles)
	}
	return job.NewStep(func(context.Context) error {
		err := checkData()
		if err != nil {
			n.die(err)
		}
		return err
	})
}

// listKeyringWarnings returns a line of cluster status if the keyring's file is gone. The node does
// not stop, because it may have the last copy of the keys in its memory.
func (n *Node) listKeyringWarnings() []condition.Condition {
	_, err := os.Stat(n.cfg.KeyringPath())
	if err == nil {
		return nil
	}
	if !errors.Is(err, os.ErrNotExist) {
		return []condition.Condition{condition.Unreadable.New("keyring",
			"it cannot check its keyring file (%v); run there: altmail config check", err)}
	}
	return []condition.Condition{keyringMissing.New("", "it WILL NOT START AGAIN, because %s is missing; "+
		"put that file back, or pull a backup and replace the node (altmail cluster leave)", n.cfg.KeyringPath())}
}
