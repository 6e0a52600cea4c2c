package distance

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/bench/perf/peers"
	"altmail.se/altmail/bench/perf/report"
)

// The servers.
const (
	altmail = "altmail"
	dovecot = "Dovecot"
)

// The round trip times at which the targets hold.
const (
	defaultRTT = 20 * time.Millisecond
	tripsRTT   = 40 * time.Millisecond
)

var (
	seconds = report.Metric{Name: "seconds", Title: "s", Digits: 3}
	millis  = report.Metric{Name: "ms", Title: "ms", Digits: 1}
	trips   = report.Metric{Name: "round_trips", Title: "round trips", Digits: 1}
	groups  = report.Metric{Name: "groups", Title: "groups"}
)

// part is one table of the report.
type part struct {
	name, title string
	setups      []setup // in the order of each round
	accounts    int     // that a server needs, if more than one
	works       []report.Work
	columns     []string // if they are not the labels of the setups
	ratios      [][2]string
	targets     []report.Target
	// prepare, if set, waits until the server can be measured.
	prepare func(ctx context.Context, s *server) error
	// measure returns one run for each cell. A run without a Peer belongs to the setup.
	measure func(ctx context.Context, s *server, trial string) ([]report.Run, error)
}

// setup is a server as a part uses it.
type setup struct {
	label, program string
	rtt            lab.RTT
}

// listSetups returns altmail with its nodes rtt apart, and the other programs.
func listSetups(rtt lab.RTT, others ...string) []setup {
	out := []setup{{altmail, altmail, rtt}}
	for _, program := range others {
		out = append(out, setup{program, program, nil})
	}
	return out
}

// listColumns returns the peers of the part's table.
func (p *part) listColumns() (columns []string) {
	if p.columns != nil {
		return p.columns
	}
	for _, s := range p.setups {
		columns = append(columns, s.label)
	}
	return columns
}

func (p *part) addWork(action, title string, m report.Metric) {
	p.works = append(p.works, report.Work{Name: p.name + "." + action, Title: title, Metrics: []report.Metric{m}})
}

// addTarget adds a target for the work that was added last. Without against, the limit
// is absolute.
func (p *part) addTarget(text, peer, against string, limit float64) {
	w := p.works[len(p.works)-1]
	p.targets = append(p.targets, report.Target{
		Text:    text,
		Peer:    peer,
		Work:    w.Name,
		Metric:  w.Metrics[0],
		Against: against,
		Limit:   limit,
	})
}

// newRuns converts the times that belong to the part's works into multiples of unit.
func (p *part) newRuns(peer string, t times, unit time.Duration) (runs []report.Run) {
	for _, w := range p.works {
		if d, ok := t[w.Name[len(p.name)+1:]]; ok {
			runs = append(runs, newRun(peer, w, float64(d)/float64(unit)))
		}
	}
	return runs
}

func newRun(peer string, w report.Work, v float64) report.Run {
	return report.Run{Peer: peer, Work: w.Name, Values: map[string]float64{w.Metrics[0].Name: v}}
}

// listParts returns all parts in the order of a run. The cities come last, so that their
// leaders can settle meanwhile.
func (o *Options) listParts() []*part {
	return []*part{o.followerPart(), o.tripsPart(), o.clientPart(), o.localPart(), o.smtpPart(), o.citiesPart()}
}

// scaleCount returns the number of commands or messages to use instead of n.
func (o *Options) scaleCount(n int) int {
	if o.Quick {
		return max(2, n/20)
	}
	return n
}

func (o *Options) hasDefaultRTT() bool { return slices.Equal(o.RTT, lab.RTT{defaultRTT}) }

// addUpload adds the upload by mbsync to a part, and returns the function that times it.
func (o *Options) addUpload(p *part) func(context.Context, *server, trial) (times, error) {
	folders := o.scaleCount(20)
	perFolder := o.scaleCount(25)
	p.addWork("mbsync", fmt.Sprintf("mbsync uploads %d messages into %d new folders", folders*perFolder, folders), seconds)
	return func(ctx context.Context, s *server, t trial) (times, error) {
		if !o.hasMbsync {
			return nil, nil
		}
		t.name += "m"
		return t.timeUpload(ctx, s.dir, folders, perFolder)
	}
}

// addPipelined adds the large batches to a part. It calls afterWrite after STORE and APPEND.
func (o *Options) addPipelined(p *part, afterWrite func()) batches {
	n := batches{folders: o.scaleCount(40), appends: o.scaleCount(200), moves: o.scaleCount(50)}
	p.addWork("store", fmt.Sprintf("%d pipelined UID STORE", n.appends), seconds)
	afterWrite()
	p.addWork("append", fmt.Sprintf("%d pipelined APPEND", n.appends), seconds)
	afterWrite()
	p.addWork("status", fmt.Sprintf("%d pipelined STATUS", n.folders), seconds)
	p.addWork("move", fmt.Sprintf("%d pipelined UID MOVE", n.moves), seconds)
	return n
}

var speedRatios = [][2]string{{altmail, dovecot}}

func (o *Options) followerPart() *part {
	p := &part{
		name:   "follower",
		title:  fmt.Sprintf("Seconds at a follower, nodes %s apart, client beside the server", o.RTT),
		setups: listSetups(o.RTT, dovecot),
		ratios: speedRatios,
	}
	upload := o.addUpload(p)
	n := o.addPipelined(p, func() {})
	p.measure = func(ctx context.Context, s *server, name string) ([]report.Run, error) {
		t := s.newTrial(name, s.findFollower())
		uploaded, err := upload(ctx, s, t)
		if err != nil {
			return nil, err
		}
		took, err := t.timeBatches(ctx, n)
		return append(p.newRuns("", uploaded, time.Second), p.newRuns("", took, time.Second)...), err
	}
	return p
}

func (o *Options) clientPart() *part {
	p := &part{
		name:   "client",
		title:  fmt.Sprintf("Seconds at a follower, nodes %s apart, client %s from the server", o.RTT, lab.RTT{o.ClientRTT}),
		setups: listSetups(o.RTT, dovecot),
		ratios: speedRatios,
	}
	upload := o.addUpload(p)
	if o.hasDefaultRTT() && o.ClientRTT == defaultRTT {
		p.addTarget("≤ 1.5 × Dovecot", altmail, dovecot, 1.5)
	}
	p.measure = func(ctx context.Context, s *server, name string) ([]report.Run, error) {
		far, stop, err := s.target.AtDistance(o.ClientRTT)
		if err != nil {
			return nil, err
		}
		node := s.findFollower()
		t := s.newTrial(name, node)
		t.farIMAPS = far.IMAP.Addrs[node]
		took, err := upload(ctx, s, t)
		return p.newRuns("", took, time.Second), errors.Join(err, stop())
	}
	return p
}

func (o *Options) localPart() *part {
	p := &part{
		name:   "local",
		title:  "Seconds at a follower, without any delay",
		setups: listSetups(nil, dovecot),
		ratios: speedRatios,
	}
	n := o.addPipelined(p, func() { p.addTarget("≤ Dovecot", altmail, dovecot, 1) })
	p.measure = func(ctx context.Context, s *server, name string) ([]report.Run, error) {
		took, err := s.newTrial(name, s.findFollower()).timeBatches(ctx, n)
		return p.newRuns("", took, time.Second), err
	}
	return p
}

// singles are the actions of timeSingles, with their targets in round trips.
var singles = []struct {
	action, title string
	limit         float64
}{
	{"login", "connect and log in again", 1.5},
	{"select", "SELECT", 1.4},
	{"store1", "one STORE", 1.6},
	{"append1", "one APPEND to the selected mailbox", 1.6},
	{"deliver", "one SMTP delivery", 1.6},
}

// repeats is how often timeSingles does each action.
const repeats = 7

func (o *Options) tripsPart() *part {
	rtt := lab.RTT{tripsRTT}
	p := &part{
		name:   "trips",
		title:  fmt.Sprintf("Round trips between nodes at the worst of three nodes, %s apart", rtt),
		setups: listSetups(rtt),
	}
	add := func(action, title string, limit float64) {
		p.addWork(action, title, trips)
		p.addTarget(fmt.Sprint("≤ ", limit), altmail, "", limit)
	}
	for _, a := range singles {
		add(a.action, a.title, a.limit)
	}
	n := batches{folders: o.scaleCount(20), moves: o.scaleCount(30), fetches: o.scaleCount(30), selected: true}
	n.appends = n.moves + n.fetches
	add("status", fmt.Sprintf("%d pipelined STATUS", n.folders), 2.5)
	add("create", fmt.Sprintf("%d pipelined CREATE", n.folders), 6)
	add("append", fmt.Sprintf("%d pipelined APPEND to the selected mailbox", n.appends), 8)
	add("store", fmt.Sprintf("%d pipelined STORE", n.appends), 6)
	add("move", fmt.Sprintf("%d pipelined MOVE", n.moves), 6)
	add("fetch", fmt.Sprintf(`%d pipelined FETCH that set \Seen`, n.fetches), 6)
	p.measure = func(ctx context.Context, s *server, name string) ([]report.Run, error) {
		worst := times{}
		for node := range s.cluster.Nodes {
			t := s.newTrial(name, node)
			took, err := t.timeSingles(ctx, o.scaleCount(repeats))
			if err != nil {
				return nil, err
			}
			more, err := t.timeBatches(ctx, n)
			if err != nil {
				return nil, err
			}
			maps.Copy(took, more)
			for action, d := range took {
				worst[action] = max(worst[action], d)
			}
		}
		return p.newRuns("", worst, tripsRTT), nil
	}
	return p
}

func (o *Options) smtpPart() *part {
	p := &part{
		name:     "smtp",
		title:    "Deliveries per second, spread over the nodes",
		accounts: o.scaleCount(peers.DefaultAccounts),
	}
	near := fmt.Sprintf("%s at %s", altmail, lab.RTT(nil))
	far := fmt.Sprintf("%s at %s", altmail, o.RTT)
	p.setups = []setup{{near, altmail, nil}, {far, altmail, o.RTT}}
	p.ratios = [][2]string{{far, near}}
	connections := o.scaleCount(64)
	p.addWork("deliver", fmt.Sprintf("%d SMTP connections", connections), report.Rate)
	if o.hasDefaultRTT() {
		p.addTarget("≥ 0.8 × 0 ms", far, near, 0.8)
	}
	p.measure = func(ctx context.Context, s *server, name string) ([]report.Run, error) {
		t := *s.target
		t.Delivery = load.Delivery{Proto: load.SMTP}
		t.DataDirs = nil
		for _, n := range s.cluster.Nodes {
			t.Delivery.Addrs = append(t.Delivery.Addrs, n.SMTP)
		}
		r, err := measureDeliveries(ctx, &t, name, connections, connections*o.scaleCount(100))
		if err != nil {
			return nil, err
		}
		run := newRun("", p.works[0], r.Rate)
		run.Values[report.P50.Name] = r.Latency.P50
		run.Values[report.CPU.Name] = r.CPU.ServerPerOp * 1000
		run.Values[report.ClientShare.Name] = r.CPU.ClientShare // with the relays
		return []report.Run{run}, nil
	}
	return p
}

// findFarNode returns the node outside the nearest pair, and its shortest round trip.
func findFarNode(rtt lab.RTT) (node int, nearest time.Duration) {
	node = 2 - slices.Index(rtt, slices.Min(rtt))
	return node, min(rtt.Between(node, (node+1)%3), rtt.Between(node, (node+2)%3))
}

func (o *Options) citiesPart() *part {
	far, farRTT := findFarNode(o.Cities)
	p := &part{
		name:    "cities",
		title:   fmt.Sprintf("Leaders, and milliseconds at each node, with the pairs 1-2, 1-3 and 2-3 %s apart", o.Cities),
		setups:  []setup{{altmail, altmail, o.Cities}},
		columns: []string{"node1", "node2", "node3"},
	}
	p.columns[far] += " (far)"
	p.addWork("directory", "leads the directory", groups)
	p.addTarget("0 at the far node", p.columns[far], "", 0)
	p.addWork("mail", "mail groups that it leads", groups)
	p.addTarget("0 at the far node", p.columns[far], "", 0)
	for _, a := range singles {
		p.addWork(a.action, a.title, millis)
		for node, column := range p.columns {
			if node != far {
				p.addTarget(fmt.Sprintf("≤ %s at the near nodes", lab.RTT{farRTT}), column, "", farRTT.Seconds()*1000)
			}
		}
	}
	p.prepare = func(ctx context.Context, s *server) error { return s.awaitNearLeaders(ctx, far, o.Settle) }
	p.measure = func(ctx context.Context, s *server, name string) (runs []report.Run, err error) {
		for node, column := range p.columns {
			var led [2]float64 // the directory, which is group 0, and mail groups
			for group, leader := range s.leaders {
				if leader == s.cluster.Nodes[node] {
					led[min(group, 1)]++
				}
			}
			took, err := s.newTrial(name, node).timeSingles(ctx, o.scaleCount(repeats))
			if err != nil {
				return nil, err
			}
			runs = append(runs, newRun(column, p.works[0], led[0]), newRun(column, p.works[1], led[1]))
			runs = append(runs, p.newRuns(column, took, time.Millisecond)...)
		}
		return runs, nil
	}
	return p
}
