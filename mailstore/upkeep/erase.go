package upkeep

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cluster/node"
	"altmail.se/altmail/crypto/cryptfs"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/search"
)

// Each erasure task runs this many times per erase_within. That meets the deadline
// even for data whose key survives one round.
const (
	logParts  = 8 // log key and journal
	fileParts = 4 // file key, state and search index
)

// Keyring entries that hold the start time of each task's last successful run.
const (
	journalFact = "journal-renewed-at"
	filesFact   = "files-rewritten-at"
	searchFact  = "search-compared-at"
	rowsFact    = "dead-rows-gone-at"
)

// purgePatience is how many seconds the leaders may take to remove rows before that is a failure.
const purgePatience = 600

// awaitPurge waits for a moment at which the state has no row that should be gone.
func (r *Runner) awaitPurge(ctx context.Context) error {
	for waited := 0; ; waited++ {
		job.ReportProgress(ctx)
		what, err := r.findDeadRows()
		if err != nil || what == "" {
			return err
		}
		if waited == purgePatience || !cluster.Sleep(ctx, time.Second) {
			return fmt.Errorf("the state still has %s: %w", what, context.DeadlineExceeded)
		}
	}
}

func (r *Runner) findDeadRows() (string, error) {
	if err := r.States.CheckArrived(); err != nil {
		return "", err
	}
	return findOverdueRows(r.States, r.Node.ClusterTime(), r.Commit.TraceFor())
}

// eraseLogs rotates the log key, renews the journal and destroys unused log keys. Like
// eraseFiles, it does nothing while a state is still to be fetched: the state that was
// set aside may be the last copy and needs its keys.
func (r *Runner) eraseLogs(ctx context.Context) error {
	if err := r.States.CheckArrived(); err != nil {
		return err
	}
	if at, ok := r.findCompared(); ok {
		if err := putTime(r.Ring, searchFact, at); err != nil {
			return err
		}
	}
	if err := rotateLog(r.Ring, r.Commit.Now(), r.oldestLogKey); err != nil {
		return err
	}
	// What was moved aside as damaged must be erased too.
	// Each of the three is tried, also if another fails.
	return errors.Join(r.Journal.Renew(), node.ForgetDamaged(r.Dirs.Data), os.RemoveAll(r.Dirs.DamagedState))
}

func (r *Runner) eraseFiles(ctx context.Context) error {
	if err := r.States.CheckArrived(); err != nil {
		return err
	}
	begun := r.Commit.Now()
	files := []rewritten{
		{r.Dirs.State, r.DB.Compact},
		{r.Dirs.Search, func(ctx context.Context) error { return renewIndex(ctx, r.Ring, r.Search) }},
	}
	if err := rotateFiles(ctx, r.Ring, r.filesSince(), files); err != nil {
		return err
	}
	r.Log.Info("file key changed, state and search index rewritten", "took", r.Commit.Now().Sub(begun))
	return nil
}

// oldestLogKey is the oldest log key epoch that any group here still needs.
func (r *Runner) oldestLogKey() (keyring.Epoch, error) {
	oldest := keyring.Epoch(0)
	for _, replica := range r.Node.Replicas() {
		g, ok := replica.(interface{ OldestLogKey() (uint32, error) })
		if !ok {
			return 0, fmt.Errorf("group %s does not report its log keys", replica.ID())
		}
		e, err := g.OldestLogKey()
		if err != nil {
			return 0, fmt.Errorf("group %s: %w", replica.ID(), err)
		}
		if oldest == 0 || keyring.Epoch(e) < oldest {
			oldest = keyring.Epoch(e)
		}
	}
	if oldest == 0 {
		return 0, cluster.ErrStopped
	}
	return oldest, nil
}

// rewritten is a directory of encrypted files and the function that rewrites them
// under the newest key.
type rewritten struct {
	dir     string
	rewrite func(context.Context) error
}

// rotateFiles creates a new file key, rewrites the files and destroys unused keys. The
// files copied under the new key may contain data deleted as early as since.
func rotateFiles(ctx context.Context, ring *keyring.Ring, since time.Time, files []rewritten) error {
	current, err := ring.NewFileKey()
	if err != nil {
		return err
	}
	if err := noteKey(ring, fileKeysFact, current, since, ring.FileKeyEpochs()); err != nil {
		return err
	}
	used := map[uint32]int{}
	for _, f := range files {
		if err := f.rewrite(ctx); err != nil {
			return err
		}
		epochs, err := cryptfs.EpochsInUse(vfs.Default, f.dir)
		if err != nil {
			return err
		}
		for e, n := range epochs {
			used[e] += n
		}
	}
	var errs []error
	// The former epoch stays until the next time: a file just made under it
	// may not have its header yet, and is not counted.
	for _, e := range ring.FileKeyEpochs() {
		if e+1 < current && used[uint32(e)] == 0 {
			errs = append(errs, ring.DropFileKey(e))
		}
	}
	return errors.Join(errs...)
}

// rotateLog begins a new log key, and destroys those that no log needs any
// more.
func rotateLog(ring *keyring.Ring, now time.Time, oldestLog func() (keyring.Epoch, error)) error {
	newest, err := ring.NewLogKey()
	if err != nil {
		return err
	}
	if err := noteKey(ring, logKeysFact, newest, now, ring.LogKeyEpochs()); err != nil {
		return err
	}
	oldest, err := oldestLog()
	if err != nil {
		return err
	}
	var errs []error
	for _, e := range ring.LogKeyEpochs() {
		if e < oldest && e+1 < newest {
			errs = append(errs, ring.DropLogKey(e))
		}
	}
	return errors.Join(errs...)
}

// renewIndex rewrites the search index files that are not under the newest file key.
func renewIndex(ctx context.Context, ring *keyring.Ring, x *search.Index) error {
	current, _ := ring.Files().FileKey()
	return x.Renew(ctx, func(path string) (bool, error) {
		job.ReportProgress(ctx)
		e, ok, err := cryptfs.Epoch(vfs.Default, path)
		return ok && e != current, err
	})
}
