package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/testkit"
)

// newSites returns a world that has grown to one node for each letter, which names its site.
func newSites(t *testing.T, sites string) (*world, []*fakeNode) {
	w := newWorld(t, 1)
	w.levels[cluster.Directory] = SiteLevel
	all := w.cluster(1)
	for i, site := range sites {
		if i > 0 {
			all = append(all, w.node(byte(i+1), true))
		}
		all[i].m.Site = string(site)
		w.settleVoters()
	}
	return w, all
}

// settleVoters runs the leaders until they change nothing more, and returns their changes. Every
// configuration on the way must have a majority.
func (w *world) settleVoters() (changes []string) {
	w.t.Helper()
	for range 30 {
		for _, g := range []cluster.GroupID{0, 1} {
			c := w.conf[g]
			if w.on[c.leader].down {
				c.leader = c.servers[slices.IndexFunc(c.servers, func(s Server) bool { return s.Voter && !w.on[s.Node].down })].Node
			}
			testkit.NoError(w.t, w.on[c.leader].step())
			if !w.takeCensus(g).CountVoters().HasMajority() {
				w.t.Fatalf("no majority after %v", append(changes, w.took()...))
			}
		}
		took := w.took()
		if len(took) == 0 {
			return changes
		}
		changes = append(changes, took...)
	}
	w.t.Fatalf("the voters never settle: %v", changes)
	return nil
}

func (w *world) takeCensus(g cluster.GroupID) Census {
	return TakeCensus(g, w.conf[g].servers, w.nodes, w.on[w.conf[g].leader].m.Reports(w.t.Context()))
}

// silenceNodes lets exactly the given nodes be down, since some time ago.
func (w *world) silenceNodes(since time.Duration, silent ...*fakeNode) {
	silences := map[cluster.NodeID]time.Duration{}
	for _, f := range silent {
		silences[f.id] = since
	}
	for _, f := range w.on {
		f.down = slices.Contains(silent, f)
		f.m.silences.Store(&silences)
	}
}

// checkVoters checks that the groups survive as much as the running nodes allow.
func (w *world) checkVoters(when string) {
	w.t.Helper()
	w.settleVoters()
	sizes := map[string]int{}
	running, pairs := 0, 0
	for _, f := range w.on {
		if !f.down {
			running++
			sizes[f.m.Site]++
			if sizes[f.m.Site] <= 2 {
				pairs++
			}
		}
	}
	o := JudgeOutlook([]Census{w.takeCensus(0), w.takeCensus(1)})
	if (len(sizes) >= 3) != (len(o.CriticalSites) == 0) || (running >= 3 && o.Spare < 1) || (pairs >= 5 && o.Spare < 2) {
		w.t.Errorf("%s, the outlook is %+v", when, o)
	}
	voters := listVoters(w.conf[0].servers)
	if len(voters) < minVoters || len(voters)%2 == 0 || !slices.Equal(voters, listVoters(w.conf[1].servers)) {
		w.t.Errorf("%s, the groups have %v and %v", when, w.conf[0].servers, w.conf[1].servers)
	}
}

func TestVotersFollowSites(t *testing.T) {
	for _, sites := range strings.Fields("abc aab abca aabc aabb abcd aaabc abcab aaaaa abcda abcde abcabc aabbcc aaabbc aaaabc aaabbb abcdef aaabbbccc") {
		t.Run(sites, func(t *testing.T) {
			w, all := newSites(t, sites)
			w.checkVoters("after the joins")
			for _, lost := range all {
				w.silenceNodes(takeoverAfter-time.Second, lost)
				if changes := w.settleVoters(); len(changes) > 0 {
					t.Errorf("a restart of node %d has caused %v", lost.id[0], changes)
				}
				w.silenceNodes(takeoverAfter, lost)
				w.checkVoters(fmt.Sprint("without node ", lost.id[0]))
				w.silenceNodes(0)
				w.checkVoters("after its return")

				if !slices.Contains(w.takeCensus(0).ListCriticalSites(), lost.m.Site) {
					site := slices.DeleteFunc(slices.Clone(all), func(f *fakeNode) bool { return f.m.Site != lost.m.Site })
					w.silenceNodes(takeoverAfter, site...)
					w.checkVoters("without site " + lost.m.Site)
					w.silenceNodes(0)
					w.checkVoters("after the site's return")
				}
			}
		})
	}
}

func TestReturningNodeStaysStandby(t *testing.T) {
	w, all := newSites(t, "abcc")
	w.silenceNodes(takeoverAfter, all[2])
	want := []string{"0 promote 4.1", "1 promote 4.1", "0 demote 3.1", "1 demote 3.1"}
	if got := w.settleVoters(); !slices.Equal(got, want) {
		t.Errorf("the takeover was %q", got)
	}
	w.silenceNodes(0)
	if got := w.settleVoters(); len(got) > 0 {
		t.Errorf("the return has caused %q", got)
	}
}

// A leader of version 0.2.0 would promote a standby again.
func TestSitesWaitForFeatureLevel(t *testing.T) {
	w := newWorld(t, 1)
	w.levels[cluster.Directory] = SiteLevel - 1
	all := w.cluster(4)
	for i, f := range all {
		f.m.Site = "abca"[i : i+1]
	}
	w.silenceNodes(time.Hour, all[1])
	if got := w.settleVoters(); len(got) > 0 || w.nodes[0].Site != "" {
		t.Errorf("before the level: %q, and the site %q", got, w.nodes[0].Site)
	}
	w.silenceNodes(0)
	w.levels[cluster.Directory] = SiteLevel
	w.conf[1].leader = nid(4)
	w.checkVoters("with the level")
}

func TestSuccessors(t *testing.T) {
	// The first node leaves, while the last one is still copying.
	for sites, waits := range map[string]bool{"aa": true, "aba": true, "abca": true, "abcba": true, "abcdea": true, "abcdb": false, "aabcb": false} {
		w, all := newSites(t, sites[:len(sites)-1])
		last := w.node(9, true)
		last.m.Site = sites[len(sites)-1:]
		last.say[1].Complete = false
		w.settleVoters()
		census := w.takeCensus(1)
		if got := census.listSuccessors(all[0].id); (len(got) > 0) != waits {
			t.Errorf("%s: the successors are %+v", sites, got)
		}
		if got := census.listSuccessors(last.id); len(got) > 0 {
			t.Errorf("%s: the copying node cannot leave again", sites)
		}
	}
}

func TestLeaveWaitsForSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1)
		old := w.cluster(3)[2]
		successor := w.node(4, true)
		successor.say[1].Complete = false
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cancel()
		w.run(ctx, &wg)

		time.AfterFunc(3*leaveTimeout, func() {
			conditions := old.m.Report().Conditions
			w.mu.Lock()
			defer w.mu.Unlock()
			if old.drained > 0 || len(conditions) != 1 || !strings.Contains(conditions[0].Text, "node4") {
				t.Errorf("while it waits, it has drained %d times and reports %v", old.drained, conditions)
			}
			successor.say[1].Complete = true
		})
		outlook, err := old.m.Leave(ctx, nil)
		if err != nil || outlook.Nodes != 3 || outlook.Spare != 1 {
			t.Errorf("the outlook is %+v: %v", outlook, err)
		}
		changes := w.took()
		if want := []string{"1 promote 4.1", "1 remove 3.1", "0 remove 3.1"}; !slices.Equal(changes[len(changes)-3:], want) {
			t.Errorf("the changes were %q", changes)
		}
	})
}

func TestLeaveGivesUpOnSilentSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1)
		old := w.cluster(3)[2]
		w.node(4, true).down = true
		_, err := old.m.Leave(t.Context(), nil)
		if !errors.Is(err, cluster.ErrRefused) || old.drained > 0 || len(old.m.Report().Conditions) > 0 {
			t.Errorf("it has drained %d times: %v", old.drained, err)
		}
	})
}

func TestNodeLeavesDirectoryAfterCommitOfOtherGroups(t *testing.T) {
	w := newWorld(t, 1)
	w.cluster(4)
	w.nodes[3].Leaving = true
	w.conf[1].isPending = true
	if got := w.settleVoters(); !slices.Equal(got, []string{"1 remove 4.1"}) {
		t.Errorf("before the commit: %q", got)
	}
	w.conf[1].isPending = false
	if got := w.settleVoters(); !slices.Equal(got, []string{"0 remove 4.1"}) {
		t.Errorf("after the commit: %q", got)
	}
}

func TestOutlookOmitsCopyingNode(t *testing.T) {
	w := newWorld(t, 1)
	all := w.cluster(3)
	all[2].down = true
	w.node(4, true).say[1].Complete = false
	w.settleVoters()
	s, err := all[0].m.surveyGroups(t.Context())
	if o := s.predictOutlook(all[2].id); err != nil || o.Nodes != 3 || o.Spare != 0 {
		t.Errorf("the outlook is %+v: %v", o, err)
	}
}

func TestEvictionOfOtherHistoryNeedsConsent(t *testing.T) {
	w := newWorld(t, 1)
	all := w.cluster(3)
	all[2].say[1].AlarmCode = condition.HistoryForked.Code
	s, err := all[0].m.surveyGroups(t.Context())
	testkit.NoError(t, err)
	if err := s.checkRemovalRisk(nid(3), nil); !errors.Is(err, cluster.ErrRefused) {
		t.Errorf("without consent: %v", err)
	}
	if err := s.checkRemovalRisk(nid(3), []string{RiskCopies}); err != nil {
		t.Errorf("with consent: %v", err)
	}
}

func TestChangesReachTwoSitesAfterLossOfThird(t *testing.T) {
	w, all := newSites(t, "aabbcc")
	w.silenceNodes(takeoverAfter, all[:2]...)
	w.checkVoters("without site a")
	if voters := w.takeCensus(1).selectNodes(func(s CensusEntry) bool { return s.Voter }); len(voters) != 5 || voters.isLopsided() {
		t.Errorf("the voters are %v", voters.countBySite())
	}
}
