package faults

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/lan"
)

// field is a cluster under fault injection. It tracks degraded nodes and limits them
// to a minority, unless a fault deliberately removes the majority.
type field struct {
	c   *lab.Cluster
	rec *recorder

	hostile    *hostileUser    // nil unless the kind hostileuser is played
	scripts    *hostileScripts // likewise for hostilescripts
	hasWitness bool

	mu           sync.Mutex
	changed      chan struct{} // closed and replaced when a node is released
	hurt         map[*lab.Node]bool
	frail        map[*lab.Node]time.Time // when each node's disk recovered
	stateDamaged map[*lab.Node]bool      // by playStateFile, at least once
	cut          map[wire]int            // how many faults cut it

	serving   func([]*lab.Node) // sets the nodes that clients connect to
	patience  time.Duration     // timeout of a membership change during faults
	member    chan struct{}     // held while a node joins or leaves; guards what follows
	guests    int
	guestHost *lan.Host // host for guests (temporary members)
}

// wire is a one-way link between two hosts.
type wire struct{ from, to *lan.Host }

// newField wraps a running cluster. In a simulated network it creates the guest host
// immediately, so that every partition includes it. Otherwise a guest could become
// leader and serve a node that should be isolated.
func newField(c *lab.Cluster, rec *recorder) (*field, error) {
	f := &field{
		c:            c,
		rec:          rec,
		changed:      make(chan struct{}),
		hurt:         map[*lab.Node]bool{},
		frail:        map[*lab.Node]time.Time{},
		stateDamaged: map[*lab.Node]bool{},
		cut:          map[wire]int{},
		serving:      func([]*lab.Node) {},
		member:       make(chan struct{}, 1),
	}
	if c.Net != nil {
		h, err := c.AddHost("guest")
		if err != nil {
			return nil, err
		}
		f.guestHost = h
	}
	return f, nil
}

// hosts are those of the nodes, in their order, and the guests'.
func (f *field) hosts() []*lan.Host {
	var out []*lan.Host
	for _, n := range f.c.Nodes {
		out = append(out, n.Host)
	}
	return append(out, f.guestHost)
}

// reserveNodes waits until n more nodes may be degraded and reserves them, preferring like.
func (f *field) reserveNodes(ctx context.Context, rng *rand.Rand, n int, like *lab.Node) ([]*lab.Node, func(), error) {
	for {
		f.mu.Lock()
		var free []*lab.Node
		for _, x := range f.c.Nodes {
			if !f.hurt[x] {
				free = append(free, x)
			}
		}
		if len(f.hurt) == 0 || len(f.hurt)+n <= f.countSpareNodes() {
			rng.Shuffle(len(free), func(i, j int) { free[i], free[j] = free[j], free[i] })
			if i := slices.Index(free, like); i >= 0 {
				free[0], free[i] = free[i], free[0]
			}
			got := free[:n:n]
			for _, x := range got {
				f.hurt[x] = true
			}
			f.mu.Unlock()
			return got, sync.OnceFunc(func() { f.releaseNodes(got) }), nil
		}
		wait := f.changed
		f.mu.Unlock()
		select {
		case <-ctx.Done():
			return nil, nil, ctx.Err()
		case <-wait:
		}
	}
}

func (f *field) releaseNodes(nodes []*lab.Node) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, n := range nodes {
		delete(f.hurt, n)
	}
	close(f.changed)
	f.changed = make(chan struct{})
}

// reserveOneNode reserves one node. Half the time it prefers a group leader.
func (f *field) reserveOneNode(ctx context.Context, rng *rand.Rand) (*lab.Node, func(), error) {
	var like *lab.Node
	if rng.IntN(2) == 0 {
		at := f.c.Nodes[rng.IntN(len(f.c.Nodes))]
		if at.Up() {
			sctx, cancel := context.WithTimeout(ctx, 2*time.Second)
			groups, err := f.c.Groups(sctx, at)
			cancel()
			if err == nil && len(groups) > 0 {
				like = groups[uint32(rng.IntN(len(groups)))]
			}
		}
	}
	got, release, err := f.reserveNodes(ctx, rng, 1, like)
	if err != nil {
		return nil, nil, err
	}
	if err := f.restartExited(got[0]); err != nil {
		release()
		return nil, nil, err
	}
	return got[0], release, nil
}

// atEnd ignores the error caused by the end of the round.
func atEnd(err error) error {
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return nil
	}
	return err
}

// waitInRound waits, cut short by the end of the round.
func waitInRound(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
	case <-t.C:
	}
}

func randomDuration(rng *rand.Rand, lo, hi time.Duration) time.Duration {
	return lo + time.Duration(rng.Int64N(int64(hi-lo)+1))
}

// cutWires cuts wires and returns a function that restores them. Overlapping cuts are
// counted.
func (f *field) cutWires(wires []wire) (mend func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, w := range wires {
		f.cut[w]++
		f.setCut(w, true)
	}
	return sync.OnceFunc(func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		for _, w := range wires {
			f.cut[w]--
			if f.cut[w] == 0 {
				f.setCut(w, false)
			}
		}
	})
}

func (f *field) setCut(w wire, cut bool) {
	r := f.c.Net.Rule(w.from, w.to)
	r.Cut = cut
	f.c.Net.Set(w.from, w.to, r)
}

// wiresOf are the wires between a node and all others, guests included: out of
// it, into it, or both.
func (f *field) wiresOf(n *lab.Node, out, in bool) (w []wire) {
	for _, o := range f.hosts() {
		if o == n.Host {
			continue
		}
		if out {
			w = append(w, wire{n.Host, o})
		}
		if in {
			w = append(w, wire{o, n.Host})
		}
	}
	return w
}

// resetWires restores the fault-free rule of every wire.
func (f *field) resetWires() {
	if f.c.Net == nil {
		return
	}
	f.mu.Lock()
	clear(f.cut)
	f.mu.Unlock()
	f.setWireRules(f.calmRule)
}

// setWireRules sets each wire's rule by the indexes of its hosts. Cut wires stay cut, and
// closed ports closed.
func (f *field) setWireRules(rule func(i, j int) lan.Rule) {
	f.mu.Lock()
	defer f.mu.Unlock()
	hosts := f.hosts()
	for i, a := range hosts {
		for j, b := range hosts {
			if a != b {
				r := rule(i, j)
				r.Cut, r.ClosedPort = f.cut[wire{a, b}] > 0, f.c.Net.Rule(a, b).ClosedPort
				f.c.Net.Set(a, b, r)
			}
		}
	}
}

// calmRule returns the rule of the undisturbed wire from host i to host j.
func (f *field) calmRule(i, j int) lan.Rule {
	if f.c.Launch.Wires == nil {
		return lan.Rule{}
	}
	return f.c.Launch.Wires(i, j)
}

func nodeNames(nodes []*lab.Node) []string {
	var out []string
	for _, n := range nodes {
		out = append(out, n.Name)
	}
	return out
}

// kind is a sort of fault.
type kind struct {
	name string
	// lan, disk and tag mean that the fault needs a simulated network, simulated disks,
	// or a binary with the build tag faults.
	lan, disk, tag bool
	// sites means that the fault needs nodes with sites, and allVote that it counts every node as a voter.
	sites, allVote bool
	// alone means that the fault begins in a healthy cluster, and that no other runs beside it.
	alone bool
	// play injects the fault once and undoes it, even if ctx ends.
	play func(ctx context.Context, f *field, rng *rand.Rand) error
	// prepare, if not nil, runs once before the first fault.
	prepare func(f *field, ctx context.Context) error
}

// faultKinds returns all fault kinds, by name.
func faultKinds() []kind {
	return slices.Concat([]kind{
		{name: "kill", play: playKill},
		{name: "stop", play: playStop},
		{name: "restart", play: playRestart},
		{name: "statefile", play: playStateFile},
		{name: "transfer", play: playTransfer},
		{name: "isolate", lan: true, play: playIsolate},
		{name: "oneway", lan: true, play: playOneWay},
		{name: "pair", lan: true, play: playPair},
		{name: "flap", lan: true, play: playFlap},
		{name: "slownet", lan: true, play: playSlowNet},
		{name: "majority", allVote: true, play: playMajority},
		{name: "stranger", play: playStranger},
		{name: "killall", play: playKillAll},
		{name: "hostileuser", play: playHostileUser, prepare: (*field).addHostileUser},
		{name: "hostilescripts", play: playHostileScripts, prepare: (*field).addHostileScripts},
	}, diskKinds, memberKinds, linkKinds, clockKinds, sickKinds)
}

// restartNode restarts a stopped node. A failure to start is a finding.
func (f *field) restartNode(n *lab.Node) error {
	ctx, cancel := context.WithTimeout(context.Background(), reviveTime)
	defer cancel()
	if err := f.c.Serve(ctx, n); err != nil {
		return fmt.Errorf("%s does not start again: %w\n%s", n.Name, err, n.Log(30))
	}
	return nil
}

const reviveTime = 60 * time.Second

func playKill(ctx context.Context, f *field, rng *rand.Rand) error {
	n, release, err := f.reserveOneNode(ctx, rng)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	over := f.rec.recordFault("kill -9 " + n.Name)
	defer over()
	if err := n.Kill(); err != nil {
		return err
	}
	waitInRound(ctx, randomDuration(rng, 0, 6*time.Second))
	return f.restartNode(n)
}

func playStop(ctx context.Context, f *field, rng *rand.Rand) error {
	n, release, err := f.reserveOneNode(ctx, rng)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	d := randomDuration(rng, time.Second, 15*time.Second)
	over := f.rec.recordFault(fmt.Sprintf("SIGSTOP %s for %s", n.Name, d.Round(time.Millisecond)))
	defer over()
	if err := n.Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	waitInRound(ctx, d)
	return n.Signal(syscall.SIGCONT)
}

func playRestart(ctx context.Context, f *field, rng *rand.Rand) error {
	n, release, err := f.reserveOneNode(ctx, rng)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	over := f.rec.recordFault("restart " + n.Name)
	defer over()
	if err := n.Terminate(); err != nil {
		return err
	}
	waitInRound(ctx, randomDuration(rng, 0, 2*time.Second))
	return f.restartNode(n)
}

func playTransfer(ctx context.Context, f *field, rng *rand.Rand) error {
	at := f.c.Nodes[rng.IntN(len(f.c.Nodes))]
	if !at.Up() {
		return nil
	}
	args := []string{"cluster", "transfer"}
	if rng.IntN(2) == 0 {
		args = append(args, f.c.Nodes[rng.IntN(len(f.c.Nodes))].Name)
	}
	over := f.rec.recordFault("at " + at.Name + ": " + strings.Join(args, " "))
	defer over()
	tctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	// The command may be refused because of concurrent faults.
	if _, _, err := f.c.CLI(tctx, at, args...); err != nil {
		f.rec.logLine("transfer: %v", err)
	}
	waitInRound(ctx, randomDuration(rng, 0, 2*time.Second))
	return nil
}

func playIsolate(ctx context.Context, f *field, rng *rand.Rand) error {
	n, release, err := f.reserveOneNode(ctx, rng)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	mend := f.cutWires(f.wiresOf(n, true, true))
	over := f.rec.recordFault("cut off "+n.Name, n.Name)
	waitInRound(ctx, randomDuration(rng, time.Second, 15*time.Second))
	over()
	mend()
	return nil
}

func playOneWay(ctx context.Context, f *field, rng *rand.Rand) error {
	n, release, err := f.reserveOneNode(ctx, rng)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	out := rng.IntN(2) == 0
	way := "nothing comes into "
	if out {
		way = "nothing comes out of "
	}
	// Cutting one direction is enough to deny the node a majority.
	mend := f.cutWires(f.wiresOf(n, out, !out))
	over := f.rec.recordFault(way+n.Name, n.Name)
	waitInRound(ctx, randomDuration(rng, time.Second, 15*time.Second))
	over()
	mend()
	return nil
}

// playPair cuts one wire, in one or both directions: with three nodes, the
// third is a bridge.
func playPair(ctx context.Context, f *field, rng *rand.Rand) error {
	n, release, err := f.reserveOneNode(ctx, rng)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	others := otherNodes(f.c, n)
	o := others[rng.IntN(len(others))]
	wires := []wire{{n.Host, o.Host}, {o.Host, n.Host}}
	text := fmt.Sprintf("cut %s and %s apart", n.Name, o.Name)
	if rng.IntN(2) == 0 {
		wires = wires[:1]
		text = fmt.Sprintf("cut %s to %s", n.Name, o.Name)
	}
	mend := f.cutWires(wires)
	over := f.rec.recordFault(text)
	waitInRound(ctx, randomDuration(rng, time.Second, 15*time.Second))
	over()
	mend()
	return nil
}

func playFlap(ctx context.Context, f *field, rng *rand.Rand) error {
	n, release, err := f.reserveOneNode(ctx, rng)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	over := f.rec.recordFault("flapping " + n.Name)
	defer over()
	for range 3 + rng.IntN(10) {
		mend := f.cutWires(f.wiresOf(n, true, true))
		waitInRound(ctx, randomDuration(rng, 100*time.Millisecond, 1500*time.Millisecond))
		mend()
		waitInRound(ctx, randomDuration(rng, 100*time.Millisecond, 1500*time.Millisecond))
		if ctx.Err() != nil {
			break
		}
	}
	return nil
}

// playSlowNet degrades all wires for a while without isolating any node.
func playSlowNet(ctx context.Context, f *field, rng *rand.Rand) error {
	bad := lan.Rule{
		Delay:     randomDuration(rng, 0, 60*time.Millisecond),
		Jitter:    randomDuration(rng, 0, 30*time.Millisecond),
		Loss:      rng.Float64() * 0.05,
		Duplicate: rng.Float64() * 0.05,
		Reorder:   rng.Float64() * 0.1,
	}
	if rng.IntN(3) == 0 {
		bad.Bandwidth = 500_000 + rng.Int64N(5_000_000)
	}
	over := f.rec.recordFault("all wires " + bad.String())
	defer over()
	f.setWireRules(func(int, int) lan.Rule { return bad })
	waitInRound(ctx, randomDuration(rng, 3*time.Second, 15*time.Second))
	f.setWireRules(f.calmRule)
	return nil
}

// playMajority removes a majority of nodes. The others must acknowledge nothing
// meanwhile.
func playMajority(ctx context.Context, f *field, rng *rand.Rand) error {
	size := len(f.c.Nodes)/2 + 1
	gone, release, err := f.reserveNodes(ctx, rng, size, nil)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	d := randomDuration(rng, 2*time.Second, 10*time.Second)
	var left []string
	for _, n := range f.c.Nodes {
		if !slices.Contains(gone, n) {
			left = append(left, n.Name)
		}
	}
	kill := rng.IntN(2) == 0
	text := "SIGSTOP"
	if kill {
		text = "kill -9"
	}
	var errs []error
	for _, n := range gone {
		if err := f.restartExited(n); err != nil {
			return err
		}
	}
	for _, n := range gone {
		if kill {
			errs = append(errs, n.Kill())
		} else {
			errs = append(errs, n.Signal(syscall.SIGSTOP))
		}
	}
	over := f.rec.recordFault(fmt.Sprintf("%s of a majority: %v", text, nodeNames(gone)), left...)
	waitInRound(ctx, d)
	over()
	for _, n := range gone {
		if kill {
			errs = append(errs, f.restartNode(n))
		} else {
			errs = append(errs, n.Signal(syscall.SIGCONT))
		}
	}
	return errors.Join(errs...)
}

// playKillAll kills every node at one moment.
func playKillAll(ctx context.Context, f *field, rng *rand.Rand) error {
	all, release, err := f.reserveNodes(ctx, rng, len(f.c.Nodes), nil)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	over := f.rec.recordFault("kill -9 of all nodes")
	defer over()
	errs := make([]error, len(all))
	var wg sync.WaitGroup
	for i, n := range all {
		wg.Go(func() { errs[i] = n.Kill() })
	}
	wg.Wait()
	waitInRound(ctx, randomDuration(rng, 0, 2*time.Second))
	for i, n := range all {
		wg.Go(func() { errs[i] = errors.Join(errs[i], f.restartNode(n)) })
	}
	wg.Wait()
	return errors.Join(errs...)
}
