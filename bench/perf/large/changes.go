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

// listChanges returns the changes for an INBOX of n messages, which they leave as it is. Each
// builds on the one before. The new folders have names that end in suffix.
func listChanges(n int, suffix string) []change {
	copies := "Copies" + suffix
	moved := "Moved" + suffix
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
	return t, s.awaitIdle(ctx) // so that it does not disturb the other server
}

func (r *run) measureChanges(ctx context.Context) error { return r.compareChanges(ctx, "") }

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
	return r.compareChanges(ctx, "Apart")
}

// compareChanges measures the changes at altmail. Dovecot has no nodes to put apart, so it is
// measured only the first time.
func (r *run) compareChanges(ctx context.Context, suffix string) error {
	for _, ch := range listChanges(r.mail.folders[0].count, suffix) {
		altmail, err := r.altmail.timeChange(ctx, ch)
		if err != nil {
			return fmt.Errorf("%s at altmail: %w", ch.work, err)
		}
		if _, isKnown := r.dovecotChanges[ch.work]; !isKnown && r.dovecot != nil {
			r.dovecotChanges[ch.work], err = r.dovecot.timeChange(ctx, ch)
			if err != nil {
				return fmt.Errorf("%s at Dovecot: %w", ch.work, err)
			}
		}
		r.addRow(ch.work, altmail, r.dovecotChanges[ch.work])
	}
	return nil
}
