package alert

// This file reads the record of version 0.1.0, which a backup of that version brings back.
//
// That version identifies a line by its text. The open lines of its record are inherited, and end in
// the mail that reports the present conditions with their codes.

import (
	"context"
	"time"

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
// the former record once the stored state has inherited its lines.
func (m *Mailer) settleFormerRecord(ctx context.Context, now time.Time, contact string, former state) error {
	if former.Outbox != nil {
		return m.flush(ctx, now, formerRecordName, contact, former.Outbox)
	}
	if former.Contact == "" {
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

// mayContinue reports whether a line that has left the status may go on under another key, because
// it is inherited.
func (s Status) mayContinue(l line) bool {
	return l.Code == "" && len(s.Conditions) > 0
}
