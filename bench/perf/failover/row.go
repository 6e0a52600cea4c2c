package failover

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/bench/lab"
)

// These are the seconds within which the service must recover from one sick node (P12).
const (
	acceptWithin = 10
	usualWithin  = 30
	leaveWithin  = 30
)

const (
	// A probe is slow if it fails, or takes longer than slowFactor times the usual latency plus slowMargin.
	slowFactor = 1.5
	slowMargin = 20 * time.Millisecond
	// The latency is usual while at most maxSlow of any windowSize consecutive probes are slow.
	windowSize = 20
	maxSlow    = 5
	// lastMoments is the end of a failure. A probe that begins then has no time to show its latency.
	lastMoments = 2 * time.Second
)

// Wait is the time from the beginning of a failure to an event.
type Wait struct {
	Seconds float64 `json:"seconds"`
	// Never is set if the event did not happen. Seconds is then the duration of the failure.
	Never bool `json:"never,omitempty"`
}

// String returns the seconds, as in "1.2" or "> 45".
func (w Wait) String() string {
	if w.Never {
		return fmt.Sprintf("> %.0f", w.Seconds)
	}
	return fmt.Sprintf("%.1f", w.Seconds)
}

func (w Wait) exceeds(seconds float64) bool { return w.Never || w.Seconds > seconds }

// extendTo makes the wait last at least until a moment. The end of the failure stands for never.
func (w *Wait) extendTo(at time.Time, p period) {
	if !at.Before(p.end) {
		w.Never = true
		at = p.end
	}
	w.Seconds = max(w.Seconds, at.Sub(p.begin).Seconds())
}

// Row holds the figures of one failure in one role. Its JSON fields are never removed or renamed.
type Row struct {
	Failure  string    `json:"failure"`
	Text     string    `json:"text"`
	Disables bool      `json:"disables"` // the clients must leave
	Role     string    `json:"role"`
	Node     string    `json:"node"`
	Begin    time.Time `json:"begin"`
	Observed

	// Accept ends when both healthy nodes have accepted a small and a large message. LaterGap is the
	// longest time after that in which one of them accepted none of one size.
	Accept   Wait    `json:"accept"`
	LaterGap float64 `json:"later_gap_s"`
	// Usual ends when all kinds of probes have their usual latency at both healthy nodes for good.
	Usual Wait `json:"usual"`
	// Busy is set if the usual latency is so high that it would hide a slow node.
	Busy bool `json:"busy,omitempty"`
	// Probes has the latencies for each kind of probe.
	Probes map[string]*Latency `json:"probes"`

	// Left ends when all clients of the sick node are in IDLE at a healthy one.
	Left Wait `json:"left"`
	// Stayed counts the clients that are in IDLE at the sick node at the end.
	Stayed int `json:"stayed"`
	// Unnoticed is the longest time for which any client did not know of an acknowledged message.
	Unnoticed float64 `json:"unnoticed_s"`
	// Dropped counts the sessions that ended at healthy nodes.
	Dropped int `json:"dropped"`
	// Refused and RefusedAtSick count the crowd's refused logins at the healthy nodes and at the sick one.
	Refused       int `json:"refused_logins"`
	RefusedAtSick int `json:"refused_logins_at_sick"`

	// Acknowledged counts the messages that were checked afterwards. It is 0 if that check failed.
	Acknowledged int `json:"acknowledged"`
	Lost         int `json:"lost"`
}

// Latency describes one kind of probe, in milliseconds. A failed probe counts as probeTimeout.
type Latency struct {
	// Usual is the median before the failure at the slowest node, because any node may be a follower later.
	Usual int64 `json:"usual_ms"`
	// Healthy and Sick are the medians of the last ten seconds, at the slower healthy node and at the sick one.
	Healthy int64 `json:"healthy_ms"`
	Sick    int64 `json:"sick_ms"`
	// Timeline has the slowest probe at a healthy node for each second of the failure.
	Timeline []int64 `json:"timeline_ms"`
}

// addProbes computes the figures that come from the probes.
func (r *Row) addProbes(all []*series, p period) error {
	r.Probes = map[string]*Latency{}
	usual := map[string]time.Duration{}
	judged := period{begin: p.begin, end: p.end.Add(-lastMoments)}
	for _, s := range all {
		median := findMedian(s.selectSamples(period{end: p.begin}))
		if median == probeTimeout {
			return fmt.Errorf("the probe %q fails at %s before the failure", s.kind, s.node.Name)
		}
		usual[s.kind] = max(usual[s.kind], median)
		r.Probes[s.kind] = &Latency{Usual: usual[s.kind].Milliseconds()}
	}
	for _, s := range all {
		latency := r.Probes[s.kind]
		samples := s.selectSamples(judged)
		final := findMedian(samples[max(0, len(samples)-windowSize):]).Milliseconds()
		if s.node == p.node {
			latency.Sick = final
			continue
		}
		latency.Healthy = max(latency.Healthy, final)
		latency.addToTimeline(samples, p)
		r.Usual.extendTo(findRecovery(samples, usual[s.kind], p), p)
		if s.kind != imapRead {
			first, gap := findGaps(s.selectSamples(p), p)
			r.Accept.extendTo(first, p)
			r.Usual.extendTo(first, p)
			r.LaterGap = max(r.LaterGap, gap.Seconds())
		}
	}
	return nil
}

func (l *Latency) addToTimeline(samples []*sample, p period) {
	for _, s := range samples {
		second := int(s.begin.Sub(p.begin) / time.Second)
		for len(l.Timeline) <= second {
			l.Timeline = append(l.Timeline, 0)
		}
		l.Timeline[second] = max(l.Timeline[second], s.measureLatency().Milliseconds())
	}
}

// selectSamples returns the probes that began in a period.
func (s *series) selectSamples(p period) []*sample {
	return slices.DeleteFunc(slices.Clone(s.samples), func(x *sample) bool { return !p.includes(x.begin) })
}

func (s *sample) measureLatency() time.Duration {
	if s.err != nil {
		return probeTimeout
	}
	return min(s.end.Sub(s.begin), probeTimeout)
}

// findMedian returns the median latency, or probeTimeout if there are no samples.
func findMedian(samples []*sample) time.Duration { return findPercentile(samples, 50) }

func findPercentile(samples []*sample, percent int) time.Duration {
	if len(samples) == 0 {
		return probeTimeout
	}
	var latencies []time.Duration
	for _, s := range samples {
		latencies = append(latencies, s.measureLatency())
	}
	slices.Sort(latencies)
	return latencies[len(latencies)*percent/100]
}

// findGaps returns the first success in a period or else its end, and the longest later time without one.
func findGaps(samples []*sample, p period) (first time.Time, gap time.Duration) {
	times := []time.Time{p.end}
	for _, s := range samples {
		if s.err == nil && p.includes(s.end) {
			times = append(times, s.end)
		}
	}
	slices.SortFunc(times, time.Time.Compare)
	for i := 1; i < len(times); i++ {
		gap = max(gap, times[i].Sub(times[i-1]))
	}
	return times[0], gap
}

// findRecovery returns the beginning of the first fast probe from which on no window has too many
// slow ones. It returns the end of the period if the last window has too many.
func findRecovery(samples []*sample, usual time.Duration, p period) time.Time {
	limit := time.Duration(slowFactor*float64(usual)) + slowMargin
	isSlow := func(i int) bool { return i < len(samples) && samples[i].measureLatency() > limit }
	recovered := p.end
	slow := 0 // in the window that begins at i
	for i, s := range slices.Backward(samples) {
		if isSlow(i + windowSize) {
			slow--
		}
		if !isSlow(i) {
			recovered = s.begin
			continue
		}
		slow++
		if slow > maxSlow && i+windowSize >= len(samples) {
			return p.end
		}
		if slow > maxSlow {
			break
		}
	}
	return recovered
}

// addCrowd computes the figures that come from the clients in IDLE.
func (r *Row) addCrowd(members []*member, acknowledged map[lab.Account][]receipt, p period) {
	for _, m := range members {
		last := m.findSession(p.end)
		if last.node == p.node {
			r.Stayed++
		}
		for _, s := range m.sessions {
			switch {
			case s.node != p.node && p.includes(s.end):
				r.Dropped++
			case s.node == p.node && (last.node == nil || last.node == p.node):
				r.Left.extendTo(p.end, p)
			case s.node == p.node:
				r.Left.extendTo(last.begin, p)
			}
		}
		for _, refused := range m.refusals {
			switch {
			case !p.includes(refused.at):
			case refused.node == p.node:
				r.RefusedAtSick++
			default:
				r.Refused++
			}
		}
		for i, message := range acknowledged[m.account] {
			noticed := p.end
			if i < len(m.noticed) && m.noticed[i].Before(p.end) {
				noticed = m.noticed[i]
			}
			r.Unnoticed = max(r.Unnoticed, noticed.Sub(message.at).Seconds())
		}
	}
}

// listMisses names the targets that the row misses.
func (r *Row) listMisses() []string {
	var misses []string
	if r.Accept.exceeds(acceptWithin) || r.LaterGap > acceptWithin {
		misses = append(misses, "accept")
	}
	if r.Busy {
		misses = append(misses, "quiet machine")
	}
	if r.Usual.exceeds(usualWithin) {
		misses = append(misses, "latency")
	}
	if (r.Disables && r.Left.exceeds(leaveWithin)) || r.Unnoticed > leaveWithin {
		misses = append(misses, "leave")
	}
	if r.Dropped > 0 {
		misses = append(misses, "sessions")
	}
	if r.Refused > 0 {
		misses = append(misses, "logins")
	}
	if r.Lost > 0 || r.Acknowledged == 0 {
		misses = append(misses, "mail")
	}
	return misses
}

// summarize describes the row in one line, with what is needed to read the nodes' logs.
func (r *Row) summarize() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s failed at %s; mail after %s s, usual latency after %s s", r.Node, r.Begin.Format("15:04:05.000"), r.Accept, r.Usual)
	for _, l := range r.Leaders {
		fmt.Fprintf(&b, "; %s leads group %d at %.0f s", l.Node, l.Group, l.At)
	}
	return b.String()
}
