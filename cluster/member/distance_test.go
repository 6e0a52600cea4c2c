package member

import (
	"encoding/json"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// distances holds round trips in milliseconds. The smaller node number comes first.
type distances map[[2]byte]float64

func triangle(d12, d13, d23 float64) distances {
	return distances{{1, 2}: d12, {1, 3}: d13, {2, 3}: d23}
}

func (d distances) between(a, b cluster.NodeID) time.Duration {
	return time.Duration(d[[2]byte{min(a[0], b[0]), max(a[0], b[0])}] * float64(time.Millisecond))
}

// setRoundTrips makes every node report d as its measurements.
func (w *world) setRoundTrips(d distances) {
	for a, f := range w.on {
		own := map[cluster.NodeID]time.Duration{}
		for b := range w.on {
			if trip := d.between(a, b); trip > 0 {
				own[b] = trip
			}
		}
		f.m.ownRoundTrips.Store(&own)
	}
}

// TestPreferredByDistance: by id alone, group 3 of three voters prefers nodes 1, 2, 3 in
// this order, and of five voters node 4.
func TestPreferredByDistance(t *testing.T) {
	nordic := triangle(45, 50, 7)
	shiftClock := func(w *world, n byte) { w.on[nid(n)].m.now = func() time.Time { return w.now.Add(time.Hour) } }
	for _, tc := range []struct {
		name         string
		d            distances
		set          func(w *world)
		leader, want byte
		far          bool
	}{
		{name: "near pair", d: nordic, leader: 1, want: 2, far: true},
		{name: "by id within the pair", d: nordic, leader: 3, want: 2},
		{name: "loopback", d: triangle(1.9, 1.5, 0.1), leader: 2, want: 1},
		{name: "equal distances", d: triangle(44, 45, 40), leader: 2, want: 1},
		{name: "absolute margin: keeps", d: triangle(4, 4, 1), leader: 1, want: 1},
		{name: "absolute margin: does not receive", d: triangle(4, 4, 1), leader: 2, want: 2},
		{name: "absolute margin: exceeded", d: triangle(6, 6, 1), leader: 1, want: 2, far: true},
		{name: "relative margin: keeps", d: triangle(50, 50, 40), leader: 1, want: 1},
		{name: "relative margin: does not receive", d: triangle(50, 50, 40), leader: 2, want: 2},
		{name: "relative margin: exceeded", d: triangle(53, 53, 40), leader: 1, want: 2, far: true},
		{name: "a near pair of five is no majority", leader: 4, want: 1, far: true, d: distances{
			{1, 2}: 9, {1, 3}: 9, {2, 3}: 9, {4, 5}: 1, {1, 4}: 40, {2, 4}: 40, {3, 4}: 40, {1, 5}: 40, {2, 5}: 40, {3, 5}: 40}},
		{name: "a near node without a vote", d: nordic, leader: 1, want: 2, set: func(w *world) { w.conf[3].servers[2].Voter = false }},
		{name: "a node has not measured yet", d: nordic, leader: 2, want: 2, set: func(w *world) { w.on[nid(3)].m.ownRoundTrips.Store(nil) }},
		{name: "one end measures too much", d: nordic, leader: 2, want: 2, set: func(w *world) { (*w.on[nid(2)].m.ownRoundTrips.Load())[nid(3)] = time.Second }},
		{name: "a negative measurement", d: nordic, leader: 2, want: 2, set: func(w *world) { (*w.on[nid(1)].m.ownRoundTrips.Load())[nid(3)] = -1 }},
		{name: "the partner restarts", d: nordic, leader: 2, want: 2, set: func(w *world) { w.on[nid(3)].down = true }},
		{name: "the partner stays down", d: distances{{1, 2}: 45}, leader: 2, want: 1, set: func(w *world) { w.on[nid(3)].down = true }},
		{name: "full disk", d: nordic, leader: 1, want: 3, far: true, set: func(w *world) { w.ail(2) }},
		{name: "both disks full", d: nordic, leader: 2, want: 1, set: func(w *world) { w.ail(2, 3) }},
		{name: "all disks full", d: nordic, leader: 1, want: 2, far: true, set: func(w *world) { w.ail(1, 2, 3) }},
		{name: "wrong clock", d: nordic, leader: 1, want: 3, far: true, set: func(w *world) { shiftClock(w, 2) }},
		{name: "leaving and suspect", d: nordic, leader: 1, want: 1, set: func(w *world) { w.nodes[1].Leaving, w.on[nid(3)].say[3].Alarm = true, "copy" }},
		{name: "closed port", d: nordic, leader: 2, want: 1, set: func(w *world) { w.on[nid(3)].m.silences.Store(&map[cluster.NodeID]time.Duration{nid(2): outageGrace}) }},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w := newWorld(t, 3)
			size := 3
			if len(tc.d) > 3 {
				size = 5
			}
			f := w.cluster(size)[tc.leader-1]
			w.setRoundTrips(tc.d)
			if tc.set != nil {
				tc.set(w)
			}
			r, _ := f.Replica(3)
			got, far := preferredLeader(3, f.id, w.conf[3].servers, w.nodes, f.m.Reports(t.Context()), r.Report())
			if got != nid(tc.want) || far != tc.far {
				t.Errorf("preferred %d, far %v; want %d, %v", got[0], far, tc.want, tc.far)
			}
		})
	}
}

// TestNoFlapping: measurements that wander by 6 %, at any distances, never return a
// group to a node that gave it away.
func TestNoFlapping(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	order := []cluster.NodeID{nid(1), nid(2), nid(3), nid(4), nid(5)}
	for range 500 {
		base, scale := map[cluster.NodeID]float64{}, rng.Float64()*float64(50*time.Millisecond)
		for _, id := range order {
			base[id] = scale * (1 + rng.Float64())
		}
		leaders := []cluster.NodeID{order[rng.IntN(len(order))]}
		for range 100 {
			waits := map[cluster.NodeID]time.Duration{}
			for _, id := range order {
				waits[id] = time.Duration(base[id] * (1 + rng.Float64()*0.06))
			}
			leader := leaders[len(leaders)-1]
			if next, _ := chooseNearest(order, leader, waits); next != leader {
				if slices.Contains(leaders, next) {
					t.Fatalf("leaders %v, then %v again; round trips %v", leaders, next, base)
				}
				leaders = append(leaders, next)
			}
		}
	}
}

// TestLeadersFollowDistance runs three Managers in virtual time.
func TestLeadersFollowDistance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, 2, 3)
		all := w.cluster(3)
		rng := rand.New(rand.NewPCG(3, 4))
		d, loaded := triangle(45, 50, 7), false
		w.delay = func(from, to cluster.NodeID) time.Duration {
			delay := d.between(from, to) + time.Duration(rng.Int64N(int64(time.Millisecond)))
			if loaded && (from == nid(2) || to == nid(2)) && rng.IntN(3) > 0 {
				delay += time.Duration(rng.Int64N(int64(500 * time.Millisecond)))
			}
			return delay
		}
		for _, f := range all {
			f.m.now = time.Now
			testkit.NoError(t, f.m.saveMembers(w.nodes, w.groups))
		}
		for _, f := range all {
			f.m.Start()
			defer f.m.Close()
		}
		expect := func(what string, change func(), within time.Duration, want ...string) {
			t.Helper()
			w.mu.Lock()
			change()
			w.mu.Unlock()
			<-time.After(within)
			got := w.took()
			if slices.Sort(got); !slices.Equal(got, want) {
				t.Fatalf("%s: got %q, want %q", what, got, want)
			}
		}
		expect("start", func() {}, 16*time.Second, "0 transfer 2", "1 transfer 2", "2 transfer 3", "3 transfer 2")
		trips := all[0].m.RoundTrips()
		for _, trip := range trips {
			if over := trip.Duration - d.between(trip.From, trip.To); over < 0 || over > time.Millisecond {
				t.Errorf("measured %+v", trip)
			}
		}
		if len(trips) != 3 || trips[1].FromName != "node1" || trips[1].ToName != "node3" {
			t.Errorf("round trips %+v", trips)
		}
		expect("load on node 2", func() { loaded = true }, 10*time.Minute)
		expect("a short detour", func() { d, loaded = triangle(45, 50, 200), false }, 20*time.Second)
		expect("its end", func() { d = triangle(45, 50, 7) }, 2*time.Minute)
		expect("node 2 moves away", func() { d = triangle(45, 7, 50) }, 55*time.Second, "0 transfer 1", "1 transfer 3", "3 transfer 1")
		if _, err := all[0].m.Transfer(t.Context(), new(cluster.Directory), "node2"); err != nil {
			t.Fatal(err)
		}
		expect("the operator's choice", func() {}, pinTime-time.Second, "0 transfer 2")
		expect("its end", func() {}, 15*time.Second, "0 transfer 1")
		expect("equal distances", func() { d = triangle(7, 7, 7) }, 2*time.Minute, "1 transfer 2")
	})
}

func TestRoundTripsGolden(t *testing.T) {
	const golden = `{"node":"01aabbcc000000000000000000000000","name":"","version":"","level":0,"groups":null,` +
		`"round_trips":{"02aabbcc000000000000000000000000":7000000}}`
	want := NodeReport{Node: nid(1), RoundTrips: map[cluster.NodeID]time.Duration{nid(2): 7 * time.Millisecond}}
	if b, err := json.Marshal(want); err != nil || string(b) != golden {
		t.Errorf("encoded %s, %v", b, err)
	}
	var got NodeReport
	if err := json.Unmarshal([]byte(golden), &got); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("decoded %+v, %v", got, err)
	}
}
