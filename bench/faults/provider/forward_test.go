//go:build e2e

package provider

import (
	"io"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// Forwarded mail arrives once, also with a script and in a locked account.
func TestForwardWithinCluster(t *testing.T) {
	t.Parallel()
	o := Options{Bin: buildProgram(t), Dir: t.TempDir(), Seed: *seed, Progress: io.Discard}
	if *trace {
		o.Progress = t.Output()
	}
	forward := action{name: "forward", play: (*run).forwardMail, kind: whole}
	script := []action{
		forward,
		{name: "sieve", play: (*run).putScript},
		{name: "lock", play: (*run).toggleLock},
		forward,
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
