package main

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/disk"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/datadir"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server"
	"altmail.se/altmail/cmd/altmail/server/offline"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/restore"
	"altmail.se/altmail/mailstore/offload"
)

// snapshotFlags choose a snapshot and the identity that opens it.
type snapshotFlags struct {
	repoFlag
	identityFlag
	Snapshot string `help:"Snapshot to restore: latest, the beginning of an id, or a time (the newest snapshot up to then). Default: ${default}." default:"latest" placeholder:"SNAPSHOT"`
	At       string `help:"Restore the state at this second, such as 2026-12-18T14:02:59Z. Without a zone, it is in this host's. The next snapshot must have been pulled with --logs." placeholder:"TIME"`
	CA       string `help:"Refuse a snapshot that is not signed by this CA. Use the fingerprint printed by backup grant add." placeholder:"HEX"`
}

type backupRestoreCmd struct {
	snapshotFlags
	restoreTarget
	Account      string `help:"Restore only the mail of the account that had this address." placeholder:"ADDRESS"`
	Mailbox      string `help:"Restore only this mailbox." placeholder:"NAME"`
	UID          uint32 `help:"Restore only the message with this UID." placeholder:"UID" positive:""`
	Out          string `help:"With --account: write the mail to this new file, sealed with a one-time key, for altmail backup load. This keeps the identity off the nodes." placeholder:"FILE" type:"path"`
	PasswordFile string `help:"For a locked account: file whose first line is the password (or recovery code) valid when the backup was made." placeholder:"FILE" needs:"account"`
	Open         bool   `help:"Let users log in to the restored cluster at once, without altmail cluster open." excludes:"account"`
	Bucket       string `help:"Put the offloaded bodies into a new folder of this bucket, instead of on the node: s3://HOST/BUCKET." placeholder:"URL"`
	S3Keys       string `help:"File with the keys of that bucket: JSON with access_key and secret_key." placeholder:"FILE" type:"path" name:"s3-keys"`
}

func (c *backupRestoreCmd) checkUsage() error {
	wholeCluster := c.Account == ""
	hasTarget := c.To != "" || c.Into != ""
	lacksAccount := wholeCluster && (c.Mailbox != "" || hasTarget)
	lacksMailbox := c.Mailbox == "" && c.UID != 0
	if lacksAccount || lacksMailbox {
		return exit.Errorf(exit.Usage, "--mailbox, --to and --into need --account; --uid needs --mailbox")
	}
	if c.Back && (c.Mailbox == "" || c.UID != 0 || c.Into != "") {
		return exit.Errorf(exit.Usage, "--back needs --account and --mailbox, and cannot be used with --uid or --into")
	}
	if c.Out != "" && (wholeCluster || c.Back || hasTarget) {
		return exit.Errorf(exit.Usage, "--out needs --account; give --to, --into and --back to altmail backup load instead")
	}
	hasBucket, hasKeys := c.Bucket != "", c.S3Keys != ""
	if hasBucket != hasKeys || (hasBucket && !wholeCluster) {
		return exit.Errorf(exit.Usage, "--bucket and --s3-keys need each other, and cannot be used with --account")
	}
	return nil
}

func (c *backupRestoreCmd) Run(e *env) (err error) {
	src, err := c.openSnapshot(e)
	if err != nil {
		return err
	}
	unmark, markErr := src.Repo.Reading(e.ctx, time.Now(), src.Snapshots()...)
	if markErr != nil { // the repository may be a read-only copy
		fmt.Fprintf(e.stderr,
			"! could not mark the snapshot as in use; do not prune until the restore has finished: %v\n", markErr)
	} else {
		defer func() {
			// An unfinished restore of a cluster keeps the mark, because the same command resumes it.
			if isDoneOrPartly(err) || c.Account != "" {
				err = errors.Join(err, unmark())
			}
		}()
	}
	if c.Account != "" {
		return c.restoreAccount(e, src)
	}
	return c.restoreCluster(e, src)
}

// openSnapshot opens the snapshot that is asked for.
func (c *snapshotFlags) openSnapshot(e *env) (*restore.Source, error) {
	ids, err := c.readIdentities(e)
	if err != nil {
		return nil, err
	}
	var ca [32]byte
	if c.CA != "" {
		b, err := hex.DecodeString(c.CA)
		if err != nil || len(b) != len(ca) {
			return nil, exit.Errorf(exit.Usage, "--ca must be 64 hexadecimal digits")
		}
		copy(ca[:], b)
	}
	r, err := c.open(e.ctx)
	if err != nil {
		return nil, err
	}
	damaged, err := listDamagedFiles(e.ctx, r)
	if err != nil {
		return nil, explainRepoError(err)
	}
	for _, line := range damaged {
		fmt.Fprintln(e.stderr, "!", line)
	}
	snap, next, at, err := c.findSnapshot(e.ctx, r)
	if err != nil {
		return nil, err
	}
	src, err := restore.Open(e.ctx, r, snap, ids, ca)
	if err != nil {
		return nil, explainSnapshotError(err)
	}
	if next != nil {
		if err := src.Until(e.ctx, next, at); err != nil {
			return nil, explainSnapshotError(err)
		}
	}

	groups := src.Groups()
	if next != nil {
		groups = slices.Concat(groups, next.Core.Groups)
	}
	for _, g := range groups {
		if g.Level > server.FeatureLevel {
			return nil, exit.With(exit.Data, restore.ErrLater)
		}
	}
	return src, nil
}

// listDamagedFiles describes the unreadable snapshots of a repository, and the files that were
// found damaged or missing when its index was read.
func listDamagedFiles(ctx context.Context, r *repo.Repo) ([]string, error) {
	_, bad, err := r.Snapshots(ctx)
	if err != nil {
		return nil, err
	}
	maps.Copy(bad, r.Bad)
	var lines []string
	for _, name := range slices.Sorted(maps.Keys(bad)) {
		lines = append(lines, fmt.Sprintf("%s: %v", name, bad[name]))
	}
	return lines, nil
}

// explainSnapshotError gives an error of opening a snapshot its exit code.
func explainSnapshotError(err error) error {
	if errors.Is(err, restore.ErrIdentity) || errors.Is(err, restore.ErrForeign) {
		return exit.With(exit.NotAllowed, err)
	}
	return explainRepoError(err)
}

// findSnapshot returns the snapshot that is asked for. With --at, that is the newest one before
// that time, and next is the following one, whose logs lead to that time.
func (c *snapshotFlags) findSnapshot(
	ctx context.Context, r *repo.Repo,
) (snap, next *repo.Snapshot, at time.Time, err error) {
	if c.At == "" {
		snap, err = r.Find(ctx, c.Snapshot)
		return snap, nil, at, explainRepoError(err)
	}
	if c.Snapshot != "latest" {
		return nil, nil, at, exit.Errorf(exit.Usage, "use either --at or --snapshot")
	}
	at, ok := repo.ParseTime(c.At)
	if !ok {
		return nil, nil, at, exit.Errorf(exit.Usage, "--at: %q is not a time such as 2026-12-18T14:02:59", c.At)
	}
	snap, next, err = r.At(ctx, at)
	return snap, next, at, explainRepoError(err)
}

// restorePlan is stored in a data directory during a restore. It lets the same command
// resume after an interruption and blocks any other.
type restorePlan struct {
	Repo     string `json:"repo"`
	Snapshot string `json:"snapshot"`
	At       int64  `json:"at,omitempty"` // ms; 0 means the time of the snapshot
	// Bucket and Prefix are the address and the new folder of the offloaded bodies.
	Bucket string `json:"bucket,omitempty"`
	Prefix string `json:"prefix,omitempty"`
}

const planFile = "restore"

// restoreCluster makes an empty node the first of a restored cluster.
func (c *backupRestoreCmd) restoreCluster(e *env, src *restore.Source) (err error) {
	cfg, err := loadConfig(c.Config)
	if err != nil {
		return err
	}
	if err := disk.MakeMissingDir(disk.Private, cfg.DataDir); err != nil {
		return err
	}
	lock, err := datadir.Acquire(cfg.DataDir)
	if err != nil {
		return err
	}
	defer lock.Close()

	bucket, err := c.checkBucket(e)
	if err != nil {
		return err
	}
	plan := c.buildPlan(src, bucket)
	if err := beginRestore(e, cfg, &plan); err != nil {
		return err
	}
	isResumed := bucket != nil && bucket.Prefix != plan.Prefix
	if isResumed {
		bucket.Prefix = plan.Prefix
	}

	// This refuses the directory of an existing node before anything is cleared.
	cfg, ring, err := newKeyring(e, c.Config, true)
	if err != nil {
		return err
	}
	defer ring.Close()
	next, err := refoundCluster(e, cfg, ring, src)
	if err != nil {
		return err
	}

	bar := newBar(e.stderr, c.Quiet)
	options := showRestoreProgress(bar)
	options.LoginsClosed = loginsClosedReason(c.Open, "restore")
	options.LoseMessages = slices.Contains(c.AcceptRisk, "lose-messages")
	options.Bucket = bucket
	options.IsResumed = isResumed
	done, err := offline.Restore(e.ctx, cfg, ring, src, next, options)
	bar.end()
	if err != nil {
		return explainRepoError(err)
	}
	if err := next.Keep(ring); err != nil {
		return err
	}
	if err := datadir.Remove(filepath.Join(cfg.DataDir, planFile)); err != nil {
		return err
	}

	c.printRestored(e, cfg, src, next.Cluster, bucket, done)
	return c.printResult(e, object{
		"cluster":             next.Cluster,
		"as_of":               src.Time().Format(time.RFC3339),
		"accounts":            done.Accounts,
		"messages":            done.Messages - done.Expunged,
		"expunged_meanwhile":  done.Expunged,
		"closed_accounts":     done.Closed,
		"lost":                done.Lost,
		"logins_open":         c.Open,
		"offloaded_bodies":    done.InBucket.Bodies,
		"prefix":              plan.Prefix,
		"former_prefix":       done.FormerPrefix,
		"access":              done.Rights.List,
		"unreadable_accounts": done.Unreadable,
	}, describeLosses(done))
}

// showRestoreProgress returns options with which a restore shows its progress on bar.
func showRestoreProgress(bar *bar) offline.RestoreOptions {
	return offline.RestoreOptions{
		Metadata: func(g cluster.GroupID, done, all int) {
			bar.showCount(fmt.Sprintf("group %d:", g), done, all, "pieces of metadata")
		},
		Bodies: func(done, all int64) { bar.showBytes("bodies", done, all) },
	}
}

// buildPlan returns the plan of a new restore. bucket is nil without --bucket.
func (c *backupRestoreCmd) buildPlan(src *restore.Source, bucket *offload.Settings) restorePlan {
	plan := restorePlan{Repo: src.Repo.ID(), Snapshot: src.Snap.ID.String()}
	if c.At != "" {
		plan.At = src.Time().UnixMilli()
	}
	if bucket != nil {
		plan.Bucket = bucket.Address
		plan.Prefix = bucket.Prefix
	}
	return plan
}

// refoundCluster puts the snapshot's keys into ring, and returns the identity of the restored cluster.
func refoundCluster(e *env, cfg *config.Config, ring *keyring.Ring, src *restore.Source) (*member.Refounded, error) {
	if err := restore.TakeKeys(ring, &src.Head); err != nil {
		return nil, err
	}
	groups := []cluster.GroupID{}
	for _, g := range src.Groups() {
		groups = append(groups, cluster.GroupID(g.Group))
	}
	all, _, err := src.Repo.Snapshots(e.ctx)
	if err != nil {
		return nil, explainRepoError(err)
	}
	former := repo.Incarnation(src.Head.Cluster, all)
	return member.Refound(ring, former, cfg.Name, cfg.Cluster.AdvertiseAddr(), groups, server.FeatureLevel)
}

// printRestored prints what was restored, and what the operator must do next.
func (c *backupRestoreCmd) printRestored(
	e *env, cfg *config.Config, src *restore.Source, clusterID string, bucket *offload.Settings, done offline.Restored,
) {
	fmt.Fprintf(c.textOutput(e), "restored cluster %s as of %s: %s, %s\n",
		clusterID, src.Time().Format(time.RFC3339), formatCount(done.Accounts, "account", "accounts"),
		formatCount(done.Messages-done.Expunged, "message", "messages"))
	if done.Expunged > 0 {
		fmt.Fprintf(c.textOutput(e), "! %s deleted before a pull could copy them, so no backup has them\n",
			formatCount(done.Expunged, "message was", "messages were"))
	}
	if done.Closed > 0 {
		fmt.Fprintf(c.textOutput(e), "%d accounts were made or closed while that backup was pulled, and are closed\n",
			done.Closed)
	}
	fmt.Fprintf(e.stderr, "Later mail and changes are lost. Existing UIDs are kept; new UIDs start much higher.\n"+
		"Keep a copy of %s. Now start it: %s\n"+
		"Then add each other host: run altmail cluster invite here, and altmail setup --join there.\n"+
		"Backups need a new grant.\n", cfg.KeyPlace(), c.startCommand())
	if bucket != nil {
		fmt.Fprintf(c.textOutput(e), "%s in the bucket %s, folder %s\n",
			formatBodies(done.InBucket.Bodies, done.InBucket.Bytes), bucket.Address, bucket.Prefix)
		fmt.Fprintln(e.stderr,
			"Keep this backup, and pull into the same repository: the nodes hold no copy of those bodies.")
	}
	if done.FormerPrefix != "" {
		fmt.Fprintf(e.stderr,
			"This cluster never uses the former folder %s of %s. Delete it once no former node can run again.\n",
			done.FormerPrefix, done.FormerAddress)
	}
	reportNextSteps(e, c.Open, done.Rights)
}

// describeLosses returns an error if a restore could not bring back all mail.
func describeLosses(done offline.Restored) error {
	var err error
	if done.Lost > 0 {
		err = exit.Errorf(exit.Partly, "%d bodies are lost: the repository is damaged", done.Lost)
	}
	if len(done.Unreadable) > 0 {
		err = errors.Join(err, exit.Errorf(exit.Partly,
			"%s; take that mail from another snapshot with altmail backup restore --account", done.Unreadable.Describe()))
	}
	return err
}

// checkBucket returns the settings of a new folder in the bucket of --bucket, or nil without one.
func (c *backupRestoreCmd) checkBucket(e *env) (*offload.Settings, error) {
	if c.Bucket == "" {
		return nil, nil
	}
	keys, err := readS3Keys(c.S3Keys)
	if err != nil {
		return nil, err
	}
	s, err := offload.NewSettings(e.ctx, offload.Change{Address: c.Bucket, Keys: keys}, 0, time.Now())
	if errors.Is(err, offload.ErrInvalid) {
		return nil, exit.With(exit.Usage, err)
	}
	if err != nil {
		return nil, err
	}
	return &s, nil
}

// beginRestore saves the restore plan. It refuses a directory that holds other data. If an
// interrupted restore had the same bucket, p gets its folder.
func beginRestore(e *env, cfg *config.Config, p *restorePlan) error {
	path := filepath.Join(cfg.DataDir, planFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		if err := checkDataDirEmpty(cfg.DataDir); err != nil {
			return err
		}
		return savePlan(path, p)
	}
	if err != nil {
		return err
	}

	var old restorePlan
	err = json.Unmarshal(b, &old)
	isSame := old.Repo == p.Repo && old.Snapshot == p.Snapshot && old.At == p.At
	if err != nil || !isSame {
		return exit.Errorf(exit.NotAllowed,
			"a restore of another snapshot (%.12s) is unfinished in %s; finish it, or empty the directory",
			old.Snapshot, cfg.DataDir)
	}
	if old.Bucket == p.Bucket {
		p.Prefix = old.Prefix
		return nil
	}
	if old.Bucket != "" {
		fmt.Fprintf(e.stderr, "! the interrupted restore may have left objects in the folder %s of %s; delete it\n",
			old.Prefix, old.Bucket)
	}
	return savePlan(path, p)
}

// checkDataDirEmpty returns an error if dir holds a keyring or a store.
func checkDataDirEmpty(dir string) error {
	for _, name := range []string{"keyring", "state", "groups", "bodies", "journal"} {
		if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
			return exit.Errorf(exit.NotAllowed, "%s is not empty (%s); restore into an empty data directory", dir, name)
		}
	}
	return nil
}

func savePlan(path string, p *restorePlan) error {
	b, err := json.Marshal(p)
	if err != nil {
		return err
	}
	return datadir.WriteFile(path, b)
}

// loginsClosedReason returns the reason why logins stay closed afterwards.
func loginsClosedReason(open bool, why string) string {
	if open {
		return ""
	}
	return why
}
