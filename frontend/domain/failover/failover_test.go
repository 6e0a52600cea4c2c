package failover

import (
	"context"
	"encoding/json"
	"flag"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
)

var allPartitions = flag.Bool("all-partitions", false, "try all partitions of five nodes, and not every 101st")

func makeID(i int) cluster.NodeID { return cluster.NodeID{byte(i)} }

func makeName(i int) string { return makeID(i).String() }

func makeAddr(i int) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}) }

// newCluster returns a cluster whose nodes are all published and have been reached.
func newCluster(size int) (c Cluster, published map[string]bool) {
	c = Cluster{Addrs: map[string][]netip.Addr{}, Reachable: map[netip.Addr]bool{}}
	published = map[string]bool{}
	for i := range size {
		c.Addrs[makeName(i)] = []netip.Addr{makeAddr(i)}
		c.Reachable[makeAddr(i)] = true
		published[makeName(i)] = true
	}
	return c, published
}

func countTrue(m map[string]bool) (n int) {
	for _, is := range m {
		if is {
			n++
		}
	}
	return n
}

// TestPartitions tries each set of failed one-way links. Node 0 leads, which by symmetry covers the
// other leaders. A node serves if it and the leader can call each other.
func TestPartitions(t *testing.T) {
	for _, size := range []int{3, 5} {
		stride := 1
		if size == 5 && !*allPartitions {
			stride = 101
		}
		for cuts := 0; cuts < 1<<(size*(size-1)); cuts += stride {
			checkPartition(t, size, cuts)
		}
	}
}

// checkPartition checks the leader's decision. cuts has a bit for each link.
func checkPartition(t *testing.T, size, cuts int) {
	calls := func(from, to int) bool { return from == to || cuts>>(from*(size-1)+(to-from-1+size)%size)&1 == 0 }
	serving := map[string]bool{}
	for i := range size {
		serving[makeName(i)] = calls(0, i) && calls(i, 0)
	}
	views := map[string]view{}
	for from := range size {
		if !calls(0, from) {
			continue
		}
		v := view{Serving: map[string]bool{}, Probes: map[netip.Addr]bool{}}
		for to := range size {
			if calls(from, to) {
				v.Serving[makeName(to)] = serving[makeName(to)]
			}
			if to != from {
				v.Probes[makeAddr(to)] = calls(from, to) && serving[makeName(to)]
			}
		}
		views[makeName(from)] = v
	}
	c, published := newCluster(size)
	var h history
	for i := range 3 {
		h = h.addViews(time.Unix(int64(8*i), 0), c, views)
	}
	chosen := ChooseNodes(published, h.health)
	switch {
	case countTrue(chosen) <= size/2:
		t.Fatalf("cuts %b of %d nodes leave no majority: %v", cuts, size, h.health)
	case countTrue(serving) > size/2 && !maps.Equal(chosen, serving):
		t.Fatalf("cuts %b of %d nodes: chose %v, want %v", cuts, size, chosen, serving)
	case len(views) <= size/2 && !maps.Equal(chosen, published):
		t.Fatalf("cuts %b of %d nodes: a minority has removed a node", cuts, size)
	}
}

func TestAnyHealthKeepsAMajority(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 20000 {
		_, published := newCluster(1 + random.IntN(6))
		health := map[string]Health{}
		for i := range len(published) {
			published[makeName(i)] = random.IntN(3) > 0
			health[makeName(i)] = Health{bestFirst[random.IntN(len(bestFirst))], time.Duration(random.IntN(45)) * time.Second}
		}
		chosen := ChooseNodes(published, health)
		if countTrue(chosen) <= len(published)/2 || !maps.Equal(ChooseNodes(chosen, health), chosen) {
			t.Fatalf("%v is no stable majority for %v and %v", chosen, published, health)
		}
		for id, h := range health {
			if published[id] && !chosen[id] && (!h.State.isFailure() || h.For < LeaveAfter) {
				t.Fatalf("removed a node that is %v", h)
			}
		}
	}
}

// faults describes the simulated network. The zero value has none.
type faults struct {
	silent, closed []int
	blocks         func(from, to int) bool // probes
}

// simulation runs the watchers of all nodes on a simulated clock.
type simulation struct {
	t         *testing.T
	watchers  []*Watcher
	published map[string]bool
	updates   int
	ticks     int

	mu     sync.Mutex
	faults faults
	probes int
}

type peer struct {
	*simulation
	self int
}

func (p peer) Self() cluster.NodeID { return makeID(p.self) }

func (p peer) Handle(cluster.Method, cluster.Handler) {}

func (p peer) Call(ctx context.Context, to cluster.NodeID, _ cluster.Method, _ ...[]byte) ([]byte, error) {
	f := p.readFaults()
	if slices.Contains(f.silent, p.self) || slices.Contains(f.silent, int(to[0])) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return p.watchers[to[0]].serveView(ctx, p.Self(), nil)
}

func (p peer) probePort(ctx context.Context, addr netip.Addr) error {
	p.mu.Lock()
	p.probes++
	p.mu.Unlock()
	f := p.readFaults()
	to := int(addr.As4()[3])
	if slices.Contains(f.closed, to) || (f.blocks != nil && f.blocks(p.self, to)) {
		<-ctx.Done()
	}
	return ctx.Err()
}

// peerGroups is the view of a peer. A Watcher asks it only for the other nodes.
type peerGroups struct {
	cluster.Groups
	peer
}

func (p peerGroups) Others(cluster.GroupID) (others []cluster.NodeID) {
	for i := range p.watchers {
		if i != p.self {
			others = append(others, makeID(i))
		}
	}
	return others
}

func (s *simulation) readFaults() faults {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.faults
}

func startSimulation(t *testing.T, c Cluster, published map[string]bool) *simulation {
	s := &simulation{t: t, published: published}
	for i := range len(c.Addrs) {
		p := peer{s, i}
		isServing := func() bool { return !slices.Contains(s.readFaults().closed, i) }
		s.watchers = append(s.watchers, NewWatcher(Config{
			Peers:     p,
			Groups:    peerGroups{peer: p},
			IsServing: isServing,
			Probe:     p.probePort,
		}))
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for i, w := range s.watchers {
		running.Go(func() {
			pause := time.Duration(i+1) * 370 * time.Millisecond
			for cluster.Sleep(t.Context(), pause) {
				began := time.Now()
				w.Observe(t.Context(), c)
				pause = max(Interval-time.Since(began), time.Nanosecond)
			}
		})
	}
	return s
}

// passSeconds lets time pass under faults. The leader changes every second.
func (s *simulation) passSeconds(seconds int, f faults) {
	s.mu.Lock()
	s.faults = f
	s.mu.Unlock()
	for range seconds {
		cluster.Sleep(s.t.Context(), time.Second)
		s.ticks++
		chosen := ChooseNodes(s.published, s.watchers[s.ticks%len(s.watchers)].ReadReport().Health)
		if !maps.Equal(chosen, s.published) {
			s.updates++
		}
		s.published = chosen
	}
}

// expectOut requires the number of updates so far, and that exactly some nodes are out.
func (s *simulation) expectOut(updates int, out ...int) {
	s.t.Helper()
	var got []int
	for i := range s.watchers {
		if !s.published[makeName(i)] {
			got = append(got, i)
		}
	}
	if s.updates != updates || !slices.Equal(got, out) {
		s.t.Fatalf("second %d: %d updates and %v out, want %d and %v", s.ticks, s.updates, got, updates, out)
	}
}

func blockNode1(_, to int) bool { return to == 1 }

// simulateSizes runs a test with three and with five nodes, after a healthy minute.
func simulateSizes(t *testing.T, test func(*simulation)) {
	for _, size := range []int{3, 5} {
		synctest.Test(t, func(t *testing.T) {
			c, published := newCluster(size)
			s := startSimulation(t, c, published)
			s.passSeconds(60, faults{})
			test(s)
		})
	}
}

func TestLeaveAndReturn(t *testing.T) {
	for name, f := range map[string]faults{
		"silent":     {silent: []int{1}},
		"closed":     {closed: []int{1}},
		"blocked":    {blocks: blockNode1},
		"behind NAT": {silent: []int{1}, blocks: func(_, _ int) bool { return true }},
	} {
		t.Run(name, func(t *testing.T) {
			simulateSizes(t, func(s *simulation) {
				s.passSeconds(15, f)
				s.expectOut(0)
				s.passSeconds(13, f)
				s.expectOut(1, 1)
				s.passSeconds(120, f)
				s.passSeconds(29, faults{})
				s.expectOut(1, 1)
				s.passSeconds(15, faults{})
				s.expectOut(2)
			})
		})
	}
}

func TestFaultsThatRemoveNobody(t *testing.T) {
	for name, f := range map[string]faults{
		"all probes fail":        {blocks: func(_, _ int) bool { return true }},
		"one node's probes fail": {blocks: func(from, _ int) bool { return from == 0 }},
		"two nodes share a NAT":  {blocks: func(from, to int) bool { return from+to == 1 }},
		"one witness":            {blocks: func(from, to int) bool { return from != 0 || to == 1 }},
		"no node hears another":  {silent: []int{0, 1, 2, 3, 4}},
	} {
		t.Run(name, func(t *testing.T) {
			simulateSizes(t, func(s *simulation) {
				s.passSeconds(120, f)
				s.passSeconds(60, faults{})
				s.expectOut(0)
			})
		})
	}
}

func TestFlapping(t *testing.T) {
	simulateSizes(t, func(s *simulation) {
		for range 10 {
			s.passSeconds(10, faults{silent: []int{1}})
			s.passSeconds(5, faults{})
		}
		s.expectOut(0)
		for range 10 {
			s.passSeconds(25, faults{silent: []int{1}})
			s.passSeconds(20, faults{})
		}
		s.expectOut(1, 1)
	})
}

func TestAddressThatWasNeverReached(t *testing.T) {
	f := faults{blocks: blockNode1}
	synctest.Test(t, func(t *testing.T) {
		c, published := newCluster(3)
		c.Reachable[makeAddr(1)] = false // it was published, so it stays and returns
		s := startSimulation(t, c, published)
		s.passSeconds(60, f)
		s.expectOut(0)
		s.passSeconds(30, faults{silent: []int{1}})
		s.passSeconds(40, f)
		s.expectOut(2)
	})
	synctest.Test(t, func(t *testing.T) {
		c, published := newCluster(3)
		delete(c.Reachable, makeAddr(1)) // it is new, so it waits for its firewall
		published[makeName(1)] = false
		s := startSimulation(t, c, published)
		s.passSeconds(60, f)
		s.expectOut(0, 1)
		s.passSeconds(45, faults{})
		s.expectOut(1)
	})
}

func TestProbesAreRare(t *testing.T) {
	simulateSizes(t, func(s *simulation) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if each := s.probes / len(s.watchers) / (len(s.watchers) - 1); each < 6 || each > 9 {
			s.t.Errorf("%d probes a minute between two nodes", each)
		}
	})
}

func TestPauseIsNoSilence(t *testing.T) {
	c, _ := newCluster(3)
	views := map[string]view{makeName(0): {}, makeName(1): {}}
	h := history{}.addViews(time.Unix(0, 0), c, views).addViews(time.Unix(60, 0), c, views)
	if got := h.health[makeName(2)]; got != (Health{State: Silent}) {
		t.Errorf("after the observer's pause: %v", got)
	}
}

func TestViewBytes(t *testing.T) {
	got, err := json.Marshal(view{Serving: map[string]bool{"a": true}, Probes: map[netip.Addr]bool{makeAddr(1): false}})
	if err != nil || string(got) != `{"serving":{"a":true},"probes":{"192.0.2.1":false}}` {
		t.Errorf("%s, %v", got, err)
	}
}
