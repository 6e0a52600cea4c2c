package body

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cluster/testkit"
)

// fakeNet joins the stores of one test by function calls.
type fakeNet struct {
	mu    sync.Mutex
	nodes map[cluster.NodeID]*fakePeers
	// before, if set, may delay or fail a call.
	before func(ctx context.Context, from, to cluster.NodeID, m cluster.Method) error
	calls  map[cluster.Method]int
}

type fakePeers struct {
	net      *fakeNet
	self     cluster.NodeID
	handlers map[cluster.Method]cluster.Handler
	down     atomic.Bool
}

var errDown = errors.New("peer is down")

func (p *fakePeers) Self() cluster.NodeID                       { return p.self }
func (p *fakePeers) Handle(m cluster.Method, h cluster.Handler) { p.handlers[m] = h }

func (p *fakePeers) Call(ctx context.Context, to cluster.NodeID, m cluster.Method, req ...[]byte) ([]byte, error) {
	p.net.mu.Lock()
	peer, before := p.net.nodes[to], p.net.before
	p.net.calls[m]++
	p.net.mu.Unlock()
	if before != nil {
		if err := before(ctx, p.self, to, m); err != nil {
			return nil, err
		}
	}
	if peer == nil || peer.down.Load() || p.down.Load() {
		return nil, errDown
	}
	in := bytes.Join(req, nil)
	resp, err := peer.handlers[m](ctx, p.self, in)
	for i := range in { // the request is valid only during the call
		in[i] = 0xee
	}
	return resp, err
}

func (n *fakeNet) called(m cluster.Method) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.calls[m]
}

// node is one store of a test cluster.
type node struct {
	*Store
	id    cluster.NodeID
	peers *fakePeers
	state *fakeState
}

func newNet(t *testing.T, n int, tune func(*Options)) (*fakeNet, []*node) {
	t.Helper()
	net := &fakeNet{nodes: make(map[cluster.NodeID]*fakePeers), calls: make(map[cluster.Method]int)}
	ids := make([]cluster.NodeID, n)
	for i := range ids {
		ids[i] = cluster.NodeID{byte(i + 1)}
	}
	nodes := make([]*node, n)
	for i, id := range ids {
		p := &fakePeers{net: net, self: id, handlers: make(map[cluster.Method]cluster.Handler)}
		opts := testOpts(t)
		state := newState()
		opts.Live, opts.Peers = state, p
		opts.SegmentSize = 1 << 20
		others := slices.DeleteFunc(slices.Clone(ids), func(o cluster.NodeID) bool { return o == id })
		opts.Members = func(cluster.GroupID) []cluster.NodeID { return others }
		if tune != nil {
			tune(&opts)
		}
		nodes[i] = &node{mustOpen(t, vfs.NewMem(), opts), id, p, state}
		net.mu.Lock()
		net.nodes[id] = p
		net.mu.Unlock()
	}
	return net, nodes
}

func closeAll(t *testing.T, nodes []*node) {
	t.Helper()
	for _, n := range nodes {
		mustClose(t, n.Store)
	}
}

// bubble runs a test of three nodes with a clock of its own.
func bubble(t *testing.T, tune func(*Options), f func(t *testing.T, net *fakeNet, n []*node)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		net, nodes := newNet(t, 3, tune)
		f(t, net, nodes)
		closeAll(t, nodes)
	})
}

func others(n *node) []cluster.NodeID { return n.opts.Members(1) }

// ensure calls Ensure with the five seconds that the log's transport gives it.
func ensure(n *node, from cluster.NodeID, index uint64, refs ...cluster.BodyRef) error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	return n.Ensure(ctx, 1, from, index, refs)
}

func TestDistributeAndEnsure(t *testing.T) {
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		rng := seeded(20)
		var refs []cluster.BodyRef
		for i := range 40 {
			data, ref := randBody(rng, 10+i*500)
			refs = append(refs, ref)
			sp := n[0].Distribute(t.Context(), 1, ref.ID, data, others(n[0]))
			testkit.NoError(t, n[0].Put(t.Context(), 1, ref.ID, data))
			if err := sp.Wait(t.Context(), 2); err != nil {
				t.Fatalf("Wait: %v", err)
			}
			if d, p := sp.Durable(); d != 2 || p != 0 {
				t.Errorf("%d durable, %d pending", d, p)
			}
		}
		for _, o := range n[1:] {
			if err := ensure(o, n[0].id, 1, refs...); err != nil {
				t.Errorf("Ensure: %v", err)
			}
			for _, r := range refs {
				if err := readBody(o.Store, 1, r.ID); err != nil {
					t.Error(err)
				}
			}
		}
		if c := net.called(cluster.MethodBodyFetch); c != 0 {
			t.Errorf("%d fetches although everything was pushed", c)
		}
		have, err := n[1].Have(t.Context(), n[2].id, 1, []cluster.BodyID{refs[0].ID, {9}})
		if err != nil || !slices.Equal(have, []bool{true, false}) {
			t.Errorf("Have: %v %v", have, err)
		}
	})
}

// TestSlowPeerHoldsNobody: pushes to a peer that hangs are bounded and cost
// the others nothing.
func TestSlowPeerHoldsNobody(t *testing.T) {
	tune := func(o *Options) { o.MaxPushBytes = 64 << 10 }
	bubble(t, tune, func(t *testing.T, net *fakeNet, n []*node) {
		slow := n[2].id
		net.before = func(ctx context.Context, _, to cluster.NodeID, m cluster.Method) error {
			if to == slow {
				<-ctx.Done()
				return ctx.Err()
			}
			return nil
		}
		rng := seeded(29)
		begun := time.Now()
		var last *Spread
		for range 50 {
			data, ref := randBody(rng, 8<<10)
			last = n[0].Distribute(t.Context(), 1, ref.ID, data, others(n[0]))
			testkit.NoError(t, last.Wait(t.Context(), 1))
		}
		if d := time.Since(begun); d != 0 {
			t.Errorf("took %v", d)
		}
		if err := last.Wait(t.Context(), 2); !errors.Is(err, cluster.ErrUnavailable) {
			t.Errorf("Wait for the slow one: %v", err)
		}
		l := n[0].net.laneTo(slow)
		l.mu.Lock()
		if l.small > 64<<10 {
			t.Errorf("%d bytes on their way", l.small)
		}
		l.mu.Unlock()
		if d := n[0].Stats().PushDropped; d != 50-8 {
			t.Errorf("%d pushes dropped", d)
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		l.mu.Lock()
		if l.small != 0 || l.large.Load() != 0 || len(l.queue) != 0 {
			t.Errorf("left: %d and %d bytes, %d queued", l.small, l.large.Load(), len(l.queue))
		}
		l.mu.Unlock()
	})
}

// TestLargePushesWait: a large push in flight causes neither large nor small pushes to
// be skipped. A member without the body would block the group's log.
func TestLargePushesWait(t *testing.T) {
	tune := func(o *Options) { o.MaxPushBytes = 3 << 20 }
	bubble(t, tune, func(t *testing.T, net *fakeNet, n []*node) {
		rng := seeded(34)
		var all []*Spread
		for _, size := range []int{2 << 20, 2 << 20, 100, 4 << 20, 100} {
			data, ref := randBody(rng, size)
			all = append(all, n[0].Distribute(t.Context(), 1, ref.ID, data, others(n[0])))
		}
		for i, sp := range all {
			if err := sp.Wait(t.Context(), 2); err != nil {
				t.Errorf("body %d: %v", i, err)
			}
		}
	})
}

func TestServerRefusesBadPush(t *testing.T) {
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		data, ref := randBody(seeded(30), 100)
		_, wrong := randBody(seeded(31), 100)
		sp := n[0].Distribute(t.Context(), 1, wrong.ID, data, []cluster.NodeID{n[1].id})
		if err := sp.Wait(t.Context(), 1); !errors.Is(err, cluster.ErrUnavailable) {
			t.Errorf("Wait: %v", err)
		}
		if n[1].Has(1, wrong.ID) || n[1].Has(1, ref.ID) || n[1].Stats().BadHash != 1 {
			t.Error("bytes that do not match their id were stored")
		}
	})
}

// TestLyingPeer: a pull from a peer whose bytes are wrong goes on to another.
func TestLyingPeer(t *testing.T) {
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		data, ref := randBody(seeded(32), 100)
		wrong, _ := randBody(seeded(33), 100)
		if err := n[0].Put(t.Context(), 1, ref.ID, wrong); err != nil { // Put does not hash
			t.Fatal(err)
		}
		testkit.NoError(t, n[2].Put(t.Context(), 1, ref.ID, data))
		if err := ensure(n[1], n[0].id, 1, ref); err != nil {
			t.Errorf("Ensure: %v", err)
		}
		if err := readBody(n[1].Store, 1, ref.ID); err != nil {
			t.Error(err)
		}
	})
}

// TestBadAmongMany: bodies that a member has lost to its disk hold up none of
// the others (R9), and the member notices.
func TestBadAmongMany(t *testing.T) {
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		rng := seeded(58)
		wrong, altered := randBody(rng, 100)
		if err := n[0].Put(t.Context(), 1, altered.ID, append(wrong[1:], 0)); err != nil { // Put does not hash
			t.Fatal(err)
		}
		data, unreadable := randBody(rng, 100)
		mustPut(t, n[0].Store, 1, data)
		refs := []cluster.BodyRef{altered, unreadable}
		for range maxItems {
			data, _ := randBody(rng, 100)
			refs = append(refs, mustPut(t, n[0].Store, 1, data))
		}
		n[0].state.apply(refs, nil)
		from := only(t, n[0].Store, 1)
		from.mu.Lock()
		p, _ := from.tab.get(keyOf(unreadable.ID))
		p.off = 1 << 30 // where the file has nothing to read
		from.tab.put(keyOf(unreadable.ID), p)
		from.mu.Unlock()

		g, err := n[1].ensureGroup(1)
		testkit.NoError(t, err)
		left, err := g.fetchInto(t.Context(), n[1].net.backPulls, n[0].id, 1, refs)
		if err != nil || len(left) != 2 || !slices.Contains(left, altered) || !slices.Contains(left, unreadable) {
			t.Errorf("%d of %d bodies did not come: %v", len(left), len(refs), err)
		}
		synctest.Wait()
		if n[0].Has(1, unreadable.ID) || n[0].Stats().Damaged != 1 {
			t.Error("the member holds on to a body that it cannot read")
		}
	})
}

// TestGoneChecksAtBothEnds: the server compares its durable index with the
// entry's, and so does every waiter, which may have come after the question.
func TestGoneChecksAtBothEnds(t *testing.T) {
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		_, ref := randBody(seeded(52), 10)
		n[0].state.apply(nil, nil)
		n[0].state.sync()
		for index, want := range []byte{stGone, stGone, stNotHere} {
			if f := n[0].absentError(1, ref.ID, uint64(index)); f.state != want {
				t.Errorf("entry %d: state %d, want %d", index, f.state, want)
			}
		}
		g, err := n[1].ensureGroup(1)
		testkit.NoError(t, err)
		w, _ := g.registerWaiter(5, []cluster.BodyRef{ref})
		g.proveGone(ref.ID, 4)
		select {
		case <-w.done:
			t.Error("an older proof was taken")
		default:
		}
		g.proveGone(ref.ID, 5)
		<-w.done
	})
}

// TestFetchVerifies: wrong bytes from a member are never given to a reader.
func TestFetchVerifies(t *testing.T) {
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		_, ref := randBody(seeded(53), 100)
		wrong, _ := randBody(seeded(54), 100)
		if err := n[0].Put(t.Context(), 1, ref.ID, wrong); err != nil { // Put does not hash
			t.Fatal(err)
		}
		n[2].state.apply([]cluster.BodyRef{ref}, nil)
		if _, err := n[1].Fetch(t.Context(), 1, ref); !errors.Is(err, cluster.ErrNotHere) || !errors.Is(err, errFormat) {
			t.Errorf("Fetch: %v", err)
		}
		if n[1].Has(1, ref.ID) {
			t.Error("wrong bytes were stored")
		}
	})
}

func TestFetchReadThrough(t *testing.T) {
	for _, size := range []int{100, 9 << 20} {
		for _, known := range []bool{true, false} {
			bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
				data, ref := randBody(seeded(34), size)
				for _, o := range n {
					o.state.apply([]cluster.BodyRef{ref}, nil)
				}
				testkit.NoError(t, n[2].Put(t.Context(), 1, ref.ID, data))
				if !known {
					ref.Size = 0
				}
				h, err := n[1].Fetch(t.Context(), 1, ref)
				testkit.NoError(t, err)
				if err := readHandle(h, ref.ID); err != nil {
					t.Error(err)
				}
				synctest.Wait()
				if err := readBody(n[1].Store, 1, ref.ID); err != nil {
					t.Errorf("not stored in passing: %v", err)
				}
				if m := n[1].Stats().Missing; m != 0 {
					t.Errorf("%d bodies are still missing", m)
				}
				if !n[1].net.readPulls.TryAcquire(n[1].opts.MaxPullBytes) {
					t.Error("memory was not given back")
				}
			})
		}
	}
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		_, ref := randBody(seeded(35), 10)
		n[0].state.apply([]cluster.BodyRef{ref}, nil)
		n[2].state.apply([]cluster.BodyRef{ref}, nil)
		if _, err := n[1].Fetch(t.Context(), 1, ref); !errors.Is(err, cluster.ErrNotHere) {
			t.Errorf("nowhere: %v", err)
		}
		n[0].peers.down.Store(true)
		if _, err := n[1].Fetch(t.Context(), 1, ref); !errors.Is(err, cluster.ErrNotHere) || !errors.Is(err, errDown) {
			t.Errorf("one is down: %v", err)
		}
		n[2].state.apply(nil, []cluster.BodyRef{ref})
		n[2].state.sync()
		if _, err := n[1].Fetch(t.Context(), 1, ref); !errors.Is(err, cluster.ErrGone) {
			t.Errorf("gone: %v", err)
		}
	})
}

// TestBackfillOfAnEmptyNode: a new node gets everything, from all members, and
// is complete only then.
func TestBackfillOfAnEmptyNode(t *testing.T) {
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		rng := seeded(36)
		var refs []cluster.BodyRef
		for i := range 3000 {
			data, ref := randBody(rng, 20+rng.IntN(300))
			if i%500 == 0 {
				data, ref = randBody(rng, 5<<20)
			}
			refs = append(refs, ref)
			for _, o := range n[:2] {
				if i%2 == 0 || o == n[i/2%2] { // half of them are at one node only
					mustPut(t, o.Store, 1, data)
				}
			}
		}
		for _, o := range n {
			o.state.apply(refs, nil)
			o.state.sync()
		}
		if n[2].Complete(1) {
			t.Error("complete before Reconcile")
		}
		testkit.NoError(t, n[2].Reconcile(t.Context(), 1, n[2].state.live))
		if m := n[2].Stats().Missing; m != len(refs) || n[2].Complete(1) {
			t.Errorf("%d missing; complete: %v", m, n[2].Complete(1))
		}
		ctx, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { n[2].runWithJobs(ctx) })
		waitBubble(t, "the backfill", func() bool { return n[2].Complete(1) })
		for _, r := range refs {
			if err := readBody(n[2].Store, 1, r.ID); err != nil {
				t.Error(err)
			}
		}
		// A committed entry whose body no one has any more.
		_, lost := randBody(rng, 10)
		for _, o := range n {
			o.state.apply([]cluster.BodyRef{lost}, nil)
			o.state.sync()
		}
		n[2].Backfill(1, 2, []cluster.BodyRef{lost, refs[0]})
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if st := n[2].Stats(); n[2].Complete(1) || st.Missing != 1 || st.Unavailable == 0 {
			t.Errorf("a lost body: complete %v, %d missing", n[2].Complete(1), st.Missing)
		}
		n[2].state.apply(nil, []cluster.BodyRef{lost})
		waitBubble(t, "the lost body to be dropped with its message", func() bool { return n[2].Complete(1) })
		// One that died meanwhile is not waited for.
		_, dead := randBody(rng, 10)
		n[2].Backfill(1, 3, []cluster.BodyRef{dead})
		n[2].state.apply(nil, nil)
		waitBubble(t, "the dead body to be dropped", func() bool { return n[2].Complete(1) })
		stop()
		wg.Wait()
	})
}

// TestBackfillQueueIsBounded: the resumed scan finds bodies that did not fit in the
// queue, and waits for entries that are not yet applied.
func TestBackfillQueueIsBounded(t *testing.T) {
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		rng := seeded(55)
		var refs []cluster.BodyRef
		for range 100 {
			data, _ := randBody(rng, 50)
			refs = append(refs, mustPut(t, n[0].Store, 1, data))
		}
		late := refs[99]
		n[2].state.apply(refs[:99], nil)
		g, err := n[2].ensureGroup(1)
		testkit.NoError(t, err)
		g.back.limit = 8
		reconcile(t, n[2].Store, n[2].state)
		n[2].Backfill(1, 2, []cluster.BodyRef{late})
		if m := n[2].Stats().Missing; m != 8 {
			t.Errorf("%d queued, want 8", m)
		}
		ctx, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { n[2].runWithJobs(ctx) })
		time.Sleep(time.Minute)
		synctest.Wait()
		if n[2].Complete(1) {
			t.Error("complete although a body of an entry was dropped from the queue")
		}
		n[2].state.apply([]cluster.BodyRef{late}, nil)
		waitBubble(t, "the backfill", func() bool { return n[2].Complete(1) })
		for _, r := range refs {
			if err := readBody(n[2].Store, 1, r.ID); err != nil {
				t.Error(err)
			}
		}
		stop()
		wg.Wait()
	})
}

func TestReportsReachTheLeader(t *testing.T) {
	var free atomic.Uint64
	free.Store(1000)
	first := true
	tune := func(o *Options) {
		o.RefuseFree, o.ReserveFree = 500, 100
		mine := first // the first node has room, the others share a measure
		first = false
		o.DiskUsage = func() (vfs.DiskUsage, error) {
			if mine {
				return vfs.DiskUsage{AvailBytes: 1 << 40, TotalBytes: 1 << 40}, nil
			}
			return vfs.DiskUsage{AvailBytes: free.Load(), TotalBytes: 1 << 20}, nil
		}
	}
	bubble(t, tune, func(t *testing.T, net *fakeNet, n []*node) {
		ctx, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { n[0].runWithJobs(ctx) })
		data, ref := randBody(seeded(37), 10)
		testkit.NoError(t, n[0].Distribute(ctx, 1, ref.ID, data, others(n[0])).Wait(ctx, 2))
		mustPut(t, n[0].Store, 1, data)
		if !n[0].HasSpace(1) {
			t.Error("no room although all have some")
		}
		free.Store(200)
		waitBubble(t, "the members' reports", func() bool { return !n[0].HasSpace(1) })
		// Bodies that an entry names still get in.
		d2, r2 := randBody(seeded(38), 10)
		mustPut(t, n[0].Store, 1, d2)
		if err := ensure(n[1], n[0].id, 1, r2); err != nil {
			t.Errorf("the gate on a full disk: %v", err)
		}
		free.Store(1000)
		waitBubble(t, "room again", func() bool { return n[0].HasSpace(1) })
		stop()
		wg.Wait()
	})
}

// runWithJobs does all background work of a store until ctx ends.
func (s *Store) runWithJobs(ctx context.Context) {
	runner := job.Runner{Log: s.log}
	done := runner.Start(ctx, job.Job{Step: s.ReclaimAll, Wake: s.Wakeups()}, job.Job{Step: s.AskReports})
	s.Run(ctx)
	<-done
}
