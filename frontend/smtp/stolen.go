package smtp

import (
	"context"
	"slices"
	"strings"

	gosmtp "github.com/emersion/go-smtp"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// divertIfFrozen sends a frozen account's mail for other accounts through the queue, which holds
// it. The user can still write to the own account and to the provider's postmaster.
func (s *session) divertIfFrozen(tx *transaction) *gosmtp.SMTPError {
	cfg := s.srv.config()
	if cfg.Role != Submission || cfg.Outbound == nil {
		return nil
	}
	var others []*rcpt
	for i := range tx.to {
		if r := &tx.to[i]; !r.outside && !s.isAlwaysReachable(tx, r) {
			others = append(others, r)
		}
	}
	if others == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(s.srv.ctx, cfg.RouteTimeout)
	defer cancel()
	frozen, err := s.isFrozen(ctx)
	if err != nil {
		return routeReply(cfg.Role, err)
	}
	if !frozen {
		return nil
	}
	for _, r := range others {
		r.outside = true
		r.forwards = nil
		tx.diverted = true
	}
	return nil
}

// isAlwaysReachable reports whether a frozen account may write to a local recipient. All members of a
// group get the same answer, because the queue holds the group's address.
func (s *session) isAlwaysReachable(tx *transaction, r *rcpt) bool {
	if !r.isMember {
		return r.Account == s.user.Account || s.isPostmaster(r)
	}
	return slices.ContainsFunc(tx.to, func(other rcpt) bool { return other.key == r.key && s.isPostmaster(&other) })
}

// isPostmaster reports whether a recipient is one of the provider's role addresses (RFC 2142).
func (s *session) isPostmaster(r *rcpt) bool {
	if local, _, _ := address.Split(strings.ToLower(r.address)); local != "postmaster" && local != "abuse" {
		return false
	}
	t, err := s.srv.config().Outbound.Lookup.Postmaster()
	return err == nil && t.Account == r.Account
}

// isFrozen also covers an account that was suspended after MAIL. The queue refuses its mail.
func (s *session) isFrozen(ctx context.Context) (bool, error) {
	store := s.srv.config().Outbound.Lookup
	a, err := store.Open(ctx, s.user.Account)
	if err != nil {
		return false, err
	}
	if err := store.Refresh(ctx, a.Group()); err != nil {
		return false, err
	}
	info, err := store.AccountByID(a.ID())
	if err != nil {
		return false, err
	}
	sending, err := a.Sending(s.srv.config().now())
	if err != nil {
		return false, err
	}
	mayNotSend := info.Status == lookup.Suspended || info.Step >= lookup.StepReadOnly
	return mayNotSend || sending.Frozen != mailstore.NotHeld, nil
}

// recordSpam counts a submitted message that the filter has refused, so that a thief cannot try
// new texts until one passes.
func (s *session) recordSpam(tx *transaction, m *commit.Message, id string) {
	cfg := s.srv.config()
	outside := tx.listOutside()
	if outside == nil {
		return
	}
	out := cfg.Outbound.Runner.Outgoing(s.user.Account, tx.queueEnvelope(m, tx.from, outside))
	q, err := cfg.Outbound.Commit.RecordSpam(s.srv.ctx, m, out, mailstore.Reply{
		Code: "5.7.1",
		Text: "the spam filter refused the submission",
	})
	if err != nil {
		cfg.Log.Warn("smtp: could not count refused spam against its account", "id", id, "err", err)
	}
	cfg.Outbound.Runner.Alert(s.srv.ctx, s.user.Account, q)
}
