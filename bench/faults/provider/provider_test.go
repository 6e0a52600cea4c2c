//go:build e2e

package provider

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"regexp"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/testkit"
)

var (
	seed    = flag.Uint64("seed", uint64(time.Now().UnixNano()), "the first seed")
	seeds   = flag.Int("provider.seeds", 1, "how many seeds to play; -parallel says how many at once")
	steps   = flag.Int("provider.steps", 150, "the steps of each seed; a third of them with -short")
	trace   = flag.Bool("provider.trace", false, "print each step")
	program = flag.String("altmail", "", "test this program, which has the tag faults, instead of a new build")
)

// playSeed plays a seed in a new directory, and returns that too.
func playSeed(t *testing.T, bin string, seed uint64) (string, error) {
	dir, err := os.MkdirTemp("", "altmail-provider-")
	testkit.NoError(t, err)
	o := Options{Bin: bin, Dir: dir, Seed: seed, Steps: *steps, Progress: io.Discard}
	if testing.Short() {
		o.Steps /= 3
	} else {
		o.MaxStall = MaxStall
	}
	if *trace {
		o.Progress = t.Output()
	}
	return dir, Play(t.Context(), o)
}

// buildProgram returns the program of the flag -altmail, or else a new build.
func buildProgram(t *testing.T) string {
	if *program != "" {
		return *program
	}
	bin, err := lab.Build(t.Context(), t.TempDir(), "faults")
	testkit.NoError(t, err)
	return bin
}

// TestProvider plays the seeds from -seed on.
func TestProvider(t *testing.T) {
	bin := buildProgram(t)
	for i := range uint64(*seeds) {
		t.Run(fmt.Sprint(*seed+i), func(t *testing.T) {
			t.Parallel()
			dir, err := playSeed(t, bin, *seed+i)
			if err != nil {
				t.Fatalf("%v\nthe nodes' logs and data are kept in %s", err, dir)
			}
			err = os.RemoveAll(dir)
			if err != nil {
				t.Error(err)
			}
		})
	}
}

// TestSabotage takes one repair out at a time. The run must then break the rule that the fault
// breaks, with nothing but its usual mix of actions.
func TestSabotage(t *testing.T) {
	if testing.Short() {
		t.Skip("a bug may take several seeds; see .ci/long provider")
	}
	// About one seed in eight finds the rarest bug, so that 60 seeds miss it once in 3,000 runs.
	const mostSeeds = 60
	for bug, symptom := range map[string]string{
		"hide_gone_body":  "waited in vain for a healthy cluster",
		"no_brake":        "the account was erased, but",
		"signup_repeated": "the last paid day is .* was acknowledged",
		"refuse_dele":     "a POP3 client does not reach the last message",
		"silence_unpaid":  "events of Stripe are missing",
		"silent_revival":  "the restore revives access",
	} {
		t.Run(bug, func(t *testing.T) {
			t.Parallel()
			bin, err := lab.BuildWithBug(t.Context(), t.TempDir(), bug, "faults")
			testkit.NoError(t, err)
			for i := range uint64(mostSeeds) {
				dir, found := playSeed(t, bin, *seed+i)
				err = os.RemoveAll(dir)
				testkit.NoError(t, err)
				failure, ok := errors.AsType[*Failure](found)
				if ok && regexp.MustCompile(symptom).MatchString(failure.Err.Error()) {
					t.Logf("found after %d seeds, by seed %d: %.300v", i+1, failure.Seed, failure.Err)
					return
				}
				// The bug may also break another rule first.
				if found != nil {
					t.Logf("%.500v", found)
				}
			}
			t.Errorf("%d seeds from %d on did not find it", mostSeeds, *seed)
		})
	}
}
