//go:build e2e

package provider

import (
	"io"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// A group address serves its other members after a rename, non-payment and an erasure, and a restore
// brings it back.
func TestGroupAddress(t *testing.T) {
	t.Parallel()
	o := Options{Bin: buildProgram(t), Dir: t.TempDir(), Seed: *seed, Progress: io.Discard}
	if *trace {
		o.Progress = t.Output()
	}
	addAll := func(r *run, _ *account) error { return r.setMembers(r.listLiving()...) }
	restoreNewest := func(r *run, a *account) error {
		r.backups.snapshots = nil
		return r.restoreCluster(a)
	}
	deliver := action{name: "deliver to group", play: (*run).deliverToGroup}
	script := []action{
		{name: "group address", play: addAll},
		{name: "sieve", play: (*run).putScript},
		{name: "lock", play: (*run).toggleLock},
		{name: "rename", play: (*run).renameAccount},
		deliver,
		{name: "step", play: (*run).setStep},
		{name: "erase", play: (*run).eraseAccount},
		deliver,
		{name: "restore", play: restoreNewest, kind: global},
		deliver,
	}
	err := playScript(t.Context(), o, nil, func(r *run) error {
		for i, step := range script {
			r.beginStep(i+1, step.name)
			err := r.playAction(step)
			if err != nil {
				return err
			}
		}
		return r.verifyAllMail()
	})
	testkit.NoError(t, err)
}
