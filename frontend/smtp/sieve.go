package smtp

import (
	"context"
	"fmt"
	"slices"

	gosmtp "github.com/emersion/go-smtp"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/mailauth"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/queue/refusal"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/frontend/sieve/delivery"
	"altmail.se/altmail/frontend/smtp/junk"
	"altmail.se/altmail/frontend/trace"
	"altmail.se/altmail/mailstore/commit"
)

// errRejected replaces a script's reason in the mail log, because users write it.
var errRejected = newReply(550, 5, 7, 1, "rejected by the recipient's Sieve script")

// attachFilters gives each recipient its Sieve filter. SMTP has one reply for all recipients, so
// one of several can reject a message only if all do. attachFilters then returns their errors.
func (s *session) attachFilters(tx *transaction, m *commit.Message, id string, to []commit.Recipient, named [][]*rcpt) []error {
	cfg := s.srv.config()
	if cfg.Sieve == nil || len(to) == 0 {
		return nil
	}
	leaves := tx.hasQueuedCopy()
	shared := &delivery.Message{
		Message:         m,
		ID:              id,
		From:            tx.from,
		Remote:          s.link.remote,
		Now:             to[0].InternalDate,
		Hops:            tx.hops,
		RequireTLS:      tx.requireTLS,
		Unsigned:        cfg.Role == Submission && !leaves,
		Forged:          isForgedSender(&tx.auth),
		Impostor:        tx.impostor,
		Digest:          tx.digest,
		PrepareRedirect: tx.forward.Prepare,
	}
	filters := make([]delivery.Filter, len(to))
	for n := range to {
		r := named[n][0]
		isAlone := len(to) == 1 && !leaves
		memberships := countMemberships(named[n])
		hasOwnReply := cfg.Role == LMTP && to[n].Forward == nil && memberships == 0
		filters[n] = delivery.Filter{
			Runner:    cfg.Sieve,
			Message:   shared,
			To:        r.address,
			Address:   r.Address,
			Mailbox:   r.Mailbox,
			Prefix:    to[n].Prefix,
			Junk:      r.junk != "",
			Blocked:   r.junk == junk.ByUser,
			AsMember:  memberships == len(named[n]),
			Returned:  r.returned,
			Prepaid:   r.prepaid,
			MayReject: isAlone || hasOwnReply,
		}
		if out := to[n].Forward; out != nil {
			filters[n].Forwards = len(out.To)
		} else {
			filters[n].NotForwarded = slices.ContainsFunc(named[n], func(r *rcpt) bool { return len(r.forwards) > 0 })
		}
		for _, other := range named[n][1:] {
			filters[n].Others = append(filters[n].Others, other.address)
		}
		to[n].Filter = &filters[n]
	}
	if cfg.Role == LMTP || len(to) == 1 || leaves {
		return nil
	}
	ctx, cancel := context.WithTimeout(s.srv.ctx, cfg.RouteTimeout)
	defer cancel()
	var errs []error
	for n := range to {
		r := filters[n].Rejects(ctx, to[n].Account)
		if r == nil {
			return nil
		}
		errs = append(errs, r)
	}
	return errs
}

// isForgedSender reports whether SPF disowns the envelope sender. Forwarded mail fails SPF too, so
// a valid signature of that domain outweighs it.
func isForgedSender(r *mailauth.Result) bool {
	if r.SPF.Status != mailauth.Fail && r.SPF.Status != mailauth.SoftFail {
		return false
	}
	return !slices.ContainsFunc(r.DKIM, func(s mailauth.Signature) bool {
		return s.Status == mailauth.Pass && s.Domain == r.SPF.Domain
	})
}

// Inject delivers a queued message to a local address as if it had arrived at this server,
// which must have the role LMTP. It is queue.Config.Local.
func (s *Server) Inject(op cluster.OpID, from, to string, raw []byte) smtpclient.Result {
	ses := &session{srv: s, link: &link{srv: s}}
	tx := &transaction{cfg: s.config(), from: from, utf8: true, size: int64(len(raw)), isFromQueue: true}
	r := deliverReply(ses.deliverQueued(op, tx, to, raw))
	if r == nil {
		return smtpclient.Result{Status: smtpclient.Delivered, Code: "2.0.0", Reply: "stored as " + queueID(op)}
	}
	result := smtpclient.Result{
		Code:  fmt.Sprintf("%d.%d.%d", r.EnhancedCode[0], r.EnhancedCode[1], r.EnhancedCode[2]),
		Reply: r.Message,
	}
	if r.Code/100 == 5 {
		result.Status = smtpclient.Failed
	}
	if r == errUnknown || r == errClosed { // it counts as it would at another server
		result.Cause = refusal.UnknownRecipient
	}
	return result
}

// deliverQueued routes and stores the message of Inject.
func (s *session) deliverQueued(op cluster.OpID, tx *transaction, to string, raw []byte) error {
	if err := s.addRecipient(tx, to, &gosmtp.RcptOptions{}); err != nil {
		tx.keepFields(&commit.Message{Raw: raw, MessageID: trace.FindMessageID(raw)})
		s.traceRefusal(tx, "", to, err)
		return err
	}
	// The scripts of a cycle of redirects stop at their own loop marks.
	tx.hops = len(message.LookupAll(raw, "Received")) + len(message.LookupAll(raw, "X-Loop"))
	m, err := ingest.Message(raw)
	if err != nil {
		return err
	}
	tx.keepFields(&m)
	return tx.mergeResults(0, s.deliver(op, &m, tx))
}
