package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/dustin/go-humanize"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/transport"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/bucket"
	"altmail.se/altmail/mailstore/backup/grant"
	"altmail.se/altmail/mailstore/backup/pull"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/wire"
)

// backupCmd groups the backup commands.
type backupCmd struct {
	Grant  backupGrantCmd  `cmd:"" help:"Manage which hosts may pull backups."`
	Pull   backupPullCmd   `cmd:"" help:"Pull a backup into a repository. Run this on the backup host."`
	List   backupListCmd   `cmd:"" help:"List the snapshots of a repository."`
	Verify backupVerifyCmd `cmd:"" help:"Check a repository for damage."`
	Prune  backupPruneCmd  `cmd:"" help:"Remove old snapshots and the data that only they use."`

	Undelete backupUndeleteCmd `cmd:"" help:"Bring back the deleted and overwritten files of a repository in a bucket with versioning."`

	Drill   backupDrillCmd   `cmd:"" help:"Prove that an identity restores the backup: restore into a temporary folder, read all mail, and remove it."`
	Restore backupRestoreCmd `cmd:"" help:"Restore a whole cluster, or mail of one account."`
	Load    backupLoadCmd    `cmd:"" help:"Restore mail from a file written by backup restore --out."`
}

type backupGrantCmd struct {
	Add    backupGrantAddCmd    `cmd:"" help:"Allow a host to pull backups, and write its credential to a file."`
	List   backupGrantListCmd   `cmd:"" help:"List who may pull backups, and when each last did."`
	Remove backupGrantRemoveCmd `cmd:"" help:"Remove a grant, so that its credential stops working."`
}

type backupGrantAddCmd struct {
	configFlag
	jsonFlag
	Name           string   `arg:"" help:"Name of the grant, for example the name of the backup host."`
	Recipient      []string `help:"age recipient (age1...) that can read the backups; repeat for more." placeholder:"RECIPIENT"`
	RecipientsFile string   `help:"File with age recipients, one per line." placeholder:"FILE" type:"path"`
	Out            string   `help:"New file for the credential, readable only by its owner." required:"" placeholder:"FILE" type:"path"`
}

func (c *backupGrantAddCmd) Run(e *env) (err error) {
	to, err := readRecipients(c.Recipient, c.RecipientsFile)
	if err != nil {
		return err
	}
	a, err := c.dial()
	if err != nil {
		return err
	}
	// Create the file first: a grant is useless without its key, and an existing file
	// must not be replaced.
	f, err := os.OpenFile(c.Out, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return exit.With(exit.Usage, err)
	}
	kept := false
	defer func() {
		if !kept {
			err = errors.Join(err, f.Close(), os.Remove(c.Out))
		}
	}()
	key, spki, err := pki.NewGuestKey()
	if err != nil {
		return err
	}
	r, err := a.GrantBackup(e.ctx, &adminpb.GrantBackupRequest{Name: c.Name, Key: spki, Recipients: to})
	if err != nil {
		return err
	}

	credential := &grant.Credential{
		Version: 1,
		Name:    c.Name,
		Cluster: r.Cluster,
		CA:      r.Ca,
		Nodes:   r.Nodes,
		Key:     key,
	}
	b, err := credential.Encode()
	if err != nil {
		return err
	}
	if _, err := f.Write(b); err != nil {
		return err
	}
	if err := f.Sync(); err != nil {
		return err
	}
	kept = true
	if err := f.Close(); err != nil {
		return err
	}

	fmt.Fprintf(c.textOutput(e), "%s may pull backups; its credential is in %s\nCA %s\n", c.Name, c.Out, r.Ca)
	fmt.Fprintf(e.stderr,
		"Install %s as /etc/altmail/backup.json on the backup host; see docs/backup.md.\n"+
			"The age identity of a recipient decrypts all mail, password hashes and keys. Do not keep it on a node.\n",
		filepath.Base(c.Out))
	return c.printResult(e, object{"name": c.Name, "credential_file": c.Out, "cluster": r.Cluster, "ca": r.Ca}, nil)
}

// readRecipients adds the recipients in a file, one a line, to those of flags.
func readRecipients(to []string, file string) ([]string, error) {
	if file != "" {
		b, err := os.ReadFile(file)
		if err != nil {
			return nil, exit.With(exit.Usage, err)
		}
		for l := range strings.Lines(string(b)) {
			l = strings.TrimSpace(l)
			if l != "" && !strings.HasPrefix(l, "#") {
				to = append(to, l)
			}
		}
	}
	if _, err := grant.Recipients(to); err != nil {
		return nil, exit.With(exit.Usage, err)
	}
	return to, nil
}

type backupGrantRemoveCmd struct {
	configFlag
	jsonFlag
	Name string `arg:"" help:"Name of the grant."`
}

func (c *backupGrantRemoveCmd) Run(e *env, a adminClient) error {
	if _, err := a.RevokeBackup(e.ctx, &adminpb.RevokeBackupRequest{Name: c.Name}); err != nil {
		return err
	}
	fmt.Fprintf(c.textOutput(e), "revoked the grant %s\n", c.Name)
	return c.printResult(e, object{"name": c.Name}, nil)
}

type backupGrantListCmd struct {
	configFlag
	jsonFlag
}

func (c *backupGrantListCmd) Run(e *env, a adminClient) error {
	r, err := a.ListBackupGrants(e.ctx, &adminpb.ListBackupGrantsRequest{})
	if err != nil {
		return err
	}
	if c.JSON {
		return printJSON(e.stdout, r)
	}
	var rows [][]string
	for _, g := range r.Grants {
		last := "never"
		if g.LastPull != 0 {
			last = time.Unix(g.LastPull, 0).UTC().Format(time.RFC3339)
		}
		rows = append(rows, []string{
			g.Name, time.Unix(g.Created, 0).UTC().Format(time.RFC3339), strings.Join(g.Recipients, ","), last,
		})
	}
	return printTable(e.stdout, []string{"NAME", "GRANTED", "RECIPIENTS", "LAST PULL"}, rows)
}

// repoFlag says where a repository is.
type repoFlag struct {
	Repo     string `help:"Repository: a directory, or s3://HOST/BUCKET/FOLDER." required:"" placeholder:"DIR"`
	RepoKeys string `help:"File with the keys of a repository in S3: JSON with access_key and secret_key." placeholder:"FILE" type:"path"`
}

func (f repoFlag) openStorage(context.Context) (repo.Storage, error) {
	if bucket.Is(f.Repo) {
		if f.RepoKeys == "" {
			return nil, exit.Errorf(exit.Usage, "a repository in S3 needs --repo-keys")
		}
		keys, err := readS3Keys(f.RepoKeys)
		if err != nil {
			return nil, err
		}
		st, err := bucket.New(f.Repo, keys)
		if err != nil {
			return nil, exit.With(exit.Usage, err)
		}
		return st, nil
	}
	if f.RepoKeys != "" {
		return nil, exit.Errorf(exit.Usage,
			"--repo-keys is for a bucket, but %s names a directory; write s3://HOST/BUCKET/FOLDER", f.Repo)
	}
	path, err := filepath.Abs(f.Repo)
	if err != nil {
		return nil, exit.With(exit.Usage, err)
	}
	return repo.NewDir(vfs.Default, path), nil
}

// open opens a repository for reading.
func (f repoFlag) open(ctx context.Context) (*repo.Repo, error) {
	st, err := f.openStorage(ctx)
	if err != nil {
		return nil, err
	}
	r, err := repo.Open(ctx, st, repo.ByGroup)
	return r, explainRepoError(err)
}

// explainRepoError gives an error of a repository its exit code.
func explainRepoError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, repo.ErrLocked):
		return exit.With(exit.TryAgain, err)
	case errors.Is(err, repo.ErrExists), errors.Is(err, repo.ErrOther), errors.Is(err, grant.ErrRefused),
		errors.Is(err, repo.ErrDenied), errors.Is(err, repo.ErrNoVersions):
		return exit.With(exit.NotAllowed, err)
	case errors.Is(err, repo.ErrNoRepo), errors.Is(err, repo.ErrVersion), errors.Is(err, repo.ErrDamaged),
		errors.Is(err, repo.ErrMissing), errors.Is(err, repo.ErrSignature), errors.Is(err, mailstore.ErrFormat),
		errors.Is(err, repo.ErrDeleted):
		return exit.With(exit.Data, err)
	case errors.Is(err, context.Canceled):
		return exit.Errorf(exit.TryAgain, "interrupted; run the same command again to continue")
	case errors.Is(err, pull.ErrIncomplete):
		return exit.With(exit.TryAgain, err)
	case errors.Is(err, pki.ErrFingerprint):
		return exit.Errorf(exit.Unavailable, "%w; a restored cluster needs a new grant: altmail backup grant add", err)
	case errors.Is(err, pull.ErrUnreachable), errors.Is(err, cluster.ErrUnavailable), errors.Is(err, wire.ErrStream):
		return exit.With(exit.Unavailable, err)
	}
	return err
}

type backupPullCmd struct {
	repoFlag
	jsonFlag
	retentionFlag
	Credential string   `help:"File that backup grant add wrote." required:"" placeholder:"FILE" type:"path"`
	From       []string `help:"Cluster address of the node to pull from. Default: the node that leads the fewest groups." placeholder:"HOST:PORT"`
	Logs       bool     `help:"Also pull all changes since the last snapshot, so that restore --at can restore any second in between."`
	Quiet      bool     `help:"Print only the result." short:"q"`
}

func (c *backupPullCmd) Run(e *env) error {
	b, err := os.ReadFile(c.Credential)
	if err != nil {
		return exit.With(exit.Usage, err)
	}
	cred, err := grant.ParseCredential(b)
	if err != nil {
		return exit.With(exit.Data, fmt.Errorf("%s: %w", c.Credential, err))
	}
	ca, err := cred.Fingerprint()
	if err != nil {
		return exit.With(exit.Data, err)
	}
	cert, err := cred.Certificate(time.Now())
	if err != nil {
		return exit.With(exit.Data, err)
	}
	st, err := c.openStorage(e.ctx)
	if err != nil {
		return err
	}

	log := slog.New(slog.DiscardHandler)
	if !c.Quiet {
		log = slog.New(slog.NewTextHandler(e.stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	}
	bar := newBar(e.stderr, c.Quiet)
	o := pull.Options{
		Storage: st,
		Nodes:   cred.Nodes,
		CA:      ca,
		Secret:  cred.Key,
		Log:     log,
		Logs:    c.Logs,
		Dial: func(ctx context.Context, addr string) (pull.Conn, error) {
			conn, err := transport.DialGuest(ctx, addr, wire.Proto, ca, cert)
			if err != nil {
				return nil, err
			}
			return conn, nil
		},
		OnProgress: func(p pull.Progress) { bar.showBytes(p.Stage, p.Done, p.All) },
	}
	if len(c.From) > 0 {
		o.Nodes, o.Chosen = c.From, true
	}
	var lockedUntil time.Time
	o.Protect = func() (err error) {
		lockedUntil, err = c.renewRetention(e, st)
		return err
	}
	res, err := pull.Pull(e.ctx, o)
	bar.end()
	if err != nil {
		return explainRepoError(err)
	}
	return c.printPulled(e, res, lockedUntil)
}

// printPulled prints the result of a pull. It returns an error if the snapshot lacks bodies
// or the required protection.
func (c *backupPullCmd) printPulled(e *env, res *pull.Result, lockedUntil time.Time) error {
	s := res.Snapshot
	var err error
	if res.Unavailable > 0 {
		err = exit.Errorf(exit.Partly, "the snapshot lacks %s that the cluster's bucket did not supply; "+
			"see altmail bucket status, then pull again",
			formatCount(res.Unavailable, "body", "bodies"))
	}
	err = errors.Join(err, explainUnprotected(res.Unprotected))
	if c.JSON {
		out := map[string]any{
			"snapshot":           s.ID,
			"time":               s.Time().Format(time.RFC3339),
			"node":               s.Core.Node,
			"moved":              res.Moved,
			"metadata":           res.Sealed,
			"lists":              res.Lists,
			"new":                res.New,
			"bodies":             res.Bodies,
			"expunged_meanwhile": res.Gone,
			"unavailable":        res.Unavailable,
		}
		if !res.Since.IsZero() {
			out["logs_since"] = res.Since.Format(time.RFC3339)
		}
		if !lockedUntil.IsZero() {
			out["locked_until"] = lockedUntil.UTC().Format(time.RFC3339)
		}
		return c.printResult(e, out, err)
	}
	messages := int64(0)
	for _, g := range s.Core.Groups {
		messages += g.Bodies
	}
	fmt.Fprintf(e.stdout, "snapshot %s of %s: %s, %d of them new; %s moved (%s metadata)\n",
		s.Short(), s.Time().Format(time.RFC3339), formatCount(messages, "body", "bodies"), res.Bodies,
		humanize.IBytes(uint64(res.Moved)), humanize.IBytes(uint64(res.Sealed+res.Lists)))
	printRetention(e, lockedUntil)
	return err
}

type backupListCmd struct {
	repoFlag
	jsonFlag
}

// snapshotLine describes a snapshot in the output of backup list.
type snapshotLine struct {
	ID      repo.ID `json:"id"`
	Time    string  `json:"time"`
	Cluster string  `json:"cluster"`
	Node    string  `json:"node"`
	Bodies  int64   `json:"bodies"`
	Bytes   int64   `json:"bytes"`
	New     int64   `json:"new"`
	Moved   int64   `json:"moved"`
	Audit   string  `json:"audit,omitempty"`      // head of the audit log
	Logs    string  `json:"logs_since,omitempty"` // any second from this time on can be restored
}

func (c *backupListCmd) Run(e *env) error {
	r, err := c.open(e.ctx)
	if err != nil {
		return err
	}
	all, bad, err := r.Snapshots(e.ctx)
	if err != nil {
		return explainRepoError(err)
	}

	var lines []snapshotLine
	var rows [][]string
	times := map[repo.ID]string{}
	for _, s := range all {
		times[s.ID] = s.Time().Format(time.RFC3339)
		l := snapshotLine{
			ID:      s.ID,
			Time:    s.Time().Format(time.RFC3339),
			Cluster: s.Core.Cluster,
			Node:    s.Core.Node,
			New:     s.New,
			Moved:   s.Moved,
			Audit:   s.Core.Audit,
		}
		for _, g := range s.Core.Groups {
			l.Bodies += g.Bodies
			l.Bytes += g.BodyBytes
		}
		if s.Since != nil {
			l.Logs = times[*s.Since] // empty if that snapshot was pruned
		}
		lines = append(lines, l)
		rows = append(rows, []string{
			s.Short(), l.Time, s.Core.Name, fmt.Sprint(l.Bodies),
			humanize.IBytes(uint64(l.Bytes)), humanize.IBytes(uint64(l.New)), l.Logs,
		})
	}
	if c.JSON {
		err = writeJSON(e.stdout, map[string]any{"snapshots": lines, "unreadable": len(bad)})
	} else {
		err = printTable(e.stdout, []string{"SNAPSHOT", "TIME", "FROM", "BODIES", "BYTES", "NEW", "ANY SECOND SINCE"}, rows)
	}
	for name, err := range bad {
		fmt.Fprintf(e.stderr, "! %s: %v\n", name, err)
	}
	if err != nil {
		return err
	}
	if len(bad) > 0 {
		return exit.Errorf(exit.Partly, "%d snapshots are unreadable; run altmail backup verify", len(bad))
	}
	return nil
}

type backupVerifyCmd struct {
	repoFlag
	jsonFlag
	retentionFlag
	ReadData bool `help:"Read every byte, not only the ends of files."`
	Repair   bool `help:"Remove damaged data, so that the next pull fetches it again. Needs --read-data."`
	Quiet    bool `help:"Print only the result." short:"q"`
}

func (c *backupVerifyCmd) Run(e *env) (err error) {
	if c.Repair && !c.ReadData {
		return exit.Errorf(exit.Usage, "--repair needs --read-data")
	}
	st, err := c.openStorage(e.ctx)
	if err != nil {
		return err
	}
	var r *repo.Repo
	var w *repo.Writer
	if c.Repair {
		w, err = repo.NewWriter(e.ctx, st, "")
		if err != nil {
			return explainRepoError(err)
		}
		defer func() { err = errors.Join(err, w.Close()) }()
		r = w.Repo
	} else {
		r, err = repo.Open(e.ctx, st, repo.ByGroup)
		if err != nil {
			return explainRepoError(err)
		}
	}

	bar := newBar(e.stderr, c.Quiet)
	v, err := r.Verify(e.ctx, c.ReadData, func(done, all int64) { bar.showBytes("verify", done, all) })
	bar.end()
	if err != nil {
		return explainRepoError(err)
	}
	lockedUntil, unprotected := c.checkRetention(e, st)
	if c.JSON {
		err = writeJSON(e.stdout, struct {
			*repo.Verified
			LockedUntil time.Time `json:"locked_until,omitzero"`
		}{v, lockedUntil.UTC().Truncate(time.Second)})
	} else {
		printDamage(e, v)
		printRetention(e, lockedUntil)
	}
	if err != nil {
		return err
	}

	if c.Repair && len(v.Problems) > 0 {
		if err := w.Forget(e.ctx, v); err != nil {
			return explainRepoError(err)
		}
		fmt.Fprintln(e.stderr, "removed the damaged data; run altmail backup pull to fetch what the cluster still has")
	}
	if len(v.Problems) > 0 || len(v.Incomplete) > 0 {
		return errors.Join(exit.Errorf(exit.Partly, "the repository is damaged"), explainUnprotected(unprotected))
	}
	return explainUnprotected(unprotected)
}

// printDamage prints the result of verifying a repository.
func printDamage(e *env, v *repo.Verified) {
	for _, p := range v.Problems {
		fmt.Fprintf(e.stdout, "! %s: %s\n", p.File, p.What)
	}
	for name, n := range v.Incomplete {
		fmt.Fprintf(e.stdout, "! %s cannot be fully restored: %d objects are lost\n", name, n)
	}
	fmt.Fprintf(e.stdout, "%s, %s, %s read: %d files damaged or missing\n",
		formatCount(v.Snapshots, "snapshot", "snapshots"), formatCount(v.Packs, "pack", "packs"),
		humanize.IBytes(uint64(v.Bytes)), len(v.Problems))
}

func writeJSON(w io.Writer, v any) error {
	enc := json.NewEncoder(w)
	enc.SetIndent("", "  ")
	return enc.Encode(v)
}
