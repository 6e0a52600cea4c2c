package fitness

import (
	"bytes"
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cluster/transport"
)

const (
	ms    = time.Millisecond
	never = time.Hour
)

// fault says how the nodes of a world behave. They are numbered from 0.
type fault struct {
	// call returns the delay of a call of size bytes, beyond the round trip of 20 ms.
	call func(w *world, from, to, size int) time.Duration
	// blocksLanes keeps all nodes from opening connections to node 0.
	blocksLanes bool
	// work returns what a node measures.
	work func(w *world, node int) Work
}

// world is some monitors on a simulated clock.
type world struct {
	t       *testing.T
	members Members

	mu    sync.Mutex
	nodes []*node
	fault fault
	begun time.Time // when the fault began
	rng   *rand.Rand
	idle  bool // no node writes anything by itself
	syncs int  // of idle nodes
}

// node is both the network and the host of a monitor.
type node struct {
	w       *world
	number  int
	handler cluster.Handler
	monitor *Monitor
	stop    func()
}

func makeID(number int) cluster.NodeID { return cluster.NodeID{byte(number), 1} }

func (n *node) Self() cluster.NodeID                       { return makeID(n.number) }
func (n *node) Handle(_ cluster.Method, h cluster.Handler) { n.handler = h }
func (n *node) ListMembers() Members                       { return n.w.members }
func (n *node) ApplyVerdict(*Verdict)                      {}

func (n *node) Call(ctx context.Context, to cluster.NodeID, _ cluster.Method, req ...[]byte) ([]byte, error) {
	w := n.w
	w.mu.Lock()
	peer := w.nodes[to[0]]
	delay := 20 * ms
	if w.fault.call != nil {
		delay += w.fault.call(w, n.number, peer.number, len(req[0]))
	}
	w.mu.Unlock()
	if !cluster.Sleep(ctx, delay) {
		return nil, ctx.Err()
	}
	return peer.handler(ctx, n.Self(), req[0])
}

func (n *node) CheckLanes(to cluster.NodeID) error {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	if n.w.fault.blocksLanes && to == makeID(0) {
		return transport.ErrNotSent
	}
	return nil
}

func (n *node) MeasureWork(mustSync bool) Work {
	w := n.w
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.idle && !mustSync {
		return Work{}
	}
	if w.idle {
		w.syncs++
	}
	if w.fault.work == nil {
		return Work{Sync: 2 * ms, Bytes: 100_000}
	}
	return w.fault.work(w, n.number)
}

// runWorld runs a test with size nodes.
func runWorld(t *testing.T, size int, test func(*world)) {
	runWorldWithVoters(t, size, min(size, 5), test)
}

func runWorldWithVoters(t *testing.T, size, voters int, test func(*world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{t: t, rng: rand.New(rand.NewPCG(1, 2))}
		for i := range size {
			w.members.All = append(w.members.All, makeID(i))
			w.nodes = append(w.nodes, &node{w: w, number: i, stop: func() {}})
		}
		w.members.Voters = w.members.All[:voters]
		for i := range size {
			w.restartNode(i)
		}
		test(w)
	})
}

func (w *world) restartNode(number int) {
	ctx, stop := context.WithCancel(w.t.Context())
	n := &node{w: w, number: number, stop: stop}
	n.monitor = New(n)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nodes[number].stop()
	w.nodes[number] = n
	go n.monitor.Run(ctx, n, 2*cluster.Beat)
}

func (w *world) setFault(f fault) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.fault = f
	w.begun = time.Now()
}

// checkUnfit checks for some time that a node finds exactly the given nodes unfit.
func (w *world) checkUnfit(judge int, during time.Duration, want ...int) {
	w.t.Helper()
	for end := time.Now().Add(during); time.Now().Before(end); <-time.After(cluster.Beat) {
		unfit := w.nodes[judge].monitor.Verdict().Unfit
		for i := range w.nodes {
			if (unfit[makeID(i)] != "") != slices.Contains(want, i) {
				w.t.Fatalf("after %s, node %d finds %v, want %v", time.Since(w.begun), judge, unfit, want)
			}
		}
	}
}

// delayNode delays the calls from and to node 0.
func delayNode(delay func(w *world, size int) time.Duration) fault {
	return fault{call: func(w *world, from, to, size int) time.Duration {
		if from != 0 && to != 0 {
			return 0
		}
		return delay(w, size)
	}}
}

// setWork gives the first nodes the listed work.
func setWork(work ...Work) fault {
	return fault{work: func(_ *world, node int) Work {
		if node < len(work) {
			return work[node]
		}
		return Work{Sync: 2 * ms}
	}}
}

func dropIf(isDropped bool) time.Duration {
	if isDropped {
		return never
	}
	return 0
}

var (
	silent   = delayNode(func(*world, int) time.Duration { return never })
	slowSync = Work{Sync: 250 * ms}
	fullDisk = Work{Full: true}
)

func TestOneSickNodeIsFound(t *testing.T) {
	for name, c := range map[string]struct {
		fault   fault
		seconds time.Duration
		finding string
	}{
		"silent":                    {silent, 5, "calls between it and the other nodes fail"},
		"slow disk":                 {setWork(slowSync), 9, "a sync of its disk takes 250 ms"},
		"full disk":                 {setWork(fullDisk), 5, "its disk is full"},
		"full disk among slow ones": {setWork(append([]Work{fullDisk}, slices.Repeat([]Work{{Sync: time.Second}}, 5)...)...), 5, "its disk is full"},
		"no new connections":        {fault{blocksLanes: true}, 5, "fail"},
		"no commits":                {setWork(Work{Apply: 3 * time.Second}), 5, "3000 ms to commit"},
		"receives no large packets": {fault{call: func(_ *world, _, to, size int) time.Duration {
			return dropIf(to == 0 && size > 1500)
		}}, 5, "full-size packets"},
		"no jumbo frames": {delayNode(func(_ *world, size int) time.Duration {
			return dropIf(size > 9000)
		}), 5, "full-size packets"},
		"narrow link": {delayNode(func(_ *world, size int) time.Duration {
			return time.Duration(size) * 16 * time.Microsecond
		}), 10, "216 ms instead of 20 ms"},
		"packet loss": {delayNode(func(w *world, _ int) time.Duration {
			return time.Duration(w.rng.IntN(8)) * 200 * ms
		}), 10, "instead of 20 ms"},
		"comes and goes": {delayNode(func(w *world, _ int) time.Duration {
			return dropIf(time.Since(w.begun)%(6*time.Second) < 3*time.Second)
		}), 10, "full-size packets"},
	} {
		t.Run(name, func(t *testing.T) {
			for _, size := range []int{3, 4, 6} {
				runWorld(t, size, func(w *world) {
					w.checkUnfit(1, 10*time.Second)
					w.setFault(c.fault)
					<-time.After(c.seconds * time.Second)
					w.checkUnfit(1, 15*time.Second, 0)
					if got := w.nodes[2].monitor.Verdict().Sick[makeID(0)]; !strings.Contains(got, c.finding) {
						w.t.Errorf("the finding is %q", got)
					}
					stalled := w.nodes[2].monitor.Verdict().Stalled[makeID(0)]
					if hasStopped := c.seconds == 5; hasStopped != (stalled >= 14*time.Second) {
						w.t.Errorf("it has stalled for %s", stalled)
					}
					w.setFault(fault{})
					<-time.After(12 * time.Second)
					w.checkUnfit(0, time.Second)
					w.checkUnfit(1, time.Second)
				})
			}
		})
	}
}

func TestNobodyIsBlamed(t *testing.T) {
	drawDelay := func(w *world) time.Duration { return time.Duration(w.rng.ExpFloat64() * float64(200*ms)) }
	for name, f := range map[string]fault{
		"all disks are slow": setWork(slowSync, slowSync, slowSync),
		"two disks are slow": setWork(slowSync, slowSync),
		"all disks are full": setWork(fullDisk, fullDisk, fullDisk),
		"all disks hang":     setWork(Work{Sync: never}, Work{Sync: never}, Work{Sync: never}),
		"one hard disk":      setWork(Work{Sync: 30 * ms}),
		"one node is far":    delayNode(func(*world, int) time.Duration { return 280 * ms }),
		"single stalls": delayNode(func(w *world, _ int) time.Duration {
			return max(0, 1500*ms-time.Since(w.begun)%(20*time.Second))
		}),
		"overload": {
			call: func(w *world, _, _, _ int) time.Duration { return drawDelay(w) },
			work: func(w *world, _ int) Work { return Work{Sync: drawDelay(w), Apply: drawDelay(w)} },
		},
	} {
		t.Run(name, func(t *testing.T) {
			runWorld(t, 3, func(w *world) {
				w.setFault(f)
				w.checkUnfit(0, 3*time.Minute)
			})
		})
	}
}

// TestStallsUnderOverload lets each node stall in turn, as it does when it seals a segment or compacts
// its log. A stall that lasts, or a failed link, still counts.
func TestStallsUnderOverload(t *testing.T) {
	busy := Work{Sync: 130 * ms}
	for name, c := range map[string]struct {
		fault  fault
		within time.Duration
	}{
		"hung disk": {setWork(Work{Sync: never}, busy, busy), 13 * time.Second},
		"silent":    {fault{call: silent.call, work: setWork(busy, busy, busy).work}, 6 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			runWorld(t, 3, func(w *world) {
				w.setFault(fault{work: func(w *world, node int) Work {
					stall := time.Since(w.begun) - time.Duration(node+1)*25*time.Second
					if stall > 0 && stall < 8*time.Second {
						return Work{Sync: stall}
					}
					return busy
				}})
				w.checkUnfit(0, 100*time.Second)
				if !w.nodes[0].monitor.Verdict().IsBusy() {
					w.t.Error("the groups may be balanced")
				}
				w.setFault(c.fault)
				<-time.After(c.within)
				w.checkUnfit(1, time.Second, 0)
			})
		})
	}
}

func TestBothEndsOfABadLinkAreUnfit(t *testing.T) {
	runWorld(t, 3, func(w *world) {
		w.checkUnfit(2, 10*time.Second)
		w.setFault(fault{call: func(_ *world, from, to, _ int) time.Duration { return dropIf(from+to == 1) }})
		<-time.After(6 * time.Second)
		for judge := range w.nodes {
			w.checkUnfit(judge, 5*time.Second, 0, 1)
		}
	})
}

func TestLinksReturnOneByOne(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		runWorld(t, 3, func(w *world) {
			w.checkUnfit(1, 10*time.Second)
			w.setFault(silent)
			<-time.After(10 * time.Second)
			w.setFault(fault{call: func(w *world, from, to, _ int) time.Duration {
				return dropIf(from+to == 1 && time.Since(w.begun) < 4*time.Second)
			}})
			if restarts {
				w.restartNode(0)
			}
			for range 100 {
				<-time.After(cluster.Beat)
				if finding := w.nodes[1].monitor.Verdict().Unfit[makeID(1)]; finding != "" {
					w.t.Fatalf("a healthy node is blamed: %s", finding)
				}
			}
		})
	}
}

func TestSickNodeMayLeadIfItIsNeeded(t *testing.T) {
	runWorld(t, 3, func(w *world) {
		f := setWork(Work{}, slowSync)
		w.setFault(f)
		<-time.After(10 * time.Second)
		w.checkUnfit(2, time.Second, 1)
		f.call = silent.call
		w.setFault(f)
		<-time.After(8 * time.Second)
		w.checkUnfit(1, 10*time.Second, 0)
		w.checkUnfit(2, 10*time.Second, 0)
	})
}

func TestStuckNodeAmongFullOnes(t *testing.T) {
	runWorld(t, 3, func(w *world) {
		w.setFault(setWork(Work{Full: true, Apply: never}, fullDisk, fullDisk))
		<-time.After(12 * time.Second) // such a cluster counts as overloaded
		w.checkUnfit(1, 10*time.Second, 0)
	})
}

func TestProbation(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		runWorld(t, 3, func(w *world) {
			w.checkUnfit(1, 10*time.Second)
			w.setFault(silent)
			<-time.After(10 * time.Second)
			w.setFault(fault{})
			if restarts {
				w.restartNode(0)
			}
			<-time.After(probation / 2)
			if isDoubtful := w.nodes[1].monitor.Verdict().Doubtful[makeID(0)]; isDoubtful == restarts {
				w.t.Errorf("restarted: %t, doubtful: %t", restarts, isDoubtful)
			}
			<-time.After(probation)
			if doubtful := w.nodes[1].monitor.Verdict().Doubtful; len(doubtful) > 0 {
				w.t.Errorf("after the probation: %v", doubtful)
			}
		})
	}
}

func TestIdleNodesSyncOnlyToCompare(t *testing.T) {
	runWorld(t, 3, func(w *world) {
		countSyncs := func() int {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.idle = true
			return w.syncs
		}
		w.setFault(setWork(slowSync))
		<-time.After(2 * time.Second)
		countSyncs()
		<-time.After(8 * time.Second)
		w.checkUnfit(1, time.Minute, 0)
		w.setFault(fault{})
		<-time.After(10 * time.Second)
		before := countSyncs()
		w.checkUnfit(1, time.Minute)
		if after := countSyncs(); after != before {
			w.t.Errorf("%d syncs of healthy, idle nodes", after-before)
		}
	})
}

func TestStarvedCPUIsNamed(t *testing.T) {
	all := []cluster.NodeID{makeID(0), makeID(1), makeID(2)}
	late := slices.Repeat(series{200}, keptRounds)
	c := comparison{voters: all, reports: map[cluster.NodeID]*report{
		all[0]: {Round: keptRounds, CPU: late, Disk: late},
		all[1]: {Links: map[cluster.NodeID]link{all[2]: {Delays: series{1}}}},
	}}
	slow := c.findSlowNodes(all, nil)
	if len(slow) != 1 || !strings.Contains(slow[all[0]], "it waits 200 ms for the CPU") {
		t.Error(slow)
	}
}

func FuzzReport(f *testing.F) {
	all := []cluster.NodeID{makeID(0), makeID(1), makeID(2)}
	sample := report{
		Run: 7, Round: 20, Disk: series{1500, 2}, Apply: series{1, 0}, CPU: series{0, 3}, Full: true,
		Links: map[cluster.NodeID]link{all[1]: {Distance: 20, Delays: series{failed, 4}}},
		Slow:  all[:1],
	}
	encoded, err := sample.encode(256)
	testkit.NoError(f, err)
	testkit.CheckGolden(f, "testdata/probe.golden", encoded)
	f.Add(encoded)
	f.Add(bytes.Repeat([]byte{' '}, maxReport+1))
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := decodeReport(b)
		if err != nil {
			return
		}
		c := comparison{voters: all, reports: map[cluster.NodeID]*report{all[0]: r, all[2]: r}, isOverloaded: r.Full}
		for id := range c.findSlowNodes(all, nil) {
			if !slices.Contains(all, id) {
				t.Errorf("%s is no member", id)
			}
		}
	})
}
