package smtp

import (
	"context"
	"errors"
	"log/slog"
	"slices"

	gosmtp "github.com/emersion/go-smtp"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// maxExpanded bounds the members of all group addresses in one transaction.
const maxExpanded = 10 * lookup.MaxGroupMembers

var errWouldRepeat = newReply(451, 4, 2, 1, "a deferred recipient must get this message together with the others, try again later")

// Members is the result of Directory.Route for a group address.
type Members struct {
	able    []Recipient // at least one
	skipped []skippedMember
}

// skippedMember is a member that takes no mail at present.
type skippedMember struct {
	lookup.Target
	groupAddress string
	reason       *gosmtp.SMTPError
}

// routeGroup finds the members that take a message. If all are full, closed or unpaid, the error is
// temporary if that of any member is.
func (d *storeDirectory) routeGroup(ctx context.Context, g lookup.GroupAddress, size int64) (Recipient, error) {
	targets, err := d.store.ListMembers(g)
	if err != nil {
		return Recipient{}, err
	}
	members := &Members{}
	refusal := mailstore.ErrNoAddress
	for _, t := range targets {
		r, err := d.routeMember(ctx, t, size)
		switch reason := routeReply(MX, err); reason {
		case nil:
			members.able = append(members.able, r)
		case errFull, errTooBigFor, errDeferred, errClosed, errUnknown:
			members.skipped = append(members.skipped, skippedMember{t, g.Address, reason})
			// A closed member gives the answer of an erased one, which it may have to look like.
			if reason != errClosed && !routeReply(MX, refusal).Temporary() {
				refusal = err
			}
		default: // the fault is this cluster's, and must cost no member the message
			return Recipient{}, err
		}
	}
	if len(members.able) > 0 {
		return Recipient{Members: members}, d.includeRestricted(ctx, members, size)
	}
	if err := d.checkDirectoryComplete(); err != nil {
		return Recipient{}, err
	}
	return Recipient{}, refusal
}

// routeMember answers for a member as Route does for the member's own address.
func (d *storeDirectory) routeMember(ctx context.Context, member lookup.Target, size int64) (Recipient, error) {
	switch {
	case member.Refusal == nil:
		return d.admitTarget(ctx, member, size)
	case errors.Is(member.Refusal, lookup.ErrPaymentWaits):
		return Recipient{}, errDeferred
	case errors.Is(member.Refusal, lookup.ErrClosed):
		return Recipient{}, d.refuseClosed()
	}
	return Recipient{}, member.Refusal
}

// includeRestricted gives the full and the unpaid members a message that another member takes, because
// its sender will not repeat it. Those that are closed or would exceed twice their quota stay skipped.
func (d *storeDirectory) includeRestricted(ctx context.Context, members *Members, size int64) error {
	var skipped []skippedMember
	for _, m := range members.skipped {
		fits, err := d.fitsAllowance(ctx, m, size)
		if err != nil {
			return err
		}
		if fits {
			members.able = append(members.able, Recipient{Account: m.Account, Group: m.Group, Address: m.Address})
		} else {
			skipped = append(skipped, m)
		}
	}
	members.skipped = skipped
	return nil
}

// fitsAllowance reports whether a member is open, and stays within twice its quota with a message.
func (d *storeDirectory) fitsAllowance(ctx context.Context, m skippedMember, size int64) (bool, error) {
	if m.Step == lookup.StepClosed || m.reason == errUnknown {
		return false, nil
	}
	q, err := d.store.Quota(ctx, m.Account, false)
	if errors.Is(err, mailstore.ErrNoAccount) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	q.LimitBytes *= 2
	q.LimitMessages *= 2
	return !isOverQuota(q, uint64(max(size, 0))), nil
}

// addMembers adds a recipient for each member of a group address, or none if it returns an error.
func (s *session) addMembers(ctx context.Context, tx *transaction, group *rcpt) error {
	members := group.Members
	if tx.continued+len(tx.skipped)+len(members.able)+len(members.skipped) > maxExpanded {
		return errTooMany
	}
	added := make([]rcpt, len(members.able))
	for i, member := range members.able {
		r := &added[i]
		*r = *group
		r.Recipient = member
		r.isMember = true
		r.continues = i > 0
		if err := s.admitMember(ctx, tx, r); err != nil {
			for _, m := range members.able {
				tx.recordPostponed(m.Account, true)
			}
			return err
		}
	}
	tx.to = append(tx.to, added...)
	tx.continued += len(added) - 1
	tx.skipped = append(tx.skipped, members.skipped...)
	return nil
}

// admitMember prepares a member like the recipient of its main address. Every error is temporary.
func (s *session) admitMember(ctx context.Context, tx *transaction, r *rcpt) error {
	if err := ctx.Err(); err != nil { // each member may wait for its share of the node
		return err
	}
	err := r.openOwner(ctx, tx)
	if errors.Is(err, mailstore.ErrNoAccount) { // it was erased a moment ago
		return errDeferred
	}
	if err != nil {
		return err
	}
	return s.admitAccount(ctx, tx, r)
}

// recordPostponed notes that the client will send the message to an account again.
func (tx *transaction) recordPostponed(id mailstore.AccountID, isMember bool) {
	if tx.postponed == nil {
		tx.postponed = map[mailstore.AccountID]bool{}
	}
	if len(tx.postponed) < maxExpanded {
		tx.postponed[id] = tx.postponed[id] || isMember
	}
}

// wouldRepeat reports whether a member would get the message now, and again when the client retries a
// deferred recipient.
func (tx *transaction) wouldRepeat() bool {
	return slices.ContainsFunc(tx.to, func(r rcpt) bool {
		asMember, isPostponed := tx.postponed[r.Account]
		return asMember || (isPostponed && r.isMember)
	})
}

// mergeResults returns the result of the RCPT that begins at tx.to[first]. As in combinedReply, a
// temporary failure outweighs a delivery, and that outweighs a permanent failure.
func (tx *transaction) mergeResults(first int, errs []error) error {
	result := errs[first]
	for i := first; i == first || (i < len(tx.to) && tx.to[i].continues); i++ {
		if errs[i] == nil {
			result = nil
		} else if deliverReply(errs[i]).Temporary() {
			return errs[i]
		}
	}
	return result
}

// countMemberships returns how many of an account's recipients are group addresses.
func countMemberships(named []*rcpt) (count int) {
	for _, r := range named {
		if r.isMember {
			count++
		}
	}
	return count
}

// reportSkipped records in the mail log and the trace which members have not got a stored message.
func (s *session) reportSkipped(tx *transaction, id string) {
	log := tx.cfg.MailLog
	for _, m := range tx.skipped {
		log.Line("group member skipped", slog.String("id", id), log.Address("to", m.groupAddress),
			log.Account(m.Account), slog.String("reason", m.reason.Message))
		e := s.newEvent(tx, id, m.groupAddress)
		e.Account = m.Account
		e.Outcome = mailstore.TraceRefused
		e.Detail = "the member " + m.Address + " was skipped: " + m.reason.Message
		tx.cfg.Trace.Record(e, s.link.origin.network)
	}
}
