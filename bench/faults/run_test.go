//go:build e2e

package faults

import (
	"cmp"
	"errors"
	"flag"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/faults/check"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/testkit"
)

var (
	duration = flag.Duration("duration", 40*time.Second, "of the faults of each set of kinds")
	each     = flag.Bool("each", false, "a cluster of its own for every kind")
	only     = flag.String("faults", "", "kinds to run together, with commas; none is all, in sets")
	runNodes = flag.Int("nodes", 0, "of the clusters of TestRun; 0 is three, four and five in turn")
	onlyBug  = flag.String("sabotage", "", "only this deliberate bug")
	patient  = flag.Bool("patient", false, "the deliberate bugs too that take more than a minute to catch")
)

// sets groups the fault kinds that affect the same component and run together.
var sets = map[string]string{
	"processes": "kill stop restart transfer majority killall hostileuser hostilescripts",
	"wires":     "isolate oneway pair flap slownet farnet lag leaderport bulk",
	"disks":     "power powerall diskfull slowfsync failfsync failread statefile journal",
	"members":   "lostdisk joinleave wipe rollback",
	"clocks":    "clock clockskew clockjump stranger",
	"sites":     "site",
	"sick":      "sick sickalone",
}

// play runs faults in a scratch directory, which is kept when they broke
// something.
func play(t *testing.T, o Options) *Result {
	t.Helper()
	dir, err := os.MkdirTemp("", "altmail-faults-")
	testkit.NoError(t, err)
	o.Dir, o.Progress = dir, t.Output()
	res, err := Run(t.Context(), o)
	for _, l := range res.Left {
		t.Log("left out:", l)
	}
	if errors.Is(err, os.ErrPermission) {
		t.Fatalf("this needs root: %v", err)
	}
	if err != nil {
		t.Fatalf("seed %d: %v (in %s)", o.Seed, err, dir)
	}
	if res.Held() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	}
	return res
}

// TestRun plays kinds of faults against clusters of their own, set by set or
// each alone; then all kinds mixed on wires of Nordic length; then with five
// nodes, without and with sites; then on loopback without a network or disks of our own. The other
// clusters have three, four and five nodes in turn. With -short, the seed chooses one set, and the
// mix is the last run.
func TestRun(t *testing.T) {
	t.Logf("seed %d", *seed)
	// With the tag faults clocks can be put wrong; nothing else is different.
	bin, err := lab.Build(t.Context(), t.TempDir(), "faults")
	testkit.NoError(t, err)
	turn := rand.New(rand.NewPCG(*seed, 0)).IntN(3)
	run := func(name string, o Options) {
		turn++
		o.Nodes = cmp.Or(o.Nodes, *runNodes, 3+turn%3)
		o.Sites = o.Sites || slices.Contains(o.Faults, "site")
		t.Run(name, func(t *testing.T) {
			o.Bin, o.Seed = bin, *seed
			if o.Round == 0 {
				o.Round = min(o.Duration, 20*time.Second)
			}
			res := play(t, o)
			t.Logf("%d rounds in %.0f s, %d answered, %d refused, %d unknown; %v", res.Rounds, res.Seconds, res.Answered, res.Refused, res.Unknown, res.Faults)
			if !res.Held() {
				t.Errorf("seed %d: everything is kept in %s\n%s%v", *seed, res.Dir, res.Failure, res.Violations)
			}
			if res.Answered == 0 {
				t.Error("nothing was answered: this proves nothing")
			}
		})
	}
	if *only != "" {
		run("chosen", Options{Duration: *duration, Faults: strings.Split(*only, ",")})
		return
	}
	if *each {
		for _, name := range KindNames() {
			run(name, Options{Duration: *duration, Faults: []string{name}})
		}
	} else {
		for i, name := range slices.Sorted(maps.Keys(sets)) {
			if !testing.Short() || uint64(i) == *seed%uint64(len(sets)) {
				run(name, Options{Duration: *duration, Faults: strings.Fields(sets[name])})
			}
		}
	}
	run("mixed", Options{Duration: *duration * 2, Nordic: true})
	if testing.Short() {
		return
	}
	run("five", Options{Duration: *duration, Nodes: 5, Nordic: true})
	run("five-in-sites", Options{Duration: *duration * 2, Nodes: 5, Nordic: true, Sites: true})
	run("plain", Options{Duration: *duration / 2, Plain: true, NoDisks: true})
}

// TestSets: no kind is left out of the sets, and none is in two.
func TestSets(t *testing.T) {
	var in []string
	for _, s := range sets {
		in = append(in, strings.Fields(s)...)
	}
	all := KindNames()
	slices.Sort(in)
	slices.Sort(all)
	if !slices.Equal(in, all) {
		t.Errorf("in sets: %v\nthere are: %v", in, all)
	}
}

// catchTime is far above the usual seconds, because catching a bug takes luck.
const catchTime = 10 * time.Minute

// TestSabotage shows that the harness is not blind: a build with a deliberate
// bug is caught each time. The missing syncs of a new
// segment's name and of the state under a marker are seen by TestNoSyncIsSeen
// of package disk: here other syncs of a running cluster soon make up for them.
func TestSabotage(t *testing.T) {
	if testing.Short() {
		t.Skip("each seeded bug needs a build: .ci/long seeded")
	}
	t.Logf("seed %d", *seed)
	for _, c := range []struct {
		bug    string
		faults string
		rules  string // one of which must see it
		log    int    // entries a log keeps
		round  time.Duration
		slow   bool // to catch: more than a minute, as a rule
	}{
		{"answer_early", "isolate,kill,majority", "presence silence order uids", 64, 5 * time.Second, false},
		{"body_gate", "lostdisk", "presence octets check", 64, 3 * time.Second, true},
		{"cut_state", "statefile", "presence flags uids counters caught up compare check", 64, 3 * time.Second, true},
		{"rollback_votes", "rollback", "presence uids order counters", 100_000, 3 * time.Second, true},
		{"lost_journal", "journal", "presence uids order counters", 100_000, 3 * time.Second, true},
		{"reuse_uid", "transfer", "uids order counters presence", 64, 5 * time.Second, false},
		{"lose_flag", "transfer,kill", "flags modseqs caught up", 64, 5 * time.Second, false},
		{"vanished", "transfer", "caught up", 64, 5 * time.Second, false},
		{"reverse_batch", "transfer", "burst order flags replies", 64, 5 * time.Second, false},
		{"old_read_index", "lag", "status", 64, 5 * time.Second, false},
		{"nosync_segment", "powerall", "presence octets check", 100_000, 10 * time.Second, true},
		{"nosync_raftdb", "powerall", "presence flags uids order counters halves", 100_000, 5 * time.Second, false},
	} {
		t.Run(c.bug, func(t *testing.T) {
			if *onlyBug != "" && c.bug != *onlyBug {
				t.Skip("not asked for")
			}
			if c.slow && !*patient && *onlyBug == "" {
				t.Skip("takes long: -patient")
			}
			bin, err := lab.BuildWithBug(t.Context(), t.TempDir(), c.bug)
			testkit.NoError(t, err)
			// A run ends at its first violation. That may be of another rule, by
			// chance, so further seeds get the remaining time.
			begin := time.Now()
			for seed := *seed; time.Since(begin) < catchTime; seed++ {
				duration := catchTime - time.Since(begin)
				if c.faults == "statefile" {
					duration = min(duration, 15*time.Second) // damage goes unnoticed mostly in a young database
				}
				res := play(t, Options{
					Bin: bin, Seed: seed, Duration: duration, Round: c.round, Think: 60 * time.Millisecond, Unlimited: true,
					Faults: strings.Split(c.faults, ","), LogEntries: c.log, Erase: 7 * 24 * time.Hour, Heal: 40 * time.Second, Rules: "posix",
				})
				t.Logf("seed %d, after %s, round %d: %s%v", seed, time.Since(begin).Round(time.Second), res.Rounds, res.Failure, res.Violations[:min(3, len(res.Violations))])
				if err := os.RemoveAll(res.Dir); err != nil {
					t.Error(err)
				}
				// The bug may also end a node or keep the cluster from recovering.
				if res.Failure != "" || slices.ContainsFunc(res.Violations, func(v check.Violation) bool { return strings.Contains(c.rules, v.Rule) }) {
					return
				}
			}
			t.Errorf("no rule of %q caught it in %s", c.rules, catchTime)
		})
	}
}
