package failover

import (
	"context"
	"regexp"
	"slices"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster"
)

// statusEvery is the pause between two requests for the status.
const statusEvery = time.Second

// sickCode is the condition of a node that the cluster takes for sick.
const sickCode = "node_sick"

// status is a part of the admin API's ClusterStatusResponse.
type status struct {
	Nodes  []struct{ ID, Name string }
	Groups []struct {
		Group  uint32
		Leader string
		Term   uint64 `json:",string"`
	}
	Problems, Warnings []string
	Conditions         []lab.Condition
}

func readStatus(ctx context.Context, n *lab.Node) (*status, error) {
	var s status
	return &s, n.CallAdmin(ctx, "ClusterStatus", nil, &s)
}

// findLeader returns the name of a group's leader, or "" if it has none.
func (s *status) findLeader(group uint32) string {
	for _, g := range s.Groups {
		for _, n := range s.Nodes {
			if g.Group == group && g.Leader == n.ID {
				return n.Name
			}
		}
	}
	return ""
}

// Observed is what the status showed during a measurement. Its times are seconds since the beginning.
type Observed struct {
	// Elections is the number of new terms in all groups. It includes those that no status showed.
	Elections  uint64      `json:"elections"`
	Leaders    []NewLeader `json:"leaders"`
	Complaints []Complaint `json:"complaints"`
	Sick       bool        `json:"sick"` // some node was called sick
}

// NewLeader is the first sight of a group's leader in a new term.
type NewLeader struct {
	At    float64 `json:"at_s"`
	Group uint32  `json:"group"`
	Term  uint64  `json:"term"`
	Node  string  `json:"node"`
}

// Complaint is the first sight of a problem or warning.
type Complaint struct {
	At   float64 `json:"at_s"`
	Text string  `json:"text"`
}

// observer finds the news in a sequence of statuses.
type observer struct {
	Observed
	terms    map[uint32]uint64 // the highest of each group
	ledTerms map[uint32]uint64 // the highest in which it had a leader
	known    map[string]bool   // the complaints without their figures
}

// newObserver returns an observer for which nothing in a first status is news.
func newObserver(first *status) *observer {
	o := &observer{terms: map[uint32]uint64{}, ledTerms: map[uint32]uint64{}, known: map[string]bool{}}
	o.addStatus(first, 0)
	o.Observed = Observed{}
	return o
}

// figure matches a number or duration, but not the digit in a node's name.
var figure = regexp.MustCompile(`\b\d[\w.]*`)

func (o *observer) addStatus(s *status, at float64) {
	for _, g := range s.Groups {
		if g.Term > o.terms[g.Group] {
			o.Elections += g.Term - o.terms[g.Group]
			o.terms[g.Group] = g.Term
		}
		if g.Leader != "" && g.Term > o.ledTerms[g.Group] {
			o.Leaders = append(o.Leaders, NewLeader{At: at, Group: g.Group, Term: g.Term, Node: s.findLeader(g.Group)})
			o.ledTerms[g.Group] = g.Term
		}
	}
	for _, c := range s.Conditions {
		o.Sick = o.Sick || c.Code == sickCode
	}
	for _, text := range slices.Concat(s.Problems, s.Warnings) {
		key := figure.ReplaceAllString(text, "")
		if !o.known[key] {
			o.Complaints = append(o.Complaints, Complaint{At: at, Text: text})
			o.known[key] = true
		}
	}
}

// watchStatus polls a node's status until end, and returns what has changed since the last one that
// the observer had seen before.
func (o *observer) watchStatus(ctx context.Context, n *lab.Node, begin, end time.Time) (Observed, error) {
	work, cancel := context.WithDeadline(ctx, end)
	defer cancel()
	return o.watchUntilDone(ctx, work, n, begin)
}

// watchUntilDone is like watchStatus, but reads the last status when work has ended.
func (o *observer) watchUntilDone(ctx, work context.Context, n *lab.Node, begin time.Time) (Observed, error) {
	o.Observed = Observed{}
	for working := true; working; {
		working = cluster.Sleep(work, statusEvery)
		s, err := readStatus(ctx, n)
		if err != nil {
			return o.Observed, err
		}
		o.addStatus(s, time.Since(begin).Seconds())
	}
	return o.Observed, nil
}
