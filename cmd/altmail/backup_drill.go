package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/dustin/go-humanize"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/disk"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server/offline"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/restore"
	"altmail.se/altmail/mailstore/body"
)

// backupDrillCmd rehearses a restore. It starts no node, so nothing can send mail, listen, or reach
// the cluster or its bucket. It only reads the repository.
type backupDrillCmd struct {
	snapshotFlags
	jsonFlag
	TempDir string `help:"Directory in which the temporary folder is made. It needs room for the whole snapshot. Default: $TMPDIR, or /tmp." placeholder:"DIR" type:"path"`
	Quiet   bool   `help:"Print only the result." short:"q"`
}

// drilled is the result of a drill.
type drilled struct {
	restored offline.Restored
	read     offline.MailRead
}

func (c *backupDrillCmd) Run(e *env) error {
	signal.Ignore(syscall.SIGPIPE)       // a closed pipe must not leave the folder behind
	if !signal.Ignored(syscall.SIGHUP) { // nor must a closed terminal
		ctx, stop := signal.NotifyContext(e.ctx, syscall.SIGHUP)
		defer stop()
		e = &env{ctx, e.stdin, e.stdout, e.stderr}
	}
	src, err := c.openSnapshot(e)
	if err != nil {
		return err
	}
	parent := cmp.Or(c.TempDir, os.TempDir())
	if err := checkDrillSpace(parent, estimateRestoredSize(src)); err != nil {
		return err
	}
	dir, err := os.MkdirTemp(parent, "altmail-drill-")
	if err != nil {
		return exit.Errorf(exit.Usage, "create the temporary folder: %w; choose another place with --temp-dir", err)
	}
	if !c.Quiet {
		fmt.Fprintf(e.stderr, "restoring snapshot %s into %s\n", src.Snap.Short(), dir)
	}
	done, err := c.restoreAndRead(e, src, dir)
	if removeErr := os.RemoveAll(dir); removeErr != nil {
		return errors.Join(err, fmt.Errorf("remove the temporary folder: %w", removeErr))
	}
	if err != nil {
		return explainDrillError(err)
	}
	problems, err := listDrillProblems(e.ctx, src, done)
	if err != nil {
		return explainDrillError(err)
	}
	return c.printDrilled(e, src, done, problems)
}

// estimateRestoredSize returns about how many bytes a restore of the snapshot writes.
func estimateRestoredSize(src *restore.Source) uint64 {
	const (
		// The rows are compressed more in a backup, and the database rewrites them.
		metadataFactor = 4
		// The journal and the logs take space that does not depend on the mail.
		fixedBytes = 256 << 20
	)
	size := int64(fixedBytes)
	for i, g := range src.Groups() {
		size += g.BodyBytes
		for _, id := range repo.IDs(src.Snap.Parts[i].Chunks) {
			chunk, _ := src.Repo.Size(repo.KindSealed, id) // the restore reports a missing one
			size += metadataFactor * chunk
		}
	}
	return uint64(size)
}

// checkDrillSpace returns an error unless the disk of dir can take that many bytes.
func checkDrillSpace(dir string, needed uint64) error {
	usage, err := disk.MeasureUsage(vfs.Default, dir)
	if err != nil {
		return exit.Errorf(exit.Usage, "measure the free space of %s: %w; choose another place with --temp-dir", dir, err)
	}
	needed += body.DefaultReserve(usage.TotalBytes)
	reportsSize := usage.TotalBytes > 0
	if reportsSize && usage.AvailBytes < needed {
		return exit.Errorf(exit.NotAllowed, "the drill needs about %s, and %s has %s free; "+
			"choose another place with --temp-dir", humanize.IBytes(needed), dir, humanize.IBytes(usage.AvailBytes))
	}
	return nil
}

// restoreAndRead restores the snapshot into the empty directory dir, opens the result and reads
// its mail. The unlock key of the directory exists only in memory.
func (c *backupDrillCmd) restoreAndRead(e *env, src *restore.Source, dir string) (drilled, error) {
	cfg := config.Default()
	cfg.DataDir = dir
	cfg.Name = "drill"
	cfg.Cluster.Advertise = "drill.invalid:7190"
	ring, err := restore.CreateTemporaryRing(cfg.KeyringPath())
	if err != nil {
		return drilled{}, fmt.Errorf("create the temporary keyring: %w", err)
	}
	defer ring.Close()
	next, err := refoundCluster(e, cfg, ring, src)
	if err != nil {
		return drilled{}, err
	}

	bar := newBar(e.stderr, c.Quiet)
	defer bar.end()
	options := showRestoreProgress(bar)
	options.IsTemporary = true
	options.Abort = func(err error) { abortDrill(e, dir, err) }
	options.LoseMessages = true // to report all losses, and whose they are
	restored, err := offline.Restore(e.ctx, cfg, ring, src, next, options)
	if err != nil {
		return drilled{}, fmt.Errorf("snapshot %s cannot be restored: %w", src.Snap.Short(), err)
	}
	read, err := offline.ReadMail(e.ctx, cfg, ring, next.ID.Groups, options.Abort, func(done int) {
		bar.showCount("read", done, max(done, restored.Messages), "messages")
	})
	if err != nil {
		return drilled{}, fmt.Errorf("read the restored mail: %w", err)
	}
	return drilled{restored, read}, nil
}

// abortDrill removes the temporary folder and ends the process, after the database in it has failed.
func abortDrill(e *env, dir string, cause error) {
	err := exit.Errorf(exit.NotAllowed, "write the temporary folder: %w; the backup was not tested; "+
		"choose another disk with --temp-dir", cause)
	// Other goroutines still create files. They cannot do so in a folder that has another name.
	aside := dir + "-failed"
	if renameErr := os.Rename(dir, aside); renameErr != nil {
		err = errors.Join(err, renameErr)
	}
	err = errors.Join(err, os.RemoveAll(aside), os.RemoveAll(dir))
	fmt.Fprintln(e.stderr, "altmail:", formatError(err))
	os.Exit(exit.Code(err))
}

// explainDrillError gives an error that ended a drill its exit code.
func explainDrillError(err error) error {
	switch {
	case errors.Is(err, context.Canceled):
		return exit.Errorf(exit.TryAgain, "interrupted; the temporary folder is removed")
	case errors.Is(err, cluster.ErrNoSpace), errors.Is(err, syscall.ENOSPC):
		return exit.Errorf(exit.NotAllowed, "%w; the temporary disk is full, so the backup was not tested; "+
			"choose a larger disk with --temp-dir", err)
	}
	return explainRepoError(err)
}

// listDrillProblems describes all damage that a drill has met, the most general first. That includes
// files that the restore did not need: an unreadable snapshot may be the latest one.
func listDrillProblems(ctx context.Context, src *restore.Source, done drilled) ([]string, error) {
	problems := []string{} // not nil, so that JSON shows a list
	if done.restored.Lost > 0 {
		problems = append(problems,
			formatCount(done.restored.Lost, "body is", "bodies are")+" damaged or missing in the repository")
	}
	if len(done.restored.Unreadable) > 0 {
		problems = append(problems, done.restored.Unreadable.Describe())
	}
	files, err := listDamagedFiles(ctx, src.Repo)
	if err != nil {
		return nil, err
	}
	problems = append(problems, files...)
	return append(problems, done.read.Problems...), nil
}

// printDrilled prints the result of a drill. It returns an error if there are problems.
func (c *backupDrillCmd) printDrilled(e *env, src *restore.Source, done drilled, problems []string) error {
	age := max(time.Since(src.Time()), 0).Round(time.Second)
	out := c.textOutput(e)
	fmt.Fprintf(out, "snapshot %s as of %s, %s old\n", src.Snap.Short(), src.Time().Format(time.RFC3339), age)
	printMailRead(out, done)
	for _, problem := range problems {
		fmt.Fprintln(out, "!", problem)
	}
	var err error
	if len(problems) > 0 {
		err = exit.Errorf(exit.Partly, "the drill failed: %s; see altmail backup verify --read-data", problems[0])
	} else {
		fmt.Fprintln(out, "the drill passed: this identity restores the snapshot; the temporary folder is removed")
	}
	return c.printResult(e, object{
		"snapshot":              src.Snap.ID,
		"as_of":                 src.Time().Format(time.RFC3339),
		"age_seconds":           int64(age / time.Second),
		"accounts":              done.read.Accounts,
		"messages":              done.read.Messages,
		"deleted_messages":      done.read.Deleted,
		"bytes":                 done.read.Bytes,
		"locked_accounts":       done.read.LockedAccounts,
		"locked_messages":       done.read.LockedMessages,
		"expunged_meanwhile":    done.restored.Expunged,
		"lost":                  done.restored.Lost,
		"messages_without_body": done.read.Lost,
		"problems":              problems,
	}, err)
}

// printMailRead prints how much mail a drill has read, and what it could not decrypt.
func printMailRead(out io.Writer, done drilled) {
	read := done.read
	fmt.Fprintf(out, "read %s, %s (%d of them deleted, but kept), %s\n",
		formatCount(read.Accounts, "account", "accounts"), formatMessageCount(read.Messages), read.Deleted,
		humanize.IBytes(uint64(read.Bytes)))
	if read.LockedAccounts > 0 {
		fmt.Fprintf(out, "%s with %s: checksums compared, but not decrypted\n",
			formatCount(read.LockedAccounts, "locked account", "locked accounts"), formatMessageCount(read.LockedMessages))
	}
	for _, address := range slices.Sorted(maps.Keys(read.Lost)) {
		fmt.Fprintf(out, "! %s: %s without a body\n", address, formatMessageCount(read.Lost[address]))
	}
	if len(read.Lost) > 0 && done.restored.Lost == 0 {
		fmt.Fprintln(out, "the cluster had lost those bodies before the pull; an older snapshot may have them")
	}
	if done.restored.Expunged > 0 {
		fmt.Fprintf(out, "%s deleted before a pull could copy them\n",
			formatCount(done.restored.Expunged, "message was", "messages were"))
	}
}
