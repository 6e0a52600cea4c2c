//go:build e2e

package provider

import (
	"errors"
	"fmt"
	"io"
	"os"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// A backup holds imported mail and a paused import. The restore brings back the mail and ends that
// import, and the next one copies only what is missing. An unpaid account can start none.
func TestImportAcrossRestore(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("port 993 needs root")
	}
	playOnFirstAccount(t,
		(*run).importMail, (*run).expungeMail, (*run).moveMail, (*run).importMail,
		(*run).pauseImport, (*run).restoreLatest, (*run).expectImportEnded, (*run).importMail,
		(*run).setStep, (*run).importMail,
	)
}

// After a restore, an import copies again what the customer has put into Trash.
func TestImportOfTrashedMail(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("port 993 needs root")
	}
	playOnFirstAccount(t, (*run).importMail, (*run).deleteByCopy, (*run).restoreLatest, (*run).importMail)
}

// playOnFirstAccount starts a provider, and plays some steps with its first customer.
func playOnFirstAccount(t *testing.T, steps ...func(*run, *account) error) {
	t.Parallel()
	o := Options{Bin: buildProgram(t), Dir: t.TempDir(), Seed: *seed, Progress: io.Discard}
	if *trace {
		o.Progress = t.Output()
	}
	err := playScript(t.Context(), o, nil, func(r *run) error {
		for i, step := range steps {
			r.beginStep(i+1, t.Name())
			err := r.playAction(action{kind: global, play: func(r *run, _ *account) error { return step(r, r.accounts[0]) }})
			if err != nil {
				return err
			}
		}
		return nil
	})
	testkit.NoError(t, err)
}

// pauseImport starts an import of two messages into an account that has room for one.
func (r *run) pauseImport(a *account) (err error) {
	first, _ := r.composeMail(stranger)
	second, _ := r.composeMail(stranger)
	stop, err := r.serveOldMail([]message{{name: first, folder: inbox}, {name: second, folder: inbox}})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	shown, err := r.showAccount(a)
	if err != nil {
		return err
	}
	err = r.changeQuota(a, shown.UsedMessages+1)
	if err != nil {
		return err
	}
	_, err = r.startImport(a, first)
	if err != nil {
		return err
	}
	a.addMessage(first, inbox, done)
	return r.awaitJob(a, importJob{"paused", "full"})
}

// restoreLatest restores a snapshot of this moment.
func (r *run) restoreLatest(a *account) error {
	r.backups.snapshots = nil
	return r.restoreCluster(a)
}

func (r *run) expectImportEnded(a *account) error {
	err := r.awaitJob(a, importJob{"failed", "restored"})
	if err != nil {
		return err
	}
	return errors.Join(r.awaitSubject(a, inbox, importFailedNotice, 1), r.changeQuota(a, 0))
}

func (r *run) awaitJob(a *account, want importJob) error {
	return r.awaitSuccess(fmt.Sprint("the import to be ", want), func() error {
		job, err := r.awaitImport(a)
		if err == nil && job != want {
			return fmt.Errorf("it is %v", job)
		}
		return err
	})
}
