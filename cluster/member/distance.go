package member

import (
	"cmp"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
)

// A round trip is the shortest poll of a member within roundTripWindow. Load and dials
// only lengthen single polls, so they do not count as distance.
const (
	roundTripWindow = 30 * time.Second
	// minPolls is how many polls the window must hold before polling slows to restTick.
	minPolls = 4
)

// Two nodes are equally near if their round trips to a majority differ by at most the
// larger of these margins. A leader is allowed twice as much, which prevents flapping.
const (
	nearMargin  = 2 * time.Millisecond
	nearPercent = 15
)

func computeMargin(roundTrip time.Duration) time.Duration {
	return max(nearMargin, roundTrip*nearPercent/100)
}

// unmeasured stands for a round trip that no node reports. It exceeds every real one.
const unmeasured = time.Hour

// poll is one answered call to a member.
type poll struct {
	at   time.Time
	took time.Duration
}

// RoundTrip is the round trip between two nodes. From has the smaller name.
type RoundTrip struct {
	From, To         cluster.NodeID
	FromName, ToName string
	Duration         time.Duration
}

// noteRoundTrips adds the polls that returned reports to the window, and publishes the
// round trips. It reports whether polling may slow down. A slow poll forbids that: only
// further polls can distinguish load from a longer route.
func (m *Manager) noteRoundTrips(o *observations, reports map[cluster.NodeID]NodeReport) (enough bool) {
	now := time.Now()
	if o.polls == nil {
		o.polls = map[cluster.NodeID][]poll{}
	}
	for id, r := range reports {
		if id != m.Self {
			o.polls[id] = append(o.polls[id], poll{now, r.took})
		}
	}
	enough = true
	own := map[cluster.NodeID]time.Duration{}
	for id, polls := range o.polls {
		polls = slices.DeleteFunc(polls, func(p poll) bool { return now.Sub(p.at) >= roundTripWindow })
		if len(polls) == 0 {
			delete(o.polls, id)
			continue
		}
		o.polls[id] = polls
		own[id] = slices.MinFunc(polls, func(a, b poll) int { return cmp.Compare(a.took, b.took) }).took
		_, answered := reports[id]
		wasSlow := polls[len(polls)-1].took > own[id]+computeMargin(own[id])
		if answered && (len(polls) < minPolls || wasSlow) {
			enough = false
		}
	}
	all := ListRoundTrips(reports)
	m.ownRoundTrips.Store(&own)
	m.allRoundTrips.Store(&all)
	return enough
}

// RoundTrips returns ListRoundTrips of the last poll, which is a few seconds old at most.
// The caller must not change the result.
func (m *Manager) RoundTrips() []RoundTrip {
	if all := m.allRoundTrips.Load(); all != nil {
		return *all
	}
	return nil
}

// ListRoundTrips returns the round trip between each pair of the reporting nodes, sorted
// by their names. A pair that neither node has measured is missing.
func ListRoundTrips(reports map[cluster.NodeID]NodeReport) (list []RoundTrip) {
	for a, from := range reports {
		for b, to := range reports {
			if d := roundTripBetween(reports, a, b); from.Name < to.Name && d < unmeasured {
				list = append(list, RoundTrip{a, b, from.Name, to.Name, d})
			}
		}
	}
	slices.SortFunc(list, func(x, y RoundTrip) int {
		return cmp.Or(cmp.Compare(x.FromName, y.FromName), cmp.Compare(x.ToName, y.ToName))
	})
	return list
}

// roundTripBetween returns the shorter of two nodes' measurements of each other, so that
// both use the same value.
func roundTripBetween(reports map[cluster.NodeID]NodeReport, a, b cluster.NodeID) time.Duration {
	shortest := unmeasured
	for _, ends := range [][2]cluster.NodeID{{a, b}, {b, a}} {
		if d, ok := reports[ends[0]].RoundTrips[ends[1]]; ok && d >= 0 {
			shortest = min(shortest, d)
		}
	}
	return shortest
}

// majorityRoundTrips returns, for each voter, how long it waits for a majority of the
// voters.
func majorityRoundTrips(voters []Server, reports map[cluster.NodeID]NodeReport) map[cluster.NodeID]time.Duration {
	waits := map[cluster.NodeID]time.Duration{}
	for _, v := range voters {
		trips := []time.Duration{0} // its own vote
		for _, other := range voters {
			if other.Node != v.Node {
				trips = append(trips, roundTripBetween(reports, v.Node, other.Node))
			}
		}
		slices.Sort(trips)
		waits[v.Node] = trips[len(trips)/2]
	}
	return waits
}

// chooseNearest returns the first of the candidates that is about as near to a majority as
// the nearest of them. It also reports whether the present leader is too far to stay.
func chooseNearest(
	candidates []cluster.NodeID, leader cluster.NodeID, waits map[cluster.NodeID]time.Duration,
) (chosen cluster.NodeID, leaderIsFar bool) {
	best := unmeasured
	for _, id := range candidates {
		best = min(best, waits[id])
	}
	margin := computeMargin(best)
	leaderIsFar = waits[leader] > best+2*margin
	for _, id := range candidates {
		if waits[id] <= best+margin || (id == leader && !leaderIsFar) {
			return id, leaderIsFar
		}
	}
	return cluster.NodeID{}, false
}
