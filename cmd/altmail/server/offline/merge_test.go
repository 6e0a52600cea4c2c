package offline

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/state/statetest"
)

var recoveries = flag.Uint64("recoveries", 12, "number of random recoveries")

func parseBundle(ring *keyring.Ring, bundle []byte) (*Survivor, error) {
	return ReadSurvivor(ring, func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(bundle)), nil })
}

func (s *testSurvivor) exportFor(t *testing.T, recipient *Survivor) *Survivor {
	var bundle bytes.Buffer
	statetest.NoError(t, s.Export(&bundle, recipient))
	if _, err := parseBundle(s.Ring, bundle.Bytes()[:bundle.Len()-1]); err == nil {
		t.Error("a truncated bundle is accepted")
	}
	read, err := parseBundle(s.Ring, bundle.Bytes())
	statetest.NoError(t, err)
	return read
}

// TestRandomSurvivors recovers at any of several stale, half-copied and damaged survivors, with only
// the exports that it is asked for, and with an interruption. Each group must end in its newest
// surviving state, with every body that any survivor had.
func TestRandomSurvivors(t *testing.T) {
	testkit.MarkSlow(t)
	h := recordHistory(t)
	for seed := range *recoveries {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			var nodes []*testSurvivor
			for i := range byte(2 + rng.IntN(2)) {
				nodes = append(nodes, h.makeSurvivor(t, rng, i+1, seed%3 == 0))
			}
			rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
			if seed%2 == 0 {
				h.addDamagedBodies(t, nodes[0])
			}
			steps := []string{"merged", "applied 1", "applied", "bodies", "adopted", "founded"}
			recoverAtFirst(t, nodes, steps[rng.IntN(len(steps))])
			h.checkRecovered(t, nodes)
		})
	}
}

func recoverAtFirst(t *testing.T, nodes []*testSurvivor, cutAfter string) {
	var all []*Survivor
	for _, n := range nodes {
		all = append(all, n.exportFor(t, nil))
	}
	fetchExports := func(remainders []Remainder) {
		for _, r := range remainders {
			i := slices.IndexFunc(all, func(s *Survivor) bool { return s.Name == r.Name })
			all[i] = nodes[i].exportFor(t, all[0])
			t.Logf("exported %+v", r)
		}
	}
	// A newer state can need the bodies of a further survivor.
	for range 2 {
		fetchExports(ForecastRecovery(all[0], all).Remainders)
	}
	forecast := ForecastRecovery(all[0], all)
	if len(forecast.Remainders) > 0 {
		t.Fatalf("the exports leave %+v", forecast.Remainders)
	}
	r := nodes[0]
	r.Others = all[1:]
	statetest.NoError(t, r.Begin(forecast, command.Level))
	if _, err := (&Recovery{Plan: r.Plan}).Run(); err == nil {
		t.Fatal("the recovery goes on without the files")
	}
	errCut := errors.New("cut off")
	r.AfterStep = func(step string) error {
		if step != cutAfter {
			return nil
		}
		cutAfter = ""
		return errCut
	}
	for range 3 {
		_, err := r.Run()
		if stopped, ok := errors.AsType[*RemainderError](err); ok {
			t.Log("stopped before recording a loss")
			all[0] = r.exportFor(t, nil)
			fetchExports(stopped.Remainders)
		} else if !errors.Is(err, errCut) {
			statetest.NoError(t, err)
			return
		}
		r.Plan, err = member.LoadPlan(r.Ring)
		statetest.NoError(t, err)
	}
	t.Fatal("the recovery does not end")
}

func (h *history) checkRecovered(t *testing.T, nodes []*testSurvivor) {
	newest := map[cluster.GroupID]uint64{}
	for _, n := range nodes {
		for g, index := range n.reached {
			newest[g] = max(newest[g], index)
		}
	}
	hasBucket := newest[cluster.Directory] >= h.bucketAt
	if nodes[0].HasBucket != hasBucket {
		t.Errorf("the directory is not that of index %d", newest[cluster.Directory])
	}
	checked, err := Check(t.Context(), nodes[0].Config, h.Ring, h.id.Groups, true)
	statetest.NoError(t, err)
	o, err := openStores(nodes[0].Config, h.Ring, h.id.Groups)
	statetest.NoError(t, err)
	defer func() { statetest.NoError(t, o.close()) }()
	messages := 0
	for _, g := range h.Mail() {
		for _, was := range h.referenced[g][newest[g]] {
			messages++
			b, found, err := o.states.FindBody(g, was.ID)
			statetest.NoError(t, err)
			survives := slices.ContainsFunc(nodes, func(n *testSurvivor) bool { return n.holds[was.ID] })
			isRight := b.Lost
			switch {
			case was.Suffix != 0 && (hasBucket || !survives):
				isRight = b == was
			case survives:
				data, err := o.bodies.ReadByKey(g, [16]byte(was.ID[:]))
				isRight = err == nil && b.IsLocal() && bytes.Equal(data, h.bodies[was.ID])
			}
			if !found || !isRight {
				t.Errorf("group %d: %+v has become %+v; a survivor had it: %t", g, was, b, survives)
			}
		}
	}
	if int(checked.Messages) != messages {
		t.Errorf("%d messages, want %d; problems: %q", checked.Messages, messages, checked.Problems)
	}
}

func TestChooseSurvivor(t *testing.T) {
	for want, pairs := range map[string][][2][]GroupReport{
		"a": {
			{{{Index: 5, Term: 2}}, {{Index: 5, Term: 2}}},
			{{{Index: 5, Term: 2}}, {{Index: 6, Term: 2, StateLost: true}}},
		},
		"b": {
			{{{Index: 9, Term: 1}}, {{Index: 5, Term: 2}}},
			{{{Index: 5, Term: 2, Missing: 1}}, {{Index: 5, Term: 2}}},
			{
				{{Index: 5, Term: 2}, {Group: 1, Index: 9, Term: 2}, {Group: 2, Index: 1, Term: 1}},
				{{Index: 7, Term: 2}, {Group: 1, Index: 8, Term: 2}, {Group: 2, Index: 2, Term: 1}},
			},
		},
	} {
		for _, p := range pairs {
			all := []*Survivor{NewSurvivor("", cluster.NodeID{1}, "a", nil, p[0]), NewSurvivor("", cluster.NodeID{2}, "b", nil, p[1])}
			if got := ChooseSurvivor(all).Name; got != want {
				t.Errorf("%+v: %s is chosen", p, got)
			}
		}
	}
}

// The entries of another history are not merged. The uncommitted entry of a deposed leader is no fork.
func TestForkIsNotMerged(t *testing.T) {
	build := func(applied uint64, stamps ...stamp) *Survivor {
		report := GroupReport{Applied: applied, Index: uint64(len(stamps)), Term: stamps[len(stamps)-1].term}
		return &Survivor{replicas: []*replica{{GroupReport: report, first: 1, stamps: stamps}}}
	}
	newer := build(1, stamp{1, 10}, stamp{2, 20}, stamp{2, 30})
	for base, want := range map[*Survivor]int{
		build(2, stamp{1, 10}, stamp{2, 20}): 0,
		build(1, stamp{1, 10}, stamp{1, 11}): 0,
		build(2, stamp{1, 10}, stamp{1, 11}): 1,
		build(1, stamp{1, 10}, stamp{2, 21}): 1,
	} {
		if got := ForecastRecovery(base, []*Survivor{base, newer}).Remainders; len(got) != want {
			t.Errorf("%+v: the remainders are %+v", base.replicas[0], got)
		}
	}
}

// The operator must not be sent for an export that changes nothing.
func TestExportIsAskedOnlyIfItHelps(t *testing.T) {
	base := NewSurvivor("", cluster.NodeID{1}, "a", nil, []GroupReport{{Applied: 5, Index: 5, Term: 1}})
	base.NewestRoot = 1
	base.open = func() (io.ReadCloser, error) { return nil, errBundle }
	for _, c := range []struct {
		root          keyring.Epoch
		index         uint64
		isUnmergeable bool
	}{{1, 9, false}, {2, 9, true}, {1, 4, true}} {
		other := NewSurvivor("", cluster.NodeID{2}, "b", nil, []GroupReport{{Index: c.index, Term: 2}})
		other.Root = c.root
		got := ForecastRecovery(base, []*Survivor{base, other}).Remainders
		if len(got) != 1 || got[0].IsUnmergeable != c.isUnmergeable {
			t.Errorf("%+v: the remainders are %+v", c, got)
		}
	}
}
