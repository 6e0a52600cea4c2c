//go:build e2e

package faults

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/lan"
)

// TestGrowAndShrink changes the members under the load of the fault run, until none of the first six
// hosts remains. After each stage it checks the clients' history, and runs the same backup job.
func TestGrowAndShrink(t *testing.T) {
	if testing.Short() {
		t.Skip("it starts nine nodes: .ci/long faults")
	}
	t.Logf("seed %d", *seed)
	bin, err := lab.Build(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	r, err := newTrial(Options{Bin: bin, Dir: t.TempDir(), Seed: *seed, Accounts: 2, Sites: true, Faults: []string{"site"}, Progress: t.Output()})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()
	g := relocation{trial: r, t: t, ctx: ctx, hosts: 3}
	if err := r.runUnderLoad(ctx, g.playStages); err != nil {
		t.Fatal(err)
	}
}

// relocation is the state of TestGrowAndShrink.
type relocation struct {
	*trial
	t      *testing.T
	ctx    context.Context
	backup lab.Backup
	hosts  int // how many were made
}

func (g *relocation) playStages(ctx context.Context) (err error) {
	g.c.Launch.Wires = func(int, int) lan.Rule { return lan.Rule{Delay: 10 * time.Millisecond} }
	g.backup, err = g.c.GrantBackup(ctx, g.c.Dir)
	g.must(err)
	g.checkStage("three nodes")

	for range sites {
		g.addNode()
	}
	g.checkStage("six nodes")
	g.must(g.field.waitSiteMayFail(ctx))

	leader, err := g.c.Leader(ctx, g.c.Nodes[0], 0)
	g.must(err)
	lost, old := g.field.splitBySite(leader.Site)
	g.must(forAll(lost, (*lab.Node).Kill))
	g.setNodes(old)
	g.must(g.answersAgain(ctx))
	g.must(g.c.PullBackup(ctx, g.backup))
	g.must(forAll(lost, func(n *lab.Node) error { return g.field.evictNode(ctx, n) }))
	g.checkStage("without " + leader.Site)

	// Each leave begins while the successor may still be copying.
	for range sites {
		successor := g.addNode()
		g.must(g.c.PullBackup(ctx, g.backup))
		for _, n := range old {
			if n.Site == successor.Site {
				g.removeNode(n)
			}
		}
	}
	g.checkStage("three new nodes")
	g.must(g.field.waitSiteMayFail(ctx))

	drill, err := g.c.Run(ctx, "", "backup", "drill", "--repo", g.backup.Repo, "--identity", g.backup.Identity)
	g.must(err)
	if drill.Code != 0 {
		return fmt.Errorf("the drill has failed: %+v", drill)
	}
	return nil
}

// must ends the test after an error or a violation, and prints the evidence.
func (g *relocation) must(err error) {
	g.t.Helper()
	if err == nil && g.res.Held() {
		return
	}
	g.t.Fatal(err, g.saveEvidence())
}

func (g *relocation) setNodes(nodes []*lab.Node) {
	g.c.Nodes = slices.Clone(nodes)
	g.load.setNodes(nodes)
	g.field.resetWires()
}

// addNode joins a new host in the next site. It does not wait for the copy.
func (g *relocation) addNode() *lab.Node {
	g.t.Helper()
	g.hosts++
	n, err := g.c.Make(g.ctx, fmt.Sprint("node", g.hosts), nil)
	g.must(err)
	g.setNodes(append(g.c.Nodes, n))
	g.must(g.c.Join(g.ctx, n, g.c.Nodes[0]))
	return n
}

func (g *relocation) removeNode(n *lab.Node) {
	g.t.Helper()
	_, err := g.c.Pipe(g.ctx, n, "", "cluster", "leave")
	g.must(err)
	g.must(n.WaitExit(g.ctx))
	g.setNodes(otherNodes(g.c, n))
}

func (g *relocation) checkStage(name string) {
	g.t.Helper()
	_, err := g.healAndVerify(g.ctx)
	g.must(err)
	g.must(g.c.PullBackup(g.ctx, g.backup))
	answered, refused, unknown := g.rec.countOutcomes()
	g.t.Logf("%s: %d answered, %d refused, %d unknown", name, answered, refused, unknown)
}
