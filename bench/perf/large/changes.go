package large

import (
	"context"
	"fmt"
)

// change is a command for a whole folder, with what it must leave behind.
type change struct {
	work    string
	folder  string   // which is selected
	prepare []string // commands that are not timed
	command string
	counts  []count
}

// count is the number of messages in a folder that must match a search key.
type count struct {
	folder, key string
	want        int
}

// The folders that the changes make.
const (
	copies = "Copies"
	moved  = "Moved"
)

// changeRounds is how often altmail's changes are timed. It is odd.
const changeRounds = 3

// listChanges returns the changes for an INBOX of n messages, which they leave as it is. Each
// builds on the one before.
func listChanges(n int) []change {
	return []change{{
		work:    workCopy,
		folder:  "INBOX",
		prepare: []string{"CREATE " + copies},
		command: "UID COPY 1:* " + copies,
		counts:  []count{{copies, "UNFLAGGED", n}},
	}, {
		work:    workStore,
		folder:  copies,
		command: `UID STORE 1:* +FLAGS.SILENT (\Flagged)`,
		counts:  []count{{copies, "FLAGGED", n}},
	}, {
		work:    workMove,
		folder:  copies,
		prepare: []string{"CREATE " + moved},
		command: "UID MOVE 1:* " + moved,
		counts:  []count{{copies, "ALL", 0}, {moved, "FLAGGED", n}},
	}, {
		work:    workExpunge,
		folder:  moved,
		prepare: []string{fmt.Sprintf(`STORE 1:%d +FLAGS.SILENT (\Deleted)`, n/2)},
		command: "EXPUNGE",
		counts:  []count{{moved, "DELETED", 0}, {moved, "ALL", n - n/2}, {"INBOX", "ALL", n}},
	}}
}

// timeChange times a change and checks its outcome.
func (s *server) timeChange(ctx context.Context, ch change) (timing, error) {
	c, err := s.selectFolder(ctx, largeUser, ch.folder)
	if err != nil {
		return timing{}, err
	}
	defer c.Close()
	if err := runCommands(c, ch.prepare...); err != nil {
		return timing{}, err
	}
	t, err := s.timeWork(ctx, func() error { return runCommands(c, ch.command) })
	if err != nil {
		return timing{}, err
	}
	for _, n := range ch.counts {
		if err := s.checkCount(ctx, largeUser, n.folder, n.key, n.want); err != nil {
			return timing{}, err
		}
	}
	return t, nil
}

// timeChanges times the changes in turn, and deletes the folders that they have made.
func (s *server) timeChanges(ctx context.Context, changes []change) ([]timing, error) {
	var timings []timing
	for _, ch := range changes {
		t, err := s.timeChange(ctx, ch)
		if err != nil {
			return nil, fmt.Errorf("%s at %s: %w", ch.work, s.name, err)
		}
		timings = append(timings, t)
	}
	c, err := s.selectFolder(ctx, largeUser, "INBOX")
	if err != nil {
		return nil, err
	}
	defer c.Close()
	if err := runCommands(c, "DELETE "+copies, "DELETE "+moved); err != nil {
		return nil, err
	}
	return timings, s.awaitIdle(ctx) // so that it does not disturb the other server
}

// measureAtDistance restarts the cluster with its nodes apart, and measures the changes.
func (r *run) measureAtDistance(ctx context.Context) error {
	s := r.altmail
	if err := s.stopPeer(ctx); err != nil {
		return err
	}
	if err := s.cluster.InsertRelays(); err != nil {
		return err
	}
	s.config.RTT = r.RTT
	if err := s.startPeer(ctx); err != nil {
		return err
	}
	r.logStep("the nodes are %s apart", r.RTT)
	return r.measureChanges(ctx)
}

// measureChanges measures the changes. Dovecot has no nodes to put apart, so it is measured only
// the first time.
func (r *run) measureChanges(ctx context.Context) error {
	changes := listChanges(r.mail.folders[0].count)
	rounds := make([][]timing, len(changes))
	for range changeRounds {
		timings, err := r.altmail.timeChanges(ctx, changes)
		if err != nil {
			return err
		}
		for i, t := range timings {
			rounds[i] = append(rounds[i], t)
		}
	}
	if err := r.measureDovecotChanges(ctx, changes); err != nil {
		return err
	}
	for i, ch := range changes {
		r.addRow(ch.work, combineTimings(rounds[i]), r.dovecotChanges[ch.work])
	}
	return nil
}

// measureDovecotChanges fills r.dovecotChanges, unless that is done or Dovecot is omitted.
func (r *run) measureDovecotChanges(ctx context.Context, changes []change) error {
	if r.dovecot == nil || len(r.dovecotChanges) > 0 {
		return nil
	}
	timings, err := r.dovecot.timeChanges(ctx, changes)
	if err != nil {
		return err
	}
	for i, ch := range changes {
		r.dovecotChanges[ch.work] = timings[i]
	}
	return nil
}
