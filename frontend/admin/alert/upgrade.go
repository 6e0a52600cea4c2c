package alert

// This file holds what the Mailer needs after an upgrade from version 0.1.0, and beside its nodes.
//
// That version identifies a line by its text, and would mail the end of every line that has another key.
// So each version has a record of its own. The open lines of the former record are inherited, and end in
// the mail that reports the present conditions with their codes.

import (
	"context"
	"slices"
	"time"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/mailstore/commit"
)

// formerRecordName names the record of version 0.1.0. It holds a state whose lines have no codes.
const formerRecordName = "alerts"

// inheritLines adds the open lines of the former record, each only once.
func (s *state) inheritLines(former state, contact string) {
	s.setContact(contact)
	if former.Contact != contact {
		s.Inherited = nil
		return
	}
	inherited := map[string]int64{}
	for key, l := range former.Lines {
		if !l.isOpen() {
			continue
		}
		if s.Inherited[key] != l.Began && !s.Lines[key].isOpen() {
			s.open(key, l, time.Unix(l.Began, 0))
		}
		inherited[key] = l.Began
	}
	s.Inherited = inherited
}

// settleFormerRecord queues the mail that a leader of version 0.1.0 has left in its outbox. It empties
// the former record once all nodes have codes and the stored state has inherited its lines.
func (m *Mailer) settleFormerRecord(ctx context.Context, now time.Time, contact string, status Status, former state) error {
	if former.Outbox != nil {
		return m.flush(ctx, now, formerRecordName, contact, former.Outbox)
	}
	if former.Contact == "" || len(status.Uncoded)+len(status.Down) > 0 {
		return nil
	}
	err := commit.ChangeRecord(ctx, m.Commit, recordName, func(s *state) error {
		s.inheritLines(former, contact)
		return nil
	})
	if err != nil {
		return err
	}
	return commit.SetRecord(ctx, m.Commit, formerRecordName, state{})
}

// findForm returns how a node reports its conditions, or "" if it does not answer. The values are stored.
func (s Status) findForm(node string) string {
	switch {
	case slices.Contains(s.Uncoded, node):
		return "texts"
	case slices.Contains(s.Up, node):
		return "codes"
	}
	return ""
}

// mayContinue reports whether a line that has left the status may go on under another key, because
// the leader or the line's node has changed its version.
func (s Status) mayContinue(l line) bool {
	if l.Code == "" {
		return len(s.Conditions) > 0
	}
	if l.Form == "" || l.Form == s.findForm(l.Node) {
		return false
	}
	return slices.ContainsFunc(s.Conditions, func(c condition.Condition) bool { return c.Node == l.Node })
}
