package sim

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
)

// kind is a fault, or something an operator does.
type kind int

const (
	crash       kind = iota // the power of one node goes, at once
	crashAt                 // or before its k-th operation on the disk from now
	blackout                // the power of all nodes
	stop                    // a node is shut down in order
	isolate                 // a node is cut from all others
	oneWay                  // nothing comes from a node to the next one
	storm                   // messages are late, overtake each other and get lost
	transfer                // the leadership is handed over
	lag                     // a node misses so much that it needs a whole state
	trim                    // markers are made, the log is cut and rewritten
	reclaim                 // segments are rewritten
	skew                    // a clock is wrong
	join                    // another node comes in
	leave                   // a node leaves for good
	crashTwice              // the power goes, and again before the k-th operation of the restart
	lagCrash                // the power goes while a whole state comes
	trimCrash               // or while the log is cut and rewritten
	joinCrash               // or on a node that joins
	full                    // one disk is full, or two
	broken                  // an operation on bodies fails: no space, or the disk is no good
	unsynced                // the power of the leader goes before it has synced what a follower has
	demote                  // a voter becomes a standby
	promote                 // a standby becomes a voter
	changeCrash             // the power of the leader goes while it takes a node's vote
	siteCrash               // the power of two nodes goes
	siteCut                 // two nodes reach only each other
	bulk                    // a client fills the queue of a node's link, also during the next events
	kinds
)

var kindNames = [kinds]string{
	"crash", "crashAt", "blackout", "stop", "isolate", "oneWay", "storm", "transfer", "lag", "trim", "reclaim", "skew", "join", "leave",
	"crashTwice", "lagCrash", "trimCrash", "joinCrash", "full", "broken", "unsynced",
	"demote", "promote", "changeCrash", "siteCrash", "siteCut", "bulk",
}

// weights say how often each comes up.
var weights = [kinds]int{12, 22, 5, 4, 8, 8, 8, 8, 4, 6, 6, 4, 6, 8, 5, 4, 4, 3, 5, 6, 12, 6, 6, 6, 4, 4, 10}

const (
	maxFounders = 5 // the most nodes at the beginning of a schedule
	maxJoins    = 2
)

// event is one line of a schedule.
type event struct {
	after time.Duration // since the one before
	what  kind
	node  int
	k     int
	lasts time.Duration
}

func (e event) String() string {
	return fmt.Sprintf("after %v: %s node %d, k %d, for %v", e.after, kindNames[e.what], e.node, e.k, e.lasts)
}

// plan is a schedule. The seed does not fix goroutine order, so reproducing a failure
// may take several runs.
type plan struct {
	seed    uint64
	nodes   int // at the beginning
	link    capacity
	clients int
	steps   int // of each client
	slow    time.Duration
	delay   time.Duration
	jitter  time.Duration
	far     [maxFounders]time.Duration // what a node adds to the delay of its links
	logs    bool                       // compare logs and bodies after each loss of power
	events  []event
}

func newPlan(seed uint64, steps int) *plan {
	rng := rand.New(rand.NewPCG(seed, 0))
	p := &plan{
		seed: seed, clients: 2 + rng.IntN(3), slow: time.Duration(1 + rng.IntN(3_000_000)),
		delay:  time.Duration(50+rng.IntN(5000)) * time.Microsecond,
		jitter: time.Duration(rng.IntN(20)) * time.Millisecond, logs: rng.IntN(3) == 0,
	}
	p.steps = max(1, (20+rng.IntN(steps))/p.clients)
	// Half of the clusters have three nodes, because only they take the shortcuts of a pair.
	p.nodes = []int{3, 3, 4, maxFounders}[rng.IntN(4)]
	p.link = capacity{mbit: []int{20, 100, 1000}[rng.IntN(3)], queue: time.Duration(20+rng.IntN(280)) * time.Millisecond}
	total := 0
	for _, w := range weights {
		total += w
	}
	for range 2 + rng.IntN(5) {
		n := rng.IntN(total)
		e := event{
			after: time.Duration(rng.IntN(700)) * time.Millisecond, node: rng.IntN(p.nodes),
			k: 1 + rng.IntN(60), lasts: time.Duration(rng.IntN(1500)) * time.Millisecond,
		}
		for n >= weights[e.what] {
			n -= weights[e.what]
			e.what++
		}
		p.events = append(p.events, e)
	}
	for i := range p.far {
		if rng.IntN(3) == 0 {
			p.far[i] = time.Duration(rng.IntN(25)) * time.Millisecond
		}
	}
	return p
}

func (p *plan) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "seed %d, %d clients of %d steps, network %v + %v + %v, disks %v", p.seed, p.clients, p.steps, p.delay, p.far, p.jitter, p.slow)
	fmt.Fprintf(&b, ", %d nodes, %d Mbit/s with queues of %v", p.nodes, p.link.mbit, p.link.queue)
	for _, e := range p.events {
		fmt.Fprintf(&b, "\n\t%v", e)
	}
	return b.String()
}

// run runs the schedule in a bubble and leaves what it found in the world.
func (w *world) run() {
	defer w.end()
	p := w.plan
	w.net.set(p.delay, p.jitter, 0)
	w.net.link = p.link
	for i, far := range p.far {
		w.net.far[nodeID(i)] = far
	}
	// The clocks go on from where the image stopped.
	if pause(w.ctx, time.Hour) != nil {
		return
	}
	for i := range p.nodes {
		n, err := w.addNode(i)
		if err == nil {
			err = n.start()
		}
		if err != nil {
			w.violation("start: %v", err)
			return
		}
	}
	var clients sync.WaitGroup
	var cs []*client
	for i := range p.clients {
		c := w.newClient(i)
		cs = append(cs, c)
		clients.Go(c.run)
	}
	for _, e := range p.events {
		if w.failed() {
			break
		}
		if pause(w.ctx, e.after) == nil {
			w.note("%v", e)
			w.happen(e)
		}
	}
	if w.failed() {
		w.end()
	}
	clients.Wait()
	w.settle(cs)
	w.end()
	w.bg.Wait()
	for _, n := range w.nodes {
		n.stop()
	}
}

// restart brings a node up again.
func (w *world) restart(n *node) {
	if n.gone || w.failed() {
		return
	}
	if err := n.start(); err != nil {
		w.violation("restart: %v", err)
	}
}

func (w *world) lose(n *node) {
	if w.proc(n.i) == nil {
		return
	}
	n.kill()
	if w.plan.logs && (n.asked.Load() || !n.joining.Load()) {
		w.compareLog(n)
	}
}

func (w *world) happen(e event) {
	n := w.nodes[e.node]
	other := w.nodes[(e.node+1)%len(w.nodes)]
	wait := func() { _ = pause(w.ctx, e.lasts) } // the end of the schedule ends the fault as well
	switch e.what {
	case crash:
		w.lose(n)
		wait()
		w.restart(n)
	case crashAt:
		n.disk.armCrash(e.k)
		wait()
		w.lose(n)
		w.restart(n)
	case blackout:
		for _, n := range w.nodes {
			n.disk.mu.Lock()
			n.disk.lose()
			n.disk.mu.Unlock()
		}
		for _, n := range w.nodes {
			w.lose(n)
		}
		for _, n := range w.nodes {
			w.restart(n)
		}
	case stop:
		n.stop()
		wait()
		w.restart(n)
	case isolate:
		w.isolate(n)
		wait()
		w.net.heal()
	case oneWay:
		w.net.split(n.id, other.id)
		wait()
		w.net.heal()
	case storm:
		w.net.set(w.plan.delay, 80*time.Millisecond, 0.15)
		wait()
		w.net.set(w.plan.delay, w.plan.jitter, 0)
	case transfer:
		if l := w.leader(time.Second); l != nil {
			ctx, cancel := context.WithTimeout(l.ctx, time.Second)
			to := w.nodes[e.node].id
			if e.k%3 == 0 {
				to = cluster.NodeID{}
			}
			if err := l.group.TransferLeadership(ctx, to); err != nil {
				w.note("not transferred: %v", err)
			}
			cancel()
			l.leave()
		}
	case lag:
		w.lose(n)
		w.burst()
		w.trimAll()
		w.restart(n)
		wait()
	case trim:
		w.trimAll()
	case reclaim:
		if p := w.proc(e.node); p != nil && p.enter() {
			if _, err := p.bodies.Reclaim(p.ctx, mailGroup); err != nil && p.ctx.Err() == nil && !p.dead.Load() {
				w.violation("node %d: reclaim: %v", e.node, err)
			}
			p.leave()
		}
	case skew:
		n.skew.Store(int64(time.Duration(e.k-30) * 300 * time.Millisecond))
		wait()
	case full:
		n.full.Store(int32(1 + e.k%2))
		if e.k%3 == 0 {
			other.full.Store(int32(1 + e.k%2))
		}
		wait()
		n.full.Store(0)
		other.full.Store(0)
	case broken:
		n.disk.mu.Lock()
		n.disk.failIn, n.disk.failWith = 1+e.k/3, errBroken
		if e.k%3 == 0 {
			n.disk.failWith = syscall.ENOSPC
		}
		n.disk.mu.Unlock()
		wait()
		if p := w.proc(n.i); p != nil && p.dead.Load() {
			w.lose(n)
			w.restart(n)
		}
	case unsynced:
		w.loseUnsynced(e)
	case join:
		w.takeIn(0)
	case joinCrash:
		if n := w.takeIn(e.k); n != nil {
			wait()
			w.lose(n)
			w.restart(n)
		}
	case crashTwice:
		w.lose(n)
		n.arm = e.k
		w.restart(n)
		wait()
		w.lose(n)
		w.restart(n)
	case lagCrash:
		w.lose(n)
		w.burst()
		w.trimAll()
		n.arm = e.k
		w.restart(n)
		wait()
		w.lose(n)
		w.restart(n)
	case trimCrash:
		w.burst()
		n.disk.armCrash(e.k)
		w.trimAll()
		w.lose(n)
		w.restart(n)
	case demote, promote, changeCrash:
		w.changeVote(e)
	case siteCrash:
		w.lose(n)
		w.lose(other)
		wait()
		w.restart(n)
		w.restart(other)
	case siteCut:
		w.isolate(n, other)
		wait()
		w.net.heal()
	case bulk:
		w.net.fillQueue(direction{n.id, e.k%2 == 0}, 3*e.lasts)
	case leave:
		if e.k%2 == 0 {
			w.leaveFor(n, 5*time.Second)
		}
	}
}

// isolate cuts some nodes from all others.
func (w *world) isolate(nodes ...*node) {
	for _, o := range w.nodes {
		if slices.Contains(nodes, o) {
			continue
		}
		for _, n := range nodes {
			w.net.split(n.id, o.id)
			w.net.split(o.id, n.id)
		}
	}
}

// loseUnsynced lets a follower propose an entry that only it and the leader get. The leader
// loses its power before it has written the entry, and goes on with the third node.
func (w *world) loseUnsynced(e event) {
	l := w.leader(time.Second)
	if l == nil {
		return
	}
	l.leave()
	// Time stands still while a goroutine waits for a mutex, and the log holds one while it
	// syncs a change of members.
	if w.votesChanged || len(w.nodes) != 3 || len(w.alive()) != 3 || slices.ContainsFunc(w.nodes, func(n *node) bool { return n.leaving }) {
		return
	}
	follower, third := w.nodes[(l.n.i+1+e.k%2)%3], w.nodes[(l.n.i+2-e.k%2)%3]
	w.net.split(l.n.id, third.id)
	hold := make(chan struct{})
	l.n.disk.hold.Store(&hold)
	if p := w.proc(follower.i); p != nil && p.enter() {
		ctx, cancel := context.WithTimeout(p.ctx, 200*time.Millisecond)
		n := 1<<41 + w.seq.Add(1)
		rec := opRec{op: nothingOp(n), invoked: w.seq.Add(1), node: follower.i}
		if out, err := w.nothing(ctx, p, n); err == nil && !p.dead.Load() {
			rec.index, rec.value, rec.answered = out.Index, out.Value, w.seq.Add(1)
		}
		w.record(rec)
		cancel()
		p.leave()
	}
	l.n.disk.mu.Lock()
	l.n.disk.lose()
	l.n.disk.mu.Unlock()
	l.n.disk.hold.Store(nil)
	close(hold)
	// Raft would drop the batches that waited for the disk, and never end their futures.
	_ = pause(w.ctx, time.Millisecond)
	w.lose(l.n)
	w.net.heal()
	w.isolate(follower)
	w.restart(l.n)
	_ = pause(w.ctx, time.Second+e.lasts) // the end of the schedule ends the fault as well
	w.net.heal()
}

// burst makes the log long enough to be cut.
func (w *world) burst() {
	l := w.leader(3 * time.Second)
	if l == nil {
		return
	}
	defer l.leave()
	var wg sync.WaitGroup
	for i := range 150 {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(l.ctx, time.Second)
			defer cancel()
			if _, err := w.nothing(ctx, l, uint64(len(w.trail))<<16|uint64(i)); err != nil {
				return // the other operations made the log long, or the next event will show it
			}
		})
	}
	wg.Wait()
}

// nothing proposes a command that changes nothing.
func (w *world) nothing(ctx context.Context, p *proc, op uint64) (cluster.Outcome, error) {
	b, err := command.Encode(&pb.Command{Op: &pb.Command_StoreFlags{StoreFlags: &pb.StoreFlags{
		Account: uint64(w.img.account), Mailbox: uint32(w.img.boxes[0]), Uids: []*pb.UIDRange{{First: 1 << 30, Last: 1 << 30}},
	}}})
	if err != nil {
		return cluster.Outcome{}, err
	}
	return p.group.Propose(ctx, cluster.Proposal{Op: nothingOp(op), First: p.mail.Time(), Command: b})
}

func nothingOp(op uint64) cluster.OpID {
	id := cluster.OpID{0xff, 15: 2}
	binary.LittleEndian.PutUint64(id[1:], op)
	return id
}

func (w *world) trimAll() {
	for i := range w.nodes {
		p := w.proc(i)
		if p == nil || !p.enter() {
			continue
		}
		if err := p.group.Trim(); err != nil && !p.dead.Load() && p.ctx.Err() == nil {
			w.note("node %d: trim: %v", i, err)
		}
		p.leave()
	}
}
