package smtp

import (
	"errors"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/sieve/delivery"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
)

// deliver stores the message once for each account, queues it for the outside, and
// returns one result for each recipient.
func (s *session) deliver(op cluster.OpID, m *commit.Message, tx *transaction) []error {
	id := queueID(op)
	now := s.srv.config().now()
	m.Arrival = s.describeArrival(tx.from)
	m.Arrival.Author = tx.author
	s.markBlocked(tx, m, id)
	s.prepareForwarding(tx, m)
	if tx.mayArriveTwice() {
		tx.digest = delivery.Digest(m)
	}
	to, named, which := tx.groupRecipients(now)
	for n := range to {
		s.completeDelivery(tx, m, id, &to[n], named[n])
	}

	var err error
	results := s.attachFilters(tx, m, id, to, named)
	if results == nil {
		results, err = s.storeAndQueue(op, m, tx, to)
	}

	errs := make([]error, len(tx.to))
	for i, n := range which {
		switch {
		case err != nil || tx.to[i].outside:
			errs[i] = err
		case n < len(results):
			errs[i] = results[n]
		default:
			errs[i] = errLocal // the deliverer returned too few results
		}
		s.logFailure(id, errs[i])
	}
	stored := slices.Contains(errs, nil)
	s.logDelivery(tx, id, len(m.Raw), stored, errs)
	if !stored {
		s.srv.stats.failed.Add(1)
		return errs
	}

	for n := range to {
		if n < len(results) && results[n] == nil {
			s.traceSubmitted(tx, id, &to[n])
		}
		s.reportForwarding(tx, m, id, &to[n])
	}
	s.reportSkipped(tx, id)
	s.sendSuccessDSN(tx, m, id, errs)
	s.srv.stats.messages.Add(1)
	s.srv.stats.octets.Add(uint64(len(m.Raw)))
	return errs
}

// mayArriveTwice reports whether the queue may also bring the message to one of the recipients. Other
// messages are spared the cost of remembering them. The redirects of a single recipient are left
// to its filter, which knows them.
func (tx *transaction) mayArriveTwice() bool {
	if tx.isFromQueue || tx.hasQueuedCopy() {
		return true
	}
	return len(tx.to) > 1 && slices.ContainsFunc(tx.to, func(r rcpt) bool { return r.mayRedirect() })
}

// mayRedirect reports false if a recipient certainly has no active script.
func (r *rcpt) mayRedirect() bool {
	if r.owner == nil {
		return false
	}
	_, src, _, err := r.owner.ActiveScript()
	return src != nil || err != nil // the filter reads it again, and reports the error
}

// prepareForwarding sets tx.forward if this server can send mail on.
func (s *session) prepareForwarding(tx *transaction, m *commit.Message) {
	out := s.srv.config().Outbound
	if out == nil {
		return
	}
	tx.forward = &forwardedMessage{
		Raw:     m.Raw,
		Removed: tx.removed,
		UTF8:    tx.utf8,
		Auth:    &tx.auth,
		Vouched: tx.vouched,
		Keys:    out.Keys,
	}
	if tx.unconfirmed != nil {
		tx.forward.Auth = tx.unconfirmed
	}
}

// groupRecipients returns one delivery for each mailbox that local recipients lead to. named[n]
// lists the recipients of to[n], and the local recipient tx.to[i] belongs to to[which[i]].
func (tx *transaction) groupRecipients(now time.Time) (to []commit.Recipient, named [][]*rcpt, which []int) {
	type target struct {
		account mailstore.AccountID
		mailbox string
	}
	place := make(map[target]int, len(tx.to))
	named = make([][]*rcpt, len(tx.to))
	which = make([]int, len(tx.to))
	to = make([]commit.Recipient, 0, len(tx.to))
	for i := range tx.to {
		r := &tx.to[i]
		if r.outside {
			continue
		}
		key := target{r.Account, r.Mailbox}
		n, ok := place[key]
		if !ok {
			n = len(to)
			place[key] = n
			to = append(to, commit.Recipient{
				Account:   r.Account,
				Group:     r.Group,
				Mailbox:   r.Mailbox,
				Placement: commit.Placement{InternalDate: now},
			})
		}
		which[i] = n
		named[n] = append(named[n], r)
	}
	return to, named, which
}

// completeDelivery gives a delivery its header fields, its forwarded copy and its facts for the
// trace. named lists its recipients.
func (s *session) completeDelivery(tx *transaction, m *commit.Message, id string, to *commit.Recipient, named []*rcpt) {
	addresses := make([]string, len(named))
	for i, r := range named {
		addresses[i] = r.address
	}
	to.Prefix = tx.appendVerdict(accountFields(tx.from, addresses), named[0])
	to.Forward = s.forwardedCopy(tx, m, id, named)
	to.Addresses = addresses
	to.Junk = named[0].junk != ""
	to.Note = describeTreatment(named)
	if s.user == nil {
		return
	}
	if s.user.Account == to.Account {
		to.Submitted = true
	} else if slices.ContainsFunc(named, func(r *rcpt) bool { return !r.continues }) { // one event for a group
		to.Sender = s.user.Account
	}
}

// logFailure logs the result of a recipient if it is a temporary failure.
func (s *session) logFailure(id string, err error) {
	answer := deliverReply(err)
	switch {
	case answer == errLocal:
		s.srv.config().Log.Error("smtp: delivery failed", "id", id, "err", err)
	case answer != nil && answer.Code/100 == 4:
		s.srv.config().Log.Info("smtp: delivery deferred", "id", id, "err", err)
	}
}

// reportForwarding alerts and logs if the queue has held or refused copies of a delivery.
func (s *session) reportForwarding(tx *transaction, m *commit.Message, id string, to *commit.Recipient) {
	if out := s.srv.config().Outbound; out != nil {
		out.Runner.Alert(s.srv.ctx, to.Account, to.Queued)
		copies, isLeftOut := 1, to.LeftOut // a redirect is one copy
		if f := to.Forward; f != nil {
			copies = len(f.To)
			isLeftOut = isLeftOut || errors.Is(f.Err, mailstore.ErrOverQuota)
		}
		if isLeftOut {
			out.Runner.AlertBacklog(s.srv.ctx, to.Account, copies, len(m.Raw))
		}
	}
	if to.LeftOut {
		s.logNotForwarded(id, to.Account,
			"a target is left out: a sending limit or the queue's quota is reached, or forwarding has stopped")
	}
	if f := to.Forward; f != nil && f.Err != nil {
		s.logNotForwarded(id, f.Account, f.Err.Error())
		s.traceNotForwarded(tx, id, f)
	}
}
