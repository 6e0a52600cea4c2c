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
	"altmail.se/altmail/cluster/testkit"
)

// TestGrowAndShrink changes the members under the load of the fault run, until none of the first six
// hosts remains. After each stage it checks the clients' history, and runs the same backup job.
func TestGrowAndShrink(t *testing.T) {
	if testing.Short() {
		t.Skip("it starts nine nodes: .ci/long faults")
	}
	t.Logf("seed %d", *seed)
	bin, err := lab.Build(t.Context(), t.TempDir())
	testkit.NoError(t, err)
	r, err := newTrial(Options{Bin: bin, Dir: t.TempDir(), Seed: *seed, Accounts: 2, Sites: true, Faults: []string{"site"}, Progress: t.Output()})
	testkit.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()
	g := relocation{trial: r, t: t, ctx: ctx, hosts: 3}
	testkit.NoError(t, r.runUnderLoad(ctx, g.playStages))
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
	g.checkPromises(err)
	g.checkStage("three nodes")

	for range sites {
		g.addNode()
	}
	g.checkStage("six nodes")
	g.checkPromises(g.field.waitSiteMayFail(ctx))

	leader, err := g.c.Leader(ctx, g.c.Nodes[0], 0)
	g.checkPromises(err)
	lost, old := g.field.splitBySite(leader.Site)
	g.checkPromises(forAll(lost, (*lab.Node).Kill))
	g.setNodes(old)
	g.checkPromises(g.answersAgain(ctx))
	g.checkPromises(g.c.PullBackup(ctx, g.backup))
	g.checkPromises(forAll(lost, func(n *lab.Node) error { return g.field.evictNode(ctx, n) }))
	g.checkStage("without " + leader.Site)

	// Each leave begins while the successor may still be copying.
	for range sites {
		successor := g.addNode()
		g.checkPromises(g.c.PullBackup(ctx, g.backup))
		for _, n := range old {
			if n.Site == successor.Site {
				g.removeNode(n)
			}
		}
	}
	g.checkStage("three new nodes")
	g.checkPromises(g.field.waitSiteMayFail(ctx))

	drill, err := g.c.Run(ctx, "", "backup", "drill", "--repo", g.backup.Repo, "--identity", g.backup.Identity)
	g.checkPromises(err)
	if drill.Code != 0 {
		return fmt.Errorf("the drill has failed: %+v", drill)
	}
	return nil
}

// checkPromises ends the test after an error or a violation, and prints the evidence.
func (g *relocation) checkPromises(err error) {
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
	g.checkPromises(err)
	g.setNodes(append(g.c.Nodes, n))
	g.checkPromises(g.c.Join(g.ctx, n, g.c.Nodes[0]))
	return n
}

func (g *relocation) removeNode(n *lab.Node) {
	g.t.Helper()
	_, err := g.c.Pipe(g.ctx, n, "", "cluster", "leave")
	g.checkPromises(err)
	g.checkPromises(n.WaitExit(g.ctx))
	g.setNodes(otherNodes(g.c, n))
}

func (g *relocation) checkStage(name string) {
	g.t.Helper()
	_, err := g.healAndVerify(g.ctx)
	g.checkPromises(err)
	g.checkPromises(g.c.PullBackup(g.ctx, g.backup))
	answered, refused, unknown := g.rec.countOutcomes()
	g.t.Logf("%s: %d answered, %d refused, %d unknown", name, answered, refused, unknown)
}
