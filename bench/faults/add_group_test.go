//go:build e2e

package faults

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/testkit"
)

// growth is a cluster with one mail group that gets deliveries while a second is added.
type growth struct {
	*lab.Cluster
	t        *testing.T
	ctx      context.Context
	answered atomic.Int64
}

// deliver sends mail to an account through the nodes until the returned function is called.
func (g *growth) deliver(a lab.Account, nodes []*lab.Node) (stop func() *History) {
	h := NewHistory()
	ctx, cancel := context.WithCancel(g.ctx)
	var wg sync.WaitGroup
	for _, n := range nodes {
		wg.Go(func() {
			for tick := time.Tick(20 * time.Millisecond); ctx.Err() == nil; <-tick {
				id, raw := h.New("INBOX", 2000)
				o, _ := Deliver(n.SMTP, a.Address, raw)
				if h.Done(id, o); o == Answered {
					g.answered.Add(1)
				}
			}
		})
	}
	stop = func() *History {
		cancel()
		wg.Wait()
		return h
	}
	g.t.Cleanup(func() { stop() })
	return stop
}

func (g *growth) awaitDeliveries() {
	g.t.Helper()
	have := g.answered.Load()
	testkit.NoError(g.t, g.Wait(g.ctx, func() (bool, error) { return g.answered.Load() > have+20, nil }))
}

func (g *growth) addAccount(at *lab.Node, name string, wantGroup uint32) lab.Account {
	g.t.Helper()
	a := lab.Account{Address: name + "@altmail.example", Password: "a moose in the garden"}
	testkit.NoError(g.t, g.AddAccount(g.ctx, at, a))
	if group, err := g.AccountGroup(g.ctx, at, a.Address); err != nil || group != wantGroup {
		g.t.Fatalf("%s is in group %d, want %d: %v", name, group, wantGroup, err)
	}
	return a
}

// addGroup runs the command in the background.
func (g *growth) addGroup(at *lab.Node) <-chan error {
	done := make(chan error, 1)
	go func() {
		out, err := g.Pipe(g.ctx, at, "", "cluster", "add-group")
		if err == nil && !strings.Contains(out, "group 2 is ready") {
			err = fmt.Errorf("add-group printed %q", out)
		}
		done <- err
	}()
	return done
}

func (g *growth) awaitStatus(n *lab.Node, text string) {
	g.t.Helper()
	testkit.NoError(g.t, g.Wait(g.ctx, func() (bool, error) {
		out, _, err := g.CLI(g.ctx, n, "cluster", "status")
		return err == nil && strings.Contains(out, text), nil
	}))
}

// TestAddGroup adds a group under load and kills a node in the middle. The third node is paused
// at first, so that the addition cannot end before the kill.
func TestAddGroup(t *testing.T) {
	for name, interrupt := range map[string]func(g *growth, first <-chan error){
		"the node that began it is lost": func(g *growth, first <-chan error) {
			lost, at := g.Nodes[0], g.Nodes[1]
			testkit.NoError(t, lost.Kill())
			testkit.NoError(t, g.Nodes[2].Signal(syscall.SIGCONT))
			if err := <-first; err == nil {
				g.t.Fatal("the command succeeded without its node")
			}
			g.awaitDeliveries()
			g.addAccount(at, "early", 1)
			again, twice := g.addGroup(at), g.addGroup(g.Nodes[2])
			joiner, err := g.Make(g.ctx, "n4", nil)
			testkit.NoError(t, err)
			g.Nodes = append(g.Nodes, joiner)
			testkit.NoError(t, g.Join(g.ctx, joiner, at))
			_, err = g.Pipe(g.ctx, at, "", "cluster", "evict", lost.Name)
			testkit.NoError(t, err)
			testkit.NoError(t, <-again)
			testkit.NoError(t, <-twice)
		},
		"another node is killed and returns": func(g *growth, first <-chan error) {
			testkit.NoError(t, g.Nodes[2].Kill())
			g.awaitDeliveries()
			g.addAccount(g.Nodes[1], "early", 1)
			testkit.NoError(t, g.Check(g.ctx))
			testkit.NoError(t, g.Serve(g.ctx, g.Nodes[2]))
			testkit.NoError(t, <-first)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bin := binary(t)
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			c, err := lab.Launch{Bin: bin, Dir: t.TempDir(), Nodes: 3, MailGroups: 1, Plain: true}.Start(ctx)
			g := &growth{Cluster: c, t: t, ctx: ctx}
			testkit.NoError(t, err)
			t.Cleanup(func() {
				for _, n := range c.Nodes {
					if t.Failed() {
						t.Logf("--- %s\n%s", n.Name, n.Log(40))
					}
				}
				testkit.NoError(t, c.Stop())
			})
			old := c.Account
			stopOld := g.deliver(old, c.Nodes)
			_, err = c.Pipe(ctx, c.Nodes[0], "", "cluster", "transfer", c.Nodes[1].Name)
			testkit.NoError(t, err)
			g.awaitDeliveries()

			testkit.NoError(t, c.Nodes[2].Signal(syscall.SIGSTOP))
			first := g.addGroup(c.Nodes[0])
			g.awaitStatus(c.Nodes[1], "[group_forming]")
			interrupt(g, first)

			up := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *lab.Node) bool { return !n.Up() })
			testkit.NoError(t, c.WaitHealthy(ctx, up[0], 3))
			if leaders, err := c.Groups(ctx, up[0]); err != nil || len(leaders) != 3 {
				t.Fatalf("groups %v, want the directory and two: %v", leaders, err)
			}
			fresh := g.addAccount(up[2], "late", 2)
			stopFresh := g.deliver(fresh, up)
			histories := map[lab.Account]*History{old: stopOld()}
			g.awaitDeliveries()
			histories[fresh] = stopFresh()
			for c.Account = range histories {
				for _, n := range up {
					testkit.NoError(t, VerifyAt(ctx, c, n, histories[c.Account], []string{"INBOX"}))
				}
			}
			testkit.NoError(t, c.Compare(ctx, up[0]))
			testkit.NoError(t, c.Check(ctx))
		})
	}
}
