package fitness

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/transport"
)

const (
	// A probe is larger than an Ethernet packet. On a node that writes mail it grows beyond a jumbo
	// frame, which also reveals a narrow link. It stays within TCP's initial window (RFC 6928).
	minProbe = 2 << 10
	maxProbe = 12 << 10
	// freshRounds is for how many rounds a report counts.
	freshRounds = 4
	// distanceSpan is how long a link must have been slower before that counts as its distance. It
	// may take twice as long.
	distanceSpan = 5 * time.Minute
	// probation is how long a node gets no group after it was sick. Some faults show only under the
	// load of a leader.
	probation = 2 * time.Minute
	// Under load, a heartbeat may take patienceFactor times the longest recent delay, up to maxPatience.
	// That delay is forgotten by a fiftieth in each round.
	patienceFactor = 10
	maxPatience    = 5 * time.Second
	// overloadDelay is the usual delay of a commit from which the cluster counts as overloaded.
	overloadDelay = 50 * time.Millisecond
	// fullDelay stands for the sync of a full disk. It is far below a failure: if all disks are full,
	// a node that can still commit deletions must replace one that cannot.
	fullDelay = 1500 * time.Millisecond
)

// Members lists the nodes of the cluster, including this one.
type Members struct{ All, Voters []cluster.NodeID }

// Work describes a node's work since it was last measured.
type Work struct {
	// Sync is the time of a sync of the log. Apply is that of applying an entry, or for how long entries
	// have waited without progress. Both are 0 if there was nothing to do.
	Sync, Apply time.Duration
	// Full means that the node cannot store new mail.
	Full bool
	// Bytes is how much it has written to its log.
	Bytes uint64
}

// Host is the node that a Monitor measures.
type Host interface {
	// ListMembers must not wait for the disk or the network.
	ListMembers() Members
	// MeasureWork may block, which then counts as a slow disk. Calls do not overlap. With mustSync,
	// the node syncs its disk even if it is idle.
	MeasureWork(mustSync bool) Work
	// ApplyVerdict is called at the end of each round, and must not block.
	ApplyVerdict(*Verdict)
}

// Findings says what was measured of some nodes, as a clause such as "its disk is full".
type Findings map[cluster.NodeID]string

// Verdict is the result of one round. It must not be changed.
type Verdict struct {
	// Sick has the nodes that a majority of the voters finds too slow to lead.
	Sick Findings
	// Unfit has the nodes that must not lead: the sick ones, and this one if it finds itself too slow.
	// It may be unable to hear the others.
	Unfit Findings
	// Doubtful has the nodes that should get no further groups: they were sick recently, or have
	// had a single long delay.
	Doubtful map[cluster.NodeID]bool
	// Stalled says for how long sick nodes have been unable to commit anything within a second.
	Stalled map[cluster.NodeID]time.Duration
	// Stopped has the nodes whose host refuses connections to the cluster port.
	Stopped map[cluster.NodeID]bool
	// Overloaded means that commits have lately been slow under any leader.
	Overloaded bool
	// Patience is how much longer than usual a healthy node may be silent. It is 0 unless nodes that are
	// not sick have recently been late.
	Patience time.Duration
	// Sync is the time of this node's last measured sync. SlowestSync is the steady time on the slowest
	// node that is not sick, up to a second.
	Sync, SlowestSync time.Duration
}

// IsBusy reports whether the nodes are so loaded that small differences between them mean nothing.
func (v *Verdict) IsBusy() bool { return v.Overloaded || v.Patience >= time.Second }

// Monitor measures one node and judges all. Its methods are safe for concurrent use.
type Monitor struct {
	peers   cluster.Peers
	verdict atomic.Pointer[Verdict]

	mu       sync.Mutex
	own      *report // replaced in each round
	members  map[cluster.NodeID]*member
	slow     Findings  // this node's opinion
	work     Work      // the last result of Host.MeasureWork
	working  time.Time // when its running call began, or zero
	lastSync time.Duration
	// usualDelay is the moving average of the delay under the best leader.
	usualDelay time.Duration
}

// member is what a Monitor keeps about one run of a node.
type member struct {
	report    *report // nil until it has sent one
	reportAge int     // in rounds
	lastSick  time.Time
	stalled   time.Time // since when, or zero

	calling    time.Time     // when the running probe began, or zero
	lastCall   millis        // the time of the last probe that has ended
	isRefusing bool          // that probe found its port closed
	peak       time.Duration // its longest recent delay; for this node, that of the CPU
	delays     series
	shortest   cluster.RecentMin
}

func newMember() *member { return &member{shortest: cluster.RecentMin{Span: distanceSpan}} }

// New returns a Monitor and registers its method with peers.
func New(peers cluster.Peers) *Monitor {
	m := &Monitor{peers: peers, own: &report{Run: rand.Uint32()}, members: map[cluster.NodeID]*member{}}
	m.verdict.Store(new(Verdict))
	peers.Handle(cluster.MethodProbe, m.handleProbe)
	return m
}

// Verdict returns the result of the last round.
func (m *Monitor) Verdict() *Verdict { return m.verdict.Load() }

// Run runs a round in each interval. It returns when ctx and its measurements have ended.
func (m *Monitor) Run(ctx context.Context, host Host, interval time.Duration) {
	var measurements sync.WaitGroup
	defer measurements.Wait()
	for {
		pause := cluster.Until(time.Now(), interval)
		due := time.Now().Add(pause)
		if !cluster.Sleep(ctx, pause) {
			return
		}
		verdict := m.finishRound(host.ListMembers(), time.Since(due))
		m.verdict.Store(verdict)
		host.ApplyVerdict(verdict)
		m.startMeasurements(ctx, host, &measurements)
	}
}

// startMeasurements starts each measurement that is not still running.
func (m *Monitor) startMeasurements(ctx context.Context, host Host, running *sync.WaitGroup) {
	m.mu.Lock()
	defer m.mu.Unlock()
	own := m.own
	size := m.chooseProbeSize()
	for id, peer := range m.members {
		if id != m.peers.Self() && peer.calling.IsZero() {
			peer.calling = time.Now()
			running.Go(func() { m.probeMember(ctx, id, peer, own, size) })
		}
	}
	if m.working.IsZero() {
		m.working = time.Now()
		mustSync := m.isAnyDiskSlow()
		running.Go(func() { m.recordWork(host.MeasureWork(mustSync)) })
	}
}

// chooseProbeSize returns the bytes of the next probes. After a late one they have the full size, because
// a message suffers more from packet loss than a small probe does. mu is held.
func (m *Monitor) chooseProbeSize() int {
	isLate := func(delay millis) bool { return delay < failed && delay.toDuration() > longWindow.margin }
	for _, l := range m.own.Links {
		if slices.ContainsFunc(l.Delays, isLate) {
			return maxProbe
		}
	}
	return int(min(minProbe+m.work.Bytes/4, maxProbe))
}

// isAnyDiskSlow reports whether idle nodes must sync too, so that their disks can be compared. mu is
// held.
func (m *Monitor) isAnyDiskSlow() bool {
	reports := m.listFreshReports()
	for _, r := range reports {
		if r.Disk.getRound(0).toDuration() > longWindow.margin {
			return len(reports) > 1
		}
	}
	return false
}

func (m *Monitor) recordWork(w Work) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.work = w
	m.working = time.Time{}
	m.lastSync = cmp.Or(w.Sync, m.lastSync)
}

// probeMember times one exchange of reports. Its error needs no log line, because it is the result.
func (m *Monitor) probeMember(ctx context.Context, id cluster.NodeID, peer *member, own *report, size int) {
	err := m.exchangeReports(ctx, id, own, size)
	m.mu.Lock()
	defer m.mu.Unlock()
	took := time.Since(peer.calling)
	peer.calling = time.Time{}
	peer.isRefusing = errors.Is(err, syscall.ECONNREFUSED)
	if err != nil {
		peer.lastCall = failed
		return
	}
	// The first probe on a connection includes the handshake.
	if shortest, ok := peer.shortest.Get(); ok && peer.lastCall != failed {
		peer.peak = max(peer.peak, took-shortest)
	}
	peer.lastCall = toMillis(took)
	peer.shortest.Record(took)
}

func (m *Monitor) exchangeReports(ctx context.Context, id cluster.NodeID, own *report, size int) error {
	request, err := own.encode(size)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, cluster.CallTimeout+m.Verdict().Patience)
	defer cancel()
	response, err := m.peers.Call(ctx, id, cluster.MethodProbe, request)
	if err != nil {
		return err
	}
	if err := m.recordReport(id, response); err != nil {
		return err
	}
	if lanes, ok := m.peers.(laneChecker); ok {
		if err := lanes.CheckLanes(id); err != nil {
			return fmt.Errorf("open a connection: %v", err) // not wrapped, because the node has not stopped
		}
	}
	return nil
}

// laneChecker is a network that sends bodies on other connections than probes. A commit needs those too.
type laneChecker interface {
	CheckLanes(cluster.NodeID) error
}

var _ laneChecker = (*transport.Transport)(nil)

func (m *Monitor) handleProbe(_ context.Context, from cluster.NodeID, request []byte) ([]byte, error) {
	if err := m.recordReport(from, request); err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.own.encode(0)
}

// recordReport keeps the report of a member. A node that has restarted is not blamed for the time in
// which it was down.
func (m *Monitor) recordReport(from cluster.NodeID, encoded []byte) error {
	r, err := decodeReport(encoded)
	if err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	peer := m.members[from]
	if peer == nil {
		return nil // this node does not know of it yet
	}
	if peer.report == nil || peer.report.Run != r.Run {
		peer = newMember()
		m.members[from] = peer
	} else if r.Round < peer.report.Round {
		return nil // a later report has overtaken it
	}
	peer.report = r
	peer.reportAge = 0
	return nil
}

// finishRound adds the measurements to this node's report, and judges all nodes. cpuWait is how late
// the round has begun.
func (m *Monitor) finishRound(members Members, cpuWait time.Duration) *Verdict {
	m.mu.Lock()
	defer m.mu.Unlock()
	disk := max(m.work.Sync, measureAge(m.working))
	if m.work.Full {
		disk = max(disk, fullDelay)
	}
	m.own = &report{
		Run:   m.own.Run,
		Round: m.own.Round + 1,
		Disk:  m.own.Disk.addRound(toMillis(disk)),
		Apply: m.own.Apply.addRound(toMillis(m.work.Apply)),
		CPU:   m.own.CPU.addRound(toMillis(cpuWait)),
		Full:  m.work.Full,
		Links: map[cluster.NodeID]link{},
	}
	maps.DeleteFunc(m.members, func(id cluster.NodeID, _ *member) bool { return !slices.Contains(members.All, id) })
	for _, id := range members.All {
		peer := m.members[id]
		if peer == nil {
			m.members[id] = newMember()
			continue
		}
		peer.peak -= peer.peak / 50
		if id == m.peers.Self() {
			peer.peak = max(peer.peak, min(cpuWait, maxPatience))
		} else {
			m.own.Links[id] = peer.finishRound()
		}
	}

	c := &comparison{window: shortWindow, voters: members.Voters, reports: m.listFreshReports()}
	if followers := len(c.voters) / 2; followers > 0 {
		best := min(c.estimateBestLeader(c.voters, followers), 4*overloadDelay)
		m.usualDelay += (best - m.usualDelay) / (2 * keptRounds)
	}
	c.isOverloaded = m.usualDelay > overloadDelay
	m.slow = c.findSlowNodes(members.All, m.slow)
	m.own.Slow = slices.Collect(maps.Keys(m.slow))
	return m.makeVerdict(c)
}

// finishRound adds the last probe, or the running one if that takes longer, to the member's link.
func (p *member) finishRound() link {
	p.reportAge++
	shortest, _ := p.shortest.Get()
	distance := toMillis(min(shortest, cluster.MaxRoundTrip))
	delay := max(p.lastCall, toMillis(measureAge(p.calling)))
	if delay < failed {
		delay -= min(delay, distance)
	}
	p.delays = p.delays.addRound(delay)
	return link{Distance: distance, Delays: p.delays}
}

// measureAge returns the time since begun, or 0 if begun is zero.
func measureAge(begun time.Time) time.Duration {
	if begun.IsZero() {
		return 0
	}
	return time.Since(begun)
}

// listFreshReports returns the reports that still count, including this node's. mu is held.
func (m *Monitor) listFreshReports() map[cluster.NodeID]*report {
	reports := map[cluster.NodeID]*report{m.peers.Self(): m.own}
	for id, peer := range m.members {
		if peer.report != nil && peer.reportAge <= freshRounds {
			reports[id] = peer.report
		}
	}
	return reports
}

// makeVerdict combines this node's opinion with those of the other voters. mu is held.
func (m *Monitor) makeVerdict(c *comparison) *Verdict {
	v := &Verdict{
		Overloaded: c.isOverloaded,
		Sick:       Findings{},
		Doubtful:   map[cluster.NodeID]bool{},
		Stalled:    map[cluster.NodeID]time.Duration{},
		Stopped:    map[cluster.NodeID]bool{},
		Sync:       m.lastSync,
	}
	short := c.withWindow(shortWindow)
	strict := c.withWindow(strictWindow)
	for id, peer := range m.members {
		if m.slow[id] != "" && countVotes(id, c.voters, c.reports) > len(c.voters)/2 {
			v.Sick[id] = m.slow[id]
			peer.lastSick = time.Now()
			peer.peak = 0
		}
		if r := c.reports[id]; r != nil && !r.Full && v.Sick[id] == "" {
			v.SlowestSync = max(v.SlowestSync, min(shortWindow.estimateLow(r.Disk), time.Second))
		}
		v.Stopped[id] = peer.isRefusing
		// The usual timeout already allows for a delay of one beat.
		v.Patience = max(v.Patience, min(patienceFactor*peer.peak-cluster.Beat, maxPatience))
		if v.Sick[id] != "" && short.judgeCommit(id) != "" {
			peer.stalled = cmp.Or(peer.stalled, time.Now())
			v.Stalled[id] = time.Since(peer.stalled)
		} else {
			peer.stalled = time.Time{}
		}
		if time.Since(peer.lastSick) < probation || strict.judgeCommit(id) != "" {
			v.Doubtful[id] = true
		}
	}

	v.Unfit = maps.Clone(v.Sick)
	self := m.peers.Self()
	short.trustsUnknown = true
	short.margin += v.Patience / 2
	if finding := cmp.Or(m.slow[self], short.judgeCommit(self)); finding != "" {
		v.Unfit[self] = finding
	}
	return v
}

// countVotes returns how many voters find a node too slow.
func countVotes(id cluster.NodeID, voters []cluster.NodeID, reports map[cluster.NodeID]*report) (votes int) {
	for _, voter := range voters {
		if r := reports[voter]; r != nil && slices.Contains(r.Slow, id) {
			votes++
		}
	}
	return votes
}
