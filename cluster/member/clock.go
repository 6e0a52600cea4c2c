package member

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
)

// maxSkew is the difference between two nodes' clocks from which the operator is warned.
const maxSkew = 5 * time.Second

// clockOffset returns the smallest offset that explains a peer's time in the reply to a
// call, so that a slow call never looks like a wrong clock.
func clockOffset(theirs, sent time.Time, took time.Duration) time.Duration {
	if theirs.IsZero() {
		return 0
	}
	offset := theirs.Sub(sent)
	if offset < 0 {
		return offset
	}
	return max(offset-took, 0)
}

// clockOffsets returns the offsets of the nodes' clocks, ascending, and the
// difference between the extremes.
func clockOffsets(reports map[cluster.NodeID]NodeReport) (offsets []time.Duration, skew time.Duration) {
	for _, r := range reports {
		offsets = append(offsets, r.ClockOffset)
	}
	if len(offsets) == 0 {
		return nil, 0
	}
	slices.Sort(offsets)
	return offsets, offsets[len(offsets)-1] - offsets[0]
}

// isClockOff reports whether a node's clock differs from the median of the sorted offsets
// by maxSkew or more.
func isClockOff(r NodeReport, offsets []time.Duration) bool {
	return (r.ClockOffset - offsets[len(offsets)/2]).Abs() >= maxSkew
}

// ClockProblems returns lines for cluster status if the nodes' clocks differ by 5 s or more, or
// have jumped ahead of entry time, which ignores clock jumps (H21).
func ClockProblems(reports map[cluster.NodeID]NodeReport) (lines []condition.Condition) {
	if offsets, skew := clockOffsets(reports); skew >= maxSkew {
		var nodes []string
		for _, r := range reports {
			fromMedian := r.ClockOffset - offsets[len(offsets)/2]
			nodes = append(nodes, fmt.Sprintf("%s %+.0fs", r.Name, fromMedian.Round(time.Second).Seconds()))
		}
		slices.Sort(nodes)
		lines = append(lines, clocksDiffer.New("", "the clocks differ by %s (%s): repair time synchronization; see \"Clocks\" in docs/failures.md (timedatectl)",
			skew.Round(time.Second), strings.Join(nodes, ", ")))
	}
	var lag time.Duration
	for _, r := range reports {
		for _, g := range r.Groups {
			lag = max(lag, g.ClockLag)
		}
	}
	if lag > 0 {
		lines = append(lines, clocksJumped.New("", "the clocks have jumped %s ahead of the cluster's time: correct them, or if they are right, run altmail cluster confirm-time", lag))
	}
	return lines
}

// noteClocks records the skew and logs problems with the clocks once per outageRepeat.
func (m *Manager) noteClocks(o *observations, reports map[cluster.NodeID]NodeReport, now time.Time) {
	_, skew := clockOffsets(reports)
	m.skew.Store(int64(skew))
	problems := ClockProblems(reports)
	switch {
	case len(problems) == 0 && !o.clocksLogged.IsZero():
		m.Log.Info("the clocks agree again")
		o.clocksLogged = time.Time{}
	case len(problems) > 0 && now.Sub(o.clocksLogged).Abs() >= outageRepeat:
		m.Log.Warn("a clock is wrong", "problem", strings.Join(condition.ListTexts(problems), "; "))
		o.clocksLogged = now
	}
}

// ClockSkew returns the largest difference between two nodes' clocks at the last poll,
// which is a few seconds old at most.
func (m *Manager) ClockSkew() time.Duration { return time.Duration(m.skew.Load()) }

// ConfirmTime has every group's leader move entry time forward to its wall clock.
// Everything that is older by that clock then expires.
func (m *Manager) ConfirmTime(ctx context.Context) error {
	for _, r := range m.Host.ReadyReplicas() {
		if err := m.callLeader(ctx, r, "confirm-time", nil); err != nil {
			return fmt.Errorf("group %s: %w", r.ID(), err)
		}
	}
	return nil
}
