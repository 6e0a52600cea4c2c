package alert

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// Status is the cluster's status as one node sees it.
type Status struct {
	Self       string
	Leader     string                // of the directory, or empty
	Up, Down   []string              // names of nodes
	Copying    []string              // those of Up that copy mail, and need no help with it
	Conditions []condition.Condition // without notes
	Stuck      bool                  // the directory cannot commit
}

// NewStatus converts the result of cluster status.
func NewStatus(r *adminpb.ClusterStatusResponse) Status {
	var s Status
	for _, c := range r.Conditions {
		if c.Severity == string(condition.Note) {
			continue
		}
		s.Conditions = append(s.Conditions, condition.Condition{
			Code:     condition.Code(c.Code),
			Severity: condition.Severity(c.Severity),
			Node:     c.Node,
			Subject:  c.Subject,
			Text:     c.Text,
		})
	}
	leaders := uint32(0)
	names := map[string]string{}
	for _, n := range r.Nodes {
		names[n.Id] = n.Name
		if n.Id == r.Self {
			s.Self = n.Name
		}
		if !n.Reachable {
			s.Down = append(s.Down, n.Name)
			continue
		}
		s.Up = append(s.Up, n.Name)
		if isCopyOnTrack(n, len(r.Groups)) {
			s.Copying = append(s.Copying, n.Name)
		}
		leaders += n.Leads
	}
	for _, g := range r.Groups {
		// A node that has just joined knows no replicas.
		if g.Group == uint32(cluster.Directory) && len(g.Replicas) > 0 {
			s.Stuck = !g.HasMajority || leaders == 0
			s.Leader = names[g.Leader]
		}
	}
	return s
}

// catchUpTime is how far a voter's copy may be from its end. A few large messages put a node with a
// narrow link that far behind.
const catchUpTime = 5 * time.Minute

// isCopyOnTrack reports whether a node's copy has advanced within a minute. That of a node that votes in
// all groups must also end soon, because the cluster counts on it.
func isCopyOnTrack(n *adminpb.NodeStatus, groups int) bool {
	return slices.ContainsFunc(n.Copies, func(p *adminpb.CopyProgress) bool {
		left := time.Duration(p.SecondsLeft) * time.Second
		endsSoon := left > 0 && left <= catchUpTime
		return p.BytesPerSecond > 0 && (int(n.VoterIn) < groups || endsSoon)
	})
}

// IsOwnFailure reports whether a condition says that the job JobName fails or hangs.
func IsOwnFailure(c condition.Condition) bool {
	return c.Subject == JobName && (c.Code == job.Failing.Code || c.Code == job.Overdue.Code)
}

func (s Status) hasBrokenMailer(node string) bool {
	return slices.ContainsFunc(s.Conditions, func(c condition.Condition) bool { return c.Node == node && IsOwnFailure(c) })
}

// isFirst reports whether no node before this one answers and can mail.
func (s Status) isFirst() bool {
	goesBefore := func(node string) bool { return node < s.Self && !s.hasBrokenMailer(node) }
	return slices.Contains(s.Up, s.Self) && !slices.ContainsFunc(s.Up, goesBefore)
}

// isPartOfCopy reports whether a line only says that a node is still copying, which needs no operator.
func (s Status) isPartOfCopy(l line) bool {
	return condition.FindKind(l.Code).AccompaniesCopy && slices.Contains(s.Copying, l.Node)
}

// hidesLine reports whether a line may be absent only because a node is down, or because a part of
// the status is unreadable.
func (s Status) hidesLine(l line) bool {
	mayHide := func(c condition.Condition) bool { return c.Code == condition.Unreadable.Code && c.Node == l.Node }
	if l.Code != condition.Unreadable.Code && slices.ContainsFunc(s.Conditions, mayHide) {
		return true
	}
	if condition.FindKind(l.Code).ComparesNodes {
		return len(s.Down) > 0
	}
	return slices.Contains(s.Down, l.Node)
}

// indexLines returns the conditions as lines, by key. Conditions with the same key share a line.
func (s Status) indexLines() map[string]line {
	lines := map[string]line{}
	for _, c := range s.Conditions {
		key := makeKey(c.Code, c.Node, c.Subject)
		l, exists := lines[key]
		switch {
		case !exists && len(lines) >= maxLines:
			continue
		case !exists:
			l = line{Code: c.Code, Node: c.Node, Text: cleanLine(c.Text)}
		case l.More < maxMore:
			l.Text += "\n" + cleanLine(c.Text)
			l.More++
		}
		lines[key] = l
	}
	return lines
}

// cleanLine makes a line fit for a mail. It may quote another server.
func cleanLine(text string) string {
	text = strings.ToValidUTF8(text[:min(len(text), maxLineBytes)], "")
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, text)
}

// makeKey returns the identity of a condition. It is stored, so it must not change.
func makeKey(code condition.Code, node, subject string) string {
	return fmt.Sprintf("%.12x", sha256.Sum256(fmt.Appendf(nil, "%s\x00%s\x00%s", code, node, subject)))
}
