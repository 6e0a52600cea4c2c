package smtp

import (
	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
)

// deliver stores the message once for each account, queues it for the outside, and
// returns one result for each recipient.
func (s *session) deliver(op cluster.OpID, m *commit.Message, tx *transaction) []error {
	type target struct {
		account mailstore.AccountID
		mailbox string
	}
	id, now := queueID(op), s.srv.config().now()
	m.Arrival = s.describeArrival(tx.from)
	m.Arrival.Author = tx.author
	if out := s.srv.config().Outbound; out != nil {
		tx.forward = &forwardedMessage{
			Raw:     m.Raw,
			Removed: tx.removed,
			UTF8:    tx.utf8,
			Auth:    &tx.auth,
			Vouched: tx.vouched,
			Sign:    out.Keys.Sign,
		}
		if tx.unconfirmed != nil {
			tx.forward.Auth = tx.unconfirmed
		}
	}
	place := make(map[target]int, len(tx.to))
	named := make([][]*rcpt, len(tx.to)) // by index in to
	which := make([]int, len(tx.to))
	to := make([]commit.Recipient, 0, len(tx.to))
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
		which[i], named[n] = n, append(named[n], r)
	}
	for n := range to {
		addresses := make([]string, len(named[n]))
		for i, r := range named[n] {
			addresses[i] = r.address
		}
		to[n].Prefix, to[n].Forward = tx.appendVerdict(accountFields(tx.from, addresses), named[n][0]), s.forwardedCopy(tx, m, id, named[n])
		to[n].Addresses, to[n].Junk, to[n].Note = addresses, named[n][0].junk != "", describeTreatment(named[n])
		if s.user != nil && s.user.Account != to[n].Account {
			to[n].Sender = s.user.Account
		}
		to[n].Submitted = s.user != nil && s.user.Account == to[n].Account
	}
	var err error
	results := s.attachFilters(tx, m, id, to, named)
	if results == nil {
		results, err = s.storeAndQueue(op, m, tx, to)
	}
	errs := make([]error, len(tx.to))
	stored := false
	for i, n := range which {
		switch {
		case err != nil || tx.to[i].outside:
			errs[i] = err
		case n < len(results):
			errs[i] = results[n]
		default:
			errs[i] = errLocal // the deliverer returned too few results
		}
		stored = stored || errs[i] == nil
		switch answer := deliverReply(errs[i]); {
		case answer == errLocal:
			s.srv.config().Log.Error("smtp: delivery failed", "id", id, "err", errs[i])
		case answer != nil && answer.Code/100 == 4:
			s.srv.config().Log.Info("smtp: delivery deferred", "id", id, "err", errs[i])
		}
	}
	s.logDelivery(tx, id, len(m.Raw), stored, errs)
	if !stored {
		s.srv.stats.failed.Add(1)
		return errs
	}
	for n := range to {
		if n < len(results) && results[n] == nil {
			s.traceSubmitted(tx, id, &to[n])
		}
		if out := s.srv.config().Outbound; out != nil {
			out.Runner.Alert(s.srv.ctx, to[n].Account, to[n].Queued)
		}
		if to[n].LeftOut {
			s.logNotForwarded(id, to[n].Account, "a target is left out: a sending limit or the queue's quota is reached, or forwarding has stopped")
		}
		if f := to[n].Forward; f != nil && f.Err != nil {
			s.logNotForwarded(id, f.Account, f.Err.Error())
			s.traceNotForwarded(tx, id, f)
		}
	}
	s.sendSuccessDSN(tx, m, id, errs)
	s.srv.stats.messages.Add(1)
	s.srv.stats.octets.Add(uint64(len(m.Raw)))
	return errs
}
