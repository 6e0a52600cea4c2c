package upkeep

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cluster/node"
)

// DataCheckInterval is how long a node may go on after its data has been deleted.
const DataCheckInterval = time.Second

// dataWatch notices that the directory of a store was deleted, emptied or replaced. The store itself
// does not, because writes to a deleted file succeed for as long as it is open.
type dataWatch struct {
	dirs Dirs
	seen map[string]os.FileInfo // the directories that have existed, by path
}

// checkStores returns an error if a store of the node, or of one of its mail groups, has lost its
// directory since an earlier call.
func (w *dataWatch) checkStores(mailGroups []cluster.GroupID) error {
	dirs := []string{
		w.dirs.State,
		node.JournalDir(w.dirs.Data),
		node.GroupDir(w.dirs.Data, cluster.Directory),
	}
	for _, g := range mailGroups {
		dirs = append(dirs, node.GroupDir(w.dirs.Data, g), filepath.Join(w.dirs.Bodies, g.String()))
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
	if filepath.Dir(dir) == w.dirs.Bodies { // a group may have no bodies
		return false
	}
	holds, err := HoldsData(dir)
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
func (r *Runner) listActiveFiles() []string {
	paths := slices.Concat(r.Journal.ListActiveFiles(), r.Bodies.ListActiveFiles())
	for _, replica := range r.Node.Replicas() {
		paths = append(paths, node.LogFile(r.Dirs.Data, replica.ID()))
	}
	return paths
}

func newLostDataError(path string) error {
	return fmt.Errorf("%s was deleted or replaced while the node ran; "+
		"if the node does not start again, see \"A node is lost\" in docs/failures.md", path)
}

// WatchData returns the step that calls die, which ends the process, when its data is gone. The node
// would otherwise count towards the majority that has a change on disk.
func (r *Runner) WatchData(die func(error)) job.Step {
	watch := &dataWatch{dirs: r.Dirs, seen: map[string]os.FileInfo{}}
	checkData := func() error {
		if err := watch.checkStores(r.Node.Mail()); err != nil {
			return err
		}
		return checkActiveFiles(r.listActiveFiles)
	}
	return job.NewStep(func(context.Context) error {
		err := checkData()
		if err != nil {
			die(err)
		}
		return err
	})
}

// HoldsData reports whether a directory exists and is not empty. An empty one may be a mount point
// that the operator has prepared.
func HoldsData(dir string) (bool, error) {
	f, err := os.Open(dir)
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer f.Close()
	names, err := f.Readdirnames(2)
	if err != nil && err != io.EOF {
		return false, err
	}
	return slices.ContainsFunc(names, func(name string) bool { return name != "lost+found" }), nil
}
