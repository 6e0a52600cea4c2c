package smtp

import (
	"slices"
	"time"

	"altmail.se/altmail/mailstore/commit"
)

const (
	// A recipient whose script has used up its share waits at RCPT for at most this long.
	// Servers retry a deferred recipient and have other mail to deliver; mail clients do not.
	serverPatience = time.Second
	clientPatience = 20 * time.Second

	// The estimated CPU time of a submitted message.
	cpuPerMessage = 100 * time.Microsecond
	cpuPerByte    = 2 * time.Nanosecond
)

var errBusyRecipient = newReply(450, 4, 2, 1, "the recipient's mail filter is overloaded, try again later")

// admitDelivery delays or defers a recipient at RCPT, where the message holds no memory yet
// and the other recipients can go on without it.
func (s *session) admitDelivery(tx *transaction, r *rcpt) error {
	cfg := s.srv.config()
	if slices.ContainsFunc(tx.to, func(other rcpt) bool { return other.Account == r.Account }) {
		return nil
	}
	patience := serverPatience
	if cfg.Role == Submission {
		patience = clientPatience
	}
	var ok bool
	r.prepaid, ok = cfg.Fair.AdmitDelivery(s.srv.ctx, r.Account, patience)
	if !ok {
		return errBusyRecipient
	}
	return nil
}

// chargeSender makes an account pay for a submitted message as for an IMAP command. The
// caller calls done after the delivery.
func (s *session) chargeSender(tx *transaction, m *commit.Message) (done func()) {
	if s.srv.config().Fair == nil || s.user == nil {
		return func() {}
	}
	c := s.srv.config().Fair.Join(s.user.Account)
	c.Work(s.srv.ctx, cpuPerMessage+time.Duration(len(m.Raw))*cpuPerByte)
	endChange, err := c.AdmitChange(s.srv.ctx, len(tx.to))
	if err != nil {
		return c.Leave // the server is closing, and the delivery decides on the reply
	}
	return func() {
		endChange()
		c.Leave()
	}
}
