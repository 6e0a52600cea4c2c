package member

import (
	"errors"
	"slices"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// TestReconcile lets the leader of one mail group look once at what the member store
// and the nodes say, and names the one change it may make.
func TestReconcile(t *testing.T) {
	const g = cluster.GroupID(1)
	voter := func(n byte) Server { return Server{ID: nid(n).String() + ".1", Node: nid(n), Voter: true} }
	non := func(n byte) Server { s := voter(n); s.Voter = false; return s }
	for _, tc := range []struct {
		name    string
		servers []Server
		nodes   int // in the member store
		set     func(w *world)
		want    []string
		err     error
	}{
		{name: "nothing to do", servers: []Server{voter(1), voter(2), voter(3)}, nodes: 3},
		{name: "a new node enters without a vote", servers: []Server{voter(1)}, nodes: 2, want: []string{"1 add 2.1"}},
		{name: "only one of two new nodes at a time", servers: []Server{voter(1)}, nodes: 3, want: []string{"1 add 2.1"}},
		{name: "one that does not answer is not added", servers: []Server{voter(1)}, nodes: 3,
			set: func(w *world) { w.on[nid(2)].down = true }, want: []string{"1 add 3.1"}},
		{name: "one that does not run the group yet is not added", servers: []Server{voter(1)}, nodes: 2,
			set: func(w *world) { delete(w.on[nid(2)].inc, g) }},
		{name: "promoted", servers: []Server{voter(1), non(2)}, nodes: 2, want: []string{"1 promote 2.1"}},
		{name: "one behind is not promoted", servers: []Server{voter(1), non(2)}, nodes: 2,
			set: func(w *world) { w.on[nid(2)].say[g].Applied = 3000 }},
		{name: "one that applied nothing is not promoted", servers: []Server{voter(1), non(2)}, nodes: 2,
			set: func(w *world) { w.conf[g].commit = 10; w.on[nid(2)].say[g].Applied = 0 }},
		{name: "one without every body is not promoted", servers: []Server{voter(1), non(2)}, nodes: 2,
			set: func(w *world) { w.on[nid(2)].say[g].Complete = false }},
		{name: "one with an alarm is not promoted", servers: []Server{voter(1), non(2)}, nodes: 2,
			set: func(w *world) { w.on[nid(2)].say[g].Alarm = "bad" }},
		{name: "the next is promoted past one that is behind", servers: []Server{voter(1), non(2), non(3)}, nodes: 3,
			set: func(w *world) { w.on[nid(2)].say[g].Applied = 1 }, want: []string{"1 promote 3.1"}},
		{name: "one that a voter does not know yet is not promoted", servers: []Server{voter(1), voter(2), non(3)}, nodes: 3,
			set: func(w *world) { w.on[nid(1)].say[cluster.Directory].Applied++ }},
		{name: "nor one that too few are known to know", servers: []Server{voter(1), voter(2), non(3)}, nodes: 3,
			set: func(w *world) { w.on[nid(2)].down = true }},
		{name: "a voter that is down need not know", servers: []Server{voter(1), voter(2), voter(3), non(4)}, nodes: 4,
			set: func(w *world) { w.on[nid(2)].down = true }, want: []string{"1 promote 4.1"}},
		{name: "a sixth gets no vote", servers: []Server{voter(1), voter(2), voter(3), voter(4), voter(5), non(6)}, nodes: 6},
		{name: "not in the member store", servers: []Server{voter(1), voter(2), voter(3)}, nodes: 2, want: []string{"1 remove 3.1"}},
		{name: "one whose joining this node has not heard of stays", servers: []Server{voter(1), voter(2), voter(3)}, nodes: 3,
			set: func(w *world) { w.on[nid(1)].behind = w.nodes[:2] }},
		{name: "one whose leaving this node has not heard of is not added", servers: []Server{voter(1)}, nodes: 2,
			set: func(w *world) {
				w.on[nid(1)].behind = w.nodes
				w.nodes = w.nodes[:1]
			}},
		{name: "nothing is removed by a member store that may be old", servers: []Server{voter(1), voter(2), voter(3)}, nodes: 2,
			set: func(w *world) { w.on[nid(1)].adrift = true }, err: cluster.ErrUnavailable},
		{name: "leaving", servers: []Server{voter(1), voter(2), voter(3)}, nodes: 3,
			set: func(w *world) { w.nodes[1].Leaving = true }, want: []string{"1 remove 2.1"}},
		{name: "a leaving node stays while the majority needs it", servers: []Server{voter(1), voter(2), voter(3)}, nodes: 3,
			set: func(w *world) { w.nodes[1].Leaving = true; w.on[nid(3)].down = true }},
		{name: "a successor votes first", servers: []Server{voter(1), voter(2), voter(3), non(4)}, nodes: 4,
			set: func(w *world) { w.nodes[1].Leaving = true }, want: []string{"1 promote 4.1"}},
		{name: "and is awaited if it has fallen behind", servers: []Server{voter(1), voter(2), voter(3), non(4)}, nodes: 4,
			set: func(w *world) { w.nodes[1].Leaving = true; w.on[nid(4)].say[g].Complete = false }},
		{name: "leaving and not in the group is not added", servers: []Server{voter(1)}, nodes: 2,
			set: func(w *world) { w.nodes[1].Leaving = true }},
		{name: "removing comes before adding", servers: []Server{voter(1), voter(9)}, nodes: 2, want: []string{"1 remove 9.1"}},
		{name: "a leaving leader hands over before anything else", servers: []Server{voter(9), voter(1), voter(2)}, nodes: 2,
			set: func(w *world) { w.nodes[0].Leaving = true }, want: []string{"1 transfer 2"}},
		{name: "a non-voter that began anew goes first", servers: []Server{voter(1), non(2)}, nodes: 2,
			set: func(w *world) { w.on[nid(2)].inc[g] = 2 }, want: []string{"1 remove 2.1"}},
		{name: "a voter that began anew goes", servers: []Server{voter(1), voter(2), voter(3)}, nodes: 3,
			set: func(w *world) { w.on[nid(2)].inc[g] = 2 }, want: []string{"1 remove 2.1"}},
		{name: "also one of two", servers: []Server{voter(1), voter(2)}, nodes: 2,
			set: func(w *world) { w.on[nid(2)].inc[g] = 2 }, want: []string{"1 remove 2.1"}},
		{name: "whatever another group lacks", servers: []Server{voter(1), voter(2), voter(3)}, nodes: 3,
			set: func(w *world) { w.on[nid(2)].inc[g] = 2; w.on[nid(3)].say[0].Complete = false }, want: []string{"1 remove 2.1"}},
		{name: "unless the rest is no quorum", servers: []Server{voter(1), voter(2), voter(3)}, nodes: 3,
			set: func(w *world) { w.on[nid(2)].inc[g] = 2; w.on[nid(3)].down = true }, err: cluster.ErrQuorum},
		{name: "or would not be complete", servers: []Server{voter(1), voter(2), voter(3)}, nodes: 3,
			set: func(w *world) { w.on[nid(2)].inc[g] = 2; w.on[nid(3)].say[g].Complete = false }, err: cluster.ErrQuorum},
		{name: "a change that fails is reported", servers: []Server{voter(1)}, nodes: 2,
			set: func(w *world) { w.conf[g].failing = errInjected }, want: []string{"1 add 2.1"}, err: errInjected},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w := newWorld(t, g)
			for n := range tc.nodes {
				w.node(byte(n+1), true)
			}
			w.conf[g].servers = tc.servers
			w.conf[g].leader = nid(1)
			w.conf[cluster.Directory].leader = nid(99) // not looked at here
			if tc.set != nil {
				tc.set(w)
			}
			err := w.on[nid(1)].step()
			if !errors.Is(err, tc.err) || tc.err == nil && err != nil {
				t.Errorf("step: %v, want %v", err, tc.err)
			}
			if got := w.took(); !slices.Equal(got, tc.want) {
				t.Errorf("changes %q, want %q", got, tc.want)
			}
		})
	}
}

// TestReconcileConverges starts from one voter and a member store of six, and wipes a
// voter's log: whatever the order, five voters and one copy come out.
func TestReconcileConverges(t *testing.T) {
	const g = cluster.GroupID(1)
	w := newWorld(t, g)
	f := w.node(1, true)
	for n := byte(2); n <= 6; n++ {
		w.node(n, true)
	}
	for _, c := range w.conf {
		c.servers = []Server{{ID: nid(1).String() + ".1", Node: nid(1), Voter: true}}
		c.leader = nid(1)
	}
	settle := func() {
		t.Helper()
		for range 50 {
			testkit.NoError(t, f.step())
			if len(w.took()) == 0 {
				return
			}
		}
		t.Fatal("the configuration never settles")
	}
	check := func() {
		t.Helper()
		for id, c := range w.conf {
			voters := 0
			for _, s := range c.servers {
				if s.Voter {
					voters++
				}
			}
			if len(c.servers) != 6 || voters != MaxVoters {
				t.Errorf("group %s: %d servers, %d voters", id, len(c.servers), voters)
			}
		}
	}
	settle()
	check()
	w.on[nid(3)].inc[g] = 2
	settle()
	check()
	w.drop(nid(2))
	settle()
	for id, c := range w.conf {
		if len(c.servers) != 5 || slices.ContainsFunc(c.servers, func(s Server) bool { return !s.Voter }) {
			t.Errorf("group %s: the copy did not get the free vote: %+v", id, c.servers)
		}
	}
}

// TestStepGoesOnPastErrors: trouble in one group does not hold up another.
func TestStepGoesOnPastErrors(t *testing.T) {
	w := newWorld(t, 1, 2)
	f := w.cluster(2)
	w.conf[1].failing = errInjected
	w.drop(nid(2))
	if err := f[0].step(); !errors.Is(err, errInjected) {
		t.Errorf("step: %v", err)
	}
	if got, want := w.took(), []string{"0 remove 2.1", "1 remove 2.1", "2 remove 2.1"}; !slices.Equal(got, want) {
		t.Errorf("changes %q, want %q", got, want)
	}
}

// TestCut: a node that leaves the member store is disconnected once.
func TestCut(t *testing.T) {
	w := newWorld(t)
	f := w.cluster(3)
	for i := range 4 {
		if i == 1 {
			w.drop(nid(3))
		}
		testkit.NoError(t, f[1].step())
	}
	if !slices.Equal(f[1].cut, []cluster.NodeID{nid(3)}) {
		t.Errorf("cut %v", f[1].cut)
	}
	if peers := f[1].local.Identity().Peers; len(peers) != 2 {
		t.Errorf("remembers %d peers", len(peers))
	}
}

// TestGone: when does a node believe that it is no member any more?
func TestGone(t *testing.T) {
	const soon, late, never = 1, refusedTimes, 0
	for _, tc := range []struct {
		name string
		n    int
		set  func(w *world, me *fakeNode)
		want int // at which step
	}{
		{"a member", 3, func(*world, *fakeNode) {}, never},
		{"its own member store does not list it and the others agree", 3, func(w *world, me *fakeNode) { w.drop(me.id) }, late},
		{"its own member store is older than its joining", 3, func(w *world, me *fakeNode) {
			me.behind = []Node{w.nodes[0]}
		}, never},
		{"older than its joining, and the only one it lists is behind too", 3, func(w *world, me *fakeNode) {
			me.behind = []Node{w.nodes[0]}
			w.on[nid(1)].behind = []Node{w.nodes[0]}
		}, never},
		{"its member store is empty", 3, func(w *world, me *fakeNode) { me.behind = []Node{} }, never},
		{"one refuses it, one is down", 3, func(w *world, me *fakeNode) {
			me.behind = w.nodes
			w.on[nid(1)].behind = w.nodes[:2]
			w.on[nid(2)].down = true
		}, never},
		{"evicted while away: its member store lists it", 3, func(w *world, me *fakeNode) {
			me.behind = slices.Clone(w.nodes)
			w.drop(me.id)
			w.conf[0].servers = w.conf[0].servers[:2]
		}, late},
		{"evicted while away, and one of the others is down", 3, func(w *world, me *fakeNode) {
			me.behind = slices.Clone(w.nodes)
			w.drop(me.id)
			w.conf[0].servers = w.conf[0].servers[:2]
			w.on[nid(2)].down = true
		}, never},
		{"evicted from five while two are down", 5, func(w *world, me *fakeNode) {
			me.behind = slices.Clone(w.nodes)
			w.drop(me.id)
			w.conf[0].servers = w.conf[0].servers[:4]
			w.on[nid(1)].down = true
		}, late},
		{"most refuse it, but one lets it in", 5, func(w *world, me *fakeNode) {
			w.conf[0].servers = w.conf[0].servers[:4]
			for n := byte(1); n <= 3; n++ {
				w.on[nid(n)].behind = slices.Clone(w.nodes[:4])
			}
		}, never},
		{"cut off: nobody answers", 3, func(w *world, me *fakeNode) {
			w.on[nid(1)].down, w.on[nid(2)].down = true, true
		}, never},
		{"evicted, and one that still lets it in is in touch with a majority", 3, func(w *world, me *fakeNode) {
			old := slices.Clone(w.nodes)
			w.drop(me.id)
			me.behind = slices.Clone(w.nodes)
			w.on[nid(1)].behind = old
		}, soon},
		{"evicted, and one that is cut off still lets it in", 3, func(w *world, me *fakeNode) {
			old := slices.Clone(w.nodes)
			w.drop(me.id)
			me.behind = slices.Clone(w.nodes)
			w.on[nid(1)].behind, w.on[nid(1)].adrift = old, true
		}, never},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w := newWorld(t)
			all := w.cluster(tc.n)
			me := all[tc.n-1] // it remembers the whole cluster
			tc.set(w, me)
			at := 0
			for i := 1; i <= 2*refusedTimes && at == 0; i++ {
				testkit.NoError(t, me.step())
				if me.removed > 0 {
					at = i
				}
			}
			if at != tc.want {
				t.Errorf("stopped at step %d, want %d", at, tc.want)
			}
			if me.local.Identity().Removed != (tc.want > 0) {
				t.Error("not recorded as it should be")
			}
			if tc.want > 0 {
				if err := me.step(); err != nil || me.removed != 1 {
					t.Errorf("told %d times, %v", me.removed, err)
				}
			}
		})
	}
}

// TestCutAfterStart: a node that was removed from the member store while this one was down
// may have connected by the old member store before this one heard of it. One that joins
// has no member store yet, and cuts nobody.
func TestCutAfterStart(t *testing.T) {
	w := newWorld(t)
	f := w.cluster(3)
	f[2].behind = []Node{}
	testkit.NoError(t, f[2].step())
	if len(f[2].cut) > 0 {
		t.Fatalf("cut %v without a member store", f[2].cut)
	}
	w.drop(f[1].id)
	f[2].behind = nil
	testkit.NoError(t, f[2].step())
	if !slices.Equal(f[2].cut, []cluster.NodeID{f[1].id}) {
		t.Fatalf("cut %v, not the node that is no member any more", f[2].cut)
	}
}

// TestMoved: a node that begins at another address than the member store has is found
// there, though nobody reaches it before; a bad address is not taken.
func TestMoved(t *testing.T) {
	w := newWorld(t)
	f := w.cluster(3)
	writes := 0
	w.fail = func(string) error { writes++; return nil }
	f[1].down = true
	at := func() string { n, _ := findNode(w.nodes, f[2].id); return n.Address }
	f[2].m.Address = at()
	if err := f[2].step(); err != nil || writes != 0 {
		t.Fatalf("%d writes at the same address, %v", writes, err)
	}
	f[2].m.Address = "198.51.100.7:7000"
	f[2].adrift = true // it hears of no leader
	for range 2 {
		testkit.NoError(t, f[2].step())
	}
	if at() != "198.51.100.7:7000" || writes != 1 {
		t.Errorf("the member store has %s after %d writes", at(), writes)
	}
	f[2].m.Address = "nowhere"
	if err := f[2].step(); err == nil || at() != "198.51.100.7:7000" {
		t.Errorf("the member store has %s, %v", at(), err)
	}
}

// TestMovedBack: a node that moves and moves back is found at its old address, even by
// a member that saw only the first move.
func TestMovedBack(t *testing.T) {
	w := newWorld(t)
	all := w.cluster(3)
	home, away := w.nodes[2].Address, "198.51.100.3:7000"
	for _, step := range []struct {
		addr string
		down int // the member that misses the announcement
	}{{away, 1}, {home, 0}} {
		all[step.down].down = true
		all[2].m.Address = step.addr
		testkit.NoError(t, all[2].step())
		all[step.down].down = false
		w.advance(movedFor)
		for _, f := range all[:2] {
			if got, err := f.m.Addr(nid(3)); err != nil || got != step.addr {
				t.Errorf("node %d finds it at %s, %v, and it is at %s", f.id[0], got, err, step.addr)
			}
		}
	}
}

// TestMovedWithoutMajority: a moved node that the majority depends on is reached at
// its new address until the member store has that address or a later one.
func TestMovedWithoutMajority(t *testing.T) {
	w := newWorld(t)
	f := w.cluster(2)
	f[0].adrift, f[1].adrift = true, true
	f[1].m.Address = "198.51.100.7:7000"
	if err := f[1].step(); err == nil {
		t.Error("the member store was written without a majority")
	}
	if at, err := f[0].m.Addr(f[1].id); at != "198.51.100.7:7000" {
		t.Errorf("it is looked for at %s, %v", at, err)
	}
	w.row(f[1].id, func(n *Node) { n.Address = "198.51.100.8:7000" })
	if at, err := f[0].m.Addr(f[1].id); at != "198.51.100.8:7000" {
		t.Errorf("it is looked for at %s, %v", at, err)
	}
}

// TestGoneInARow: one answer that lets the node in begins the count anew.
func TestGoneInARow(t *testing.T) {
	w := newWorld(t)
	me := w.cluster(3)[2]
	me.behind = slices.Clone(w.nodes)
	all := slices.Clone(w.nodes)
	w.conf[0].servers = w.conf[0].servers[:2]
	step := func(times int) {
		t.Helper()
		for range times {
			testkit.NoError(t, me.step())
		}
	}
	w.drop(me.id)
	step(refusedTimes - 1)
	w.on[nid(1)].behind = all
	step(1)
	w.on[nid(1)].behind = nil
	step(refusedTimes - 1)
	if me.removed != 0 {
		t.Fatal("gave up too early")
	}
	step(1)
	if me.removed != 1 {
		t.Error("did not give up")
	}
}

// TestSeed fails at every write of the seeding in turn and begins again, as
// after a crash.
func TestSeed(t *testing.T) {
	for k := 0; ; k++ {
		w := newWorld(t)
		f := w.node(1, false)
		w.conf[0].leader = f.id
		w.conf[0].servers = []Server{{ID: f.id.String() + ".1", Node: f.id, Voter: true}}
		row := Node{ID: f.id, Name: "node1", Address: "192.0.2.1:7000", PublicKey: f.key()}
		testkit.NoError(t, f.local.Update(func(i *Identity) {
			i.Seed, i.Peers = &Seed{CAKey: []byte("sealed"), MailGroups: 3}, []Node{row}
		}))
		n, failed := 0, false
		w.fail = func(string) error {
			if n++; n == k+1 {
				failed = true
				return errInjected
			}
			return nil
		}
		err := f.step()
		if failed != errors.Is(err, errInjected) {
			t.Fatalf("write %d: %v", k, err)
		}
		if failed && f.local.Identity().Seed == nil {
			t.Fatalf("write %d: forgot the seed", k)
		}
		// The process ends and begins again; then once more after all is done.
		for range 2 {
			l, _, err := LoadLocal(f.local.facts)
			testkit.NoError(t, err)
			f.local, f.m.Local = l, l
			testkit.NoError(t, f.step())
		}
		if f.local.Identity().Seed != nil || string(w.ca) != "sealed" ||
			!slices.Equal(w.groups, []cluster.GroupID{1, 2, 3}) || len(w.nodes) != 1 {
			t.Fatalf("write %d: seeded %q %v %v", k, w.ca, w.groups, w.nodes)
		}
		if !failed {
			if k != 5 {
				t.Errorf("seeding writes %d times", k)
			}
			return
		}
	}
}

// TestSeedNeedsLeader: a node that does not lead the directory seeds nothing.
func TestSeedNeedsLeader(t *testing.T) {
	w := newWorld(t)
	f := w.node(1, false)
	testkit.NoError(t, f.local.Update(func(i *Identity) { i.Seed = &Seed{MailGroups: 1} }))
	w.fail = func(op string) error { t.Errorf("%s", op); return errInjected }
	testkit.NoError(t, f.step())
}

func TestAdmit(t *testing.T) {
	w := newWorld(t)
	f := w.cluster(2)[0]
	if err := f.m.Admit(nid(2), []byte{2}); err != nil {
		t.Error(err)
	}
	if err := f.m.Admit(nid(2), []byte{3}); err == nil || errors.Is(err, cluster.ErrNotMember) {
		t.Errorf("another key: %v", err)
	}
	if err := f.m.Admit(nid(3), []byte{3}); !errors.Is(err, cluster.ErrNotMember) {
		t.Errorf("stranger: %v", err)
	}
	// What it remembers counts only until its directory lists itself.
	w.drop(nid(2))
	if err := f.m.Admit(nid(2), []byte{2}); !errors.Is(err, cluster.ErrNotMember) {
		t.Errorf("evicted: %v", err)
	}
	f.behind = []Node{}
	testkit.NoError(t, f.local.Update(func(i *Identity) { i.Peers = []Node{{ID: nid(2), Address: "a:1", PublicKey: []byte{2}}} }))
	if err := f.m.Admit(nid(2), []byte{2}); err != nil {
		t.Errorf("before the directory is here: %v", err)
	}
	if a, err := f.m.Addr(nid(2)); err != nil || a != "a:1" {
		t.Errorf("address %q, %v", a, err)
	}
	if _, err := f.m.Addr(nid(7)); !errors.Is(err, cluster.ErrNotMember) {
		t.Errorf("address of a stranger: %v", err)
	}
}
