package main

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"time"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/restore"
	"altmail.se/altmail/mailstore/lookup"
)

// restoreTarget has the flags that backup restore and backup load share.
type restoreTarget struct {
	configFlag
	jsonFlag
	To         string   `help:"Restore into this account instead of the original one." placeholder:"ADDRESS"`
	Into       string   `help:"Parent folder of the restored mailboxes. Default: Restored/TIME." placeholder:"FOLDER"`
	Back       bool     `help:"Recreate a deleted mailbox with its name and UIDs, so that clients keep their caches."`
	AcceptRisk []string `help:"Continue despite a risk: lose-messages (the repository is damaged), duplicate-messages (the folder has messages)." placeholder:"RISK" enum:"lose-messages,duplicate-messages"`
	Quiet      bool     `help:"Print only the result." short:"q"`
}

// storeMail puts mail from a backup into the running cluster.
func (c *restoreTarget) storeMail(e *env, x *restore.Extract) error {
	if c.Back && (x.Mailbox == nil || c.Into != "") {
		return exit.Errorf(exit.Usage,
			"--back needs a file written with --mailbox and without --uid, and cannot be used with --into")
	}
	target, err := c.chooseAccount(e, x)
	if err != nil {
		return err
	}
	if c.Back {
		return c.restoreDeletedMailbox(e, x, target)
	}
	result, err := c.restoreMessages(e, x, target)
	if !isDoneOrPartly(err) {
		return err
	}
	return c.printResult(e, result, errors.Join(err, c.restoreScripts(e, x, target)))
}

// chooseAccount returns the account that gets the mail. Without --to, that must be the account of
// the backup, because its address may have passed to somebody else.
func (c *restoreTarget) chooseAccount(e *env, x *restore.Extract) (targetAccount, error) {
	a, err := c.dial()
	if err != nil {
		return targetAccount{}, err
	}
	owner, err := findTarget(e, a, cmp.Or(c.To, x.Account))
	if err != nil {
		return targetAccount{}, err
	}
	if c.To == "" && owner.id != x.AccountID {
		return targetAccount{}, exit.Errorf(exit.NotAllowed,
			"%s now belongs to the account %s, but this mail is that of the account %s; nothing was restored. "+
				"Name the account that should get it with --to; altmail account list --json shows the ids",
			x.Account, owner.id, x.AccountID)
	}
	return owner, nil
}

// restoreAccount restores mail of one account, into the cluster or into a file.
func (c *backupRestoreCmd) restoreAccount(e *env, src *restore.Source) (err error) {
	if c.Out == "" { // fail before the snapshot is read, which takes long
		if _, err := c.dial(); err != nil {
			return fmt.Errorf("%w; on a host that is not a node, use --out FILE", err)
		}
	}
	dir, err := os.MkdirTemp("", "altmail-restore-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	bar := newBar(e.stderr, c.Quiet)
	r, acc, err := c.openSnapshotAccount(e, src, dir, bar)
	bar.end()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.Close()) }()

	x, err := c.buildExtract(e, src, r, acc)
	if err != nil {
		return err
	}
	if c.Out != "" {
		return c.writeExtract(e, x, c.Out)
	}
	return c.storeMail(e, x)
}

// buildExtract selects what the flags ask for: the whole account, a mailbox or one message.
func (c *backupRestoreCmd) buildExtract(
	e *env, src *restore.Source, r *restore.Reader, acc *lookup.Account,
) (*restore.Extract, error) {
	first, last := mailstore.UID(1), mailstore.UID(math.MaxUint32)
	if c.UID != 0 {
		first, last = mailstore.UID(c.UID), mailstore.UID(c.UID)
	}
	x := &restore.Extract{
		Account:   c.Account,
		AccountID: acc.ID().String(),
		Snapshot:  src.Snap.ID.String(),
		Time:      src.Time(),
	}
	x.Messages = func(after mailstore.UID, fn func(*restore.Message) error, lost func(mailstore.UID)) error {
		uids := mailstore.Range{First: max(first, after+1), Last: last}
		return r.Messages(e.ctx, acc, c.Mailbox, uids, fn, lost)
	}

	if c.Mailbox == "" {
		scripts, err := acc.AllScripts()
		if err != nil {
			return nil, explainRepoError(err)
		}
		x.Scripts = scripts
		return x, nil
	}
	b, err := acc.Mailbox(c.Mailbox)
	if errors.Is(err, mailstore.ErrNoMailbox) {
		return nil, exit.Errorf(exit.Data, "the account has no mailbox %q in this snapshot; try another --snapshot",
			c.Mailbox)
	}
	if err != nil {
		return nil, explainRepoError(err)
	}
	if c.UID != 0 {
		if err := c.checkMessageExists(x); err != nil {
			return nil, err
		}
		return x, nil
	}
	x.Mailbox = &restore.ExtractMailbox{
		Name:          b.Name,
		UIDValidity:   b.UIDValidity,
		UIDNext:       b.UIDNext,
		HighestModSeq: b.HighestModSeq,
		Exists:        b.Exists,
	}
	return x, nil
}

// checkMessageExists returns an error unless x has the message of --uid, even if its body is lost.
func (c *backupRestoreCmd) checkMessageExists(x *restore.Extract) error {
	found := false
	onMessage := func(*restore.Message) error {
		found = true
		return nil
	}
	onLost := func(mailstore.UID) { found = true }
	if err := x.Messages(0, onMessage, onLost); err != nil {
		return explainRepoError(err)
	}
	if !found {
		return exit.Errorf(exit.Data, "the mailbox has no message with UID %d in this snapshot; try another --snapshot",
			c.UID)
	}
	return nil
}

// writeExtract seals x into a new file and prints the file's key.
func (c *backupRestoreCmd) writeExtract(e *env, x *restore.Extract, path string) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return exit.With(exit.Usage, err)
	}
	key, written, lost, err := x.Seal(f)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	fmt.Fprintln(c.textOutput(e), key)
	fmt.Fprintf(e.stderr, "Wrote %s to %s. The printed key opens only this file.\n"+
		"Copy the file to a node and run there: altmail backup load %s\n",
		formatMessageCount(written), path, filepath.Base(path))
	return c.printResult(e, object{
		"file":     path,
		"key":      key,
		"as_of":    x.Time.Format(time.RFC3339),
		"messages": written,
		"lost":     lost,
	}, explainLostMessages(lost))
}

type backupLoadCmd struct {
	restoreTarget
	File         string `arg:"" help:"File written by altmail backup restore --out." type:"path"`
	PasswordFile string `help:"File whose first line is the key that backup restore --out printed; - is standard input. Default: ask on the terminal." placeholder:"FILE"`
}

func (c *backupLoadCmd) Run(e *env) error {
	f, err := os.Open(c.File)
	if err != nil {
		return exit.With(exit.Usage, err)
	}
	defer f.Close()
	key, err := readSecret(e, c.PasswordFile, "Key printed by backup restore --out: ")
	if err != nil {
		return err
	}
	x, err := restore.OpenExtract(f, strings.TrimSpace(string(key)))
	if errors.Is(err, restore.ErrExtractKey) {
		return exit.With(exit.NotAllowed, err)
	}
	if err != nil {
		return exit.With(exit.Data, err)
	}
	return c.storeMail(e, x)
}

func formatMessageCount(n int) string { return formatCount(n, "message", "messages") }

// explainLostMessages returns the error for n messages that could not be restored, or nil if n is 0.
func explainLostMessages(n int) error {
	if n == 0 {
		return nil
	}
	return exit.Errorf(exit.Partly,
		"could not restore %s: deleted during the pull, or damaged in the repository; try another snapshot",
		formatMessageCount(n))
}

// describeRestore returns the result of putting mail of x into a folder.
func describeRestore(x *restore.Extract, address, folder string, messages, lost int) object {
	return object{
		"account":  address,
		"folder":   folder,
		"as_of":    x.Time.Format(time.RFC3339),
		"messages": messages,
		"lost":     lost,
	}
}
