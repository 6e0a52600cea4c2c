package node

import (
	"context"
	"fmt"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/cluster/testkit"
)

// audiences are the sets of nodes that a leader still reaches in its last moment. The fourth node is
// the one that joins or leaves.
var audiences = map[string][]int{
	"nobody":             {},
	"the fourth":         {3},
	"one that stays":     {1},
	"one and the fourth": {1, 3},
	"all that stay":      {0, 1, 2},
	"everybody":          {0, 1, 2, 3},
}

// loseLeaderAtEachStep runs a change of the members once for each of its steps, audience and kind of
// failure. prepare returns the function that makes the change; it must be safe to repeat. The cluster
// must end with the given number of voters.
func loseLeaderAtEachStep(t *testing.T, steps, voters int, prepare func(*testCluster) func(context.Context) error) {
	testkit.MarkSlow(t)
	for step := 1; step <= steps; step++ {
		for name, audience := range audiences {
			for _, cutsPower := range []bool{false, true} {
				t.Run(fmt.Sprintf("step %d reaches %s, power cut %v", step, name, cutsPower), func(t *testing.T) {
					t.Parallel()
					synctest.Test(t, func(t *testing.T) {
						c := newTestCluster(t, 3)
						change := prepare(c)
						lost := c.loseLeader(step, audience, cutsPower, change)
						c.awaitCommits()

						c.repeatUntilDone("the change", change)
						c.evictNode(lost)
						c.awaitVoters(voters)
						c.awaitCommits()
					})
				})
			}
		}
	}
}

// loseLeader begins a change, and ends the leader for good just after it has taken a step of it.
func (c *testCluster) loseLeader(step int, audience []int, cutsPower bool, change func(context.Context) error) *testMember {
	doomed := c.isolateAtStep(step, audience)
	ctx, cancel := context.WithCancel(c.t.Context())
	ended := make(chan error, 1)
	go func() { ended <- change(ctx) }()
	var lost *testMember
	select {
	case lost = <-doomed:
	case <-time.After(time.Minute):
		c.t.Fatalf("the change has fewer than %d steps", step)
	}
	<-time.After(4 * testRoundTrip) // the entry arrives, on the simulated clock
	cancel()
	c.t.Logf("the change has ended with: %v", <-ended)
	if !cutsPower {
		c.cutPower(lost)
		return lost
	}
	c.cutPower(c.members...)
	for _, m := range c.members {
		if m != lost {
			m.start()
		}
	}
	return lost
}

func TestLeaderLostDuringLeave(t *testing.T) {
	// The node is marked, leaves each group, and leaves the list.
	loseLeaderAtEachStep(t, 1+len(testGroups)+1, 2, func(c *testCluster) func(context.Context) error {
		fourth := c.addMember()
		c.repeatUntilDone("the join", fourth.join)
		c.awaitVoters(4)
		return func(ctx context.Context) error {
			if !c.isListed(fourth) {
				return nil
			}
			_, err := fourth.manager.Leave(ctx, nil)
			return err
		}
	})
}

func TestLeaderLostDuringJoin(t *testing.T) {
	// The node is listed, and enters and gets a vote in each group.
	loseLeaderAtEachStep(t, 1+2*len(testGroups), 3, func(c *testCluster) func(context.Context) error {
		return c.addMember().join
	})
}

// Four of six nodes fail, one after the other, and then return.
func TestStandbysTakeOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t, 3, "a", "b", "c", "a", "b", "c")
		for range 3 {
			c.repeatUntilDone("a join", c.addMember().join)
		}
		c.awaitVoters(5)
		c.cutPower(c.members[0], c.members[3])
		c.repeatUntilDone("the takeover", func(context.Context) error {
			for _, g := range testGroups {
				for _, m := range c.members {
					if voters := m.node.Voters(g); m.isRunning && (!voters.HasSelf || len(voters.Others) != 4) {
						return fmt.Errorf("%s sees the voters %v", m.row.Name, voters)
					}
				}
			}
			return nil
		})
		c.cutPower(c.members[1])
		c.awaitVoters(3)
		c.cutPower(c.members[2])
		c.awaitCommits()
		for _, m := range c.members[:4] {
			m.start()
		}
		c.awaitCommits()
		c.awaitVoters(5)
	})
}

func TestReplicaRejoinsWithItsState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t, 3)
		m := c.members[2]
		testkit.NoError(t, putValue(t.Context(), m.node, 1, "before", "yes"))
		_, _, err := m.machines[1].Sync()
		testkit.NoError(t, err)
		c.cutPower(m)
		testkit.NoError(t, putValue(t.Context(), c.members[0].node, 1, "after", "yes"))
		testkit.NoError(t, os.RemoveAll(GroupDir(m.dir, 1)))
		m.start()
		testkit.WaitUntil(t, time.Minute, "the new incarnation votes", func() bool {
			return slices.Contains(m.node.groups[1].Configuration(), group.Member{Node: m.row.ID, Incarnation: 2, Voter: true})
		})
		c.cutPower(c.members[0])
		c.awaitCommits()
		if got := m.machines[1].Get("before") + m.machines[1].Get("after"); got != "yesyes" {
			t.Errorf("the values are %q", got)
		}
	})
}
