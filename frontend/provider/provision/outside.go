package provision

// This file sends the provider's mail to an address that a user has named. No daily limit stops
// such mail, so the callers bound it.

import (
	"context"
	"time"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/frontend/queue/report"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// secretFailureAge is how long the status reports a failure of MailSecretOutside.
const secretFailureAge = time.Hour

// MailOutside sends a notice through an account's queue, so its user can follow it and gets its bounce.
func (s *Notifier) MailOutside(ctx context.Context, a *lookup.Account, to, subject, text string) error {
	return s.queueForOutside(ctx, a.ID(), mailstore.Addressee{Address: to}, subject, text)
}

// MailSecretOutside is MailOutside for a text that nobody here may read. It goes through the default
// postmaster's queue, whatever the state of its user's account, and causes no bounce.
func (s *Notifier) MailSecretOutside(ctx context.Context, to, subject, text string) error {
	err := s.queueAsPostmaster(ctx, to, subject, text)
	if err != nil {
		if !isInterruption(ctx, err) { // an outage has lines of its own
			s.secretFailed.Store(new(time.Now()))
		}
		return err
	}
	s.secretFailed.Store(nil)
	return nil
}

// ListNodeWarnings returns a line of cluster status if this node's last MailSecretOutside has failed lately.
func (s *Notifier) ListNodeWarnings() []condition.Condition {
	failed := s.secretFailed.Load()
	if failed == nil || time.Since(*failed) > secretFailureAge {
		return nil
	}
	return []condition.Condition{passwordLinkFailed.New("",
		"it could not mail a link for a new password, which the default postmaster sends; "+
			"for the reason and the account run there: journalctl -u altmail -g 'password link'")}
}

func (s *Notifier) queueAsPostmaster(ctx context.Context, to, subject, text string) error {
	if err := s.checkPostmaster(ctx); err != nil {
		return err
	}
	postmaster, err := s.Lookup.Postmaster()
	if err != nil {
		return err
	}
	return s.queueForOutside(ctx, postmaster.Account, mailstore.Addressee{Address: to, Notify: []string{"NEVER"}}, subject, text)
}

func (s *Notifier) queueForOutside(
	ctx context.Context, owner mailstore.AccountID, to mailstore.Addressee, subject, text string,
) error {
	from, err := report.FindSender(ctx, s.Lookup)
	if err != nil {
		return err
	}
	unsigned, err := s.composeNotice(address.FindDomain(from), "<"+to.Address+">", subject, text)
	if err != nil {
		return err
	}
	m, e, err := s.signNotice(from, unsigned.Raw)
	if err != nil {
		return err
	}
	e.To = []mailstore.Addressee{to}
	out := s.Queue.Outgoing(owner, e)
	out.Note = "as a notice of the provider"
	_, _, err = s.Commit.Send(ctx, commit.NewOp(), &m, out, nil)
	return err
}
