package smtp

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	gosmtp "github.com/emersion/go-smtp"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/frontend/sieve/delivery"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Outbound lets a server queue mail for other providers: mail that an account submits,
// and copies for addresses that forward. All fields are required.
type Outbound struct {
	Lookup *lookup.Reader
	Commit *commit.Writer
	Runner *queue.Runner
	Relays *queue.Relays
	Keys   *sign.Keys
}

// maxForwardHops is the number of Received fields above which a message is not forwarded.
const maxForwardHops = 50

// maxORCPT is the longest ORCPT and ENVID parameter that is kept (RFC 3461 section 5.4).
const maxORCPT = 500

var (
	errDomain     = newReply(550, 5, 1, 2, "the recipient's domain is not a valid, fully qualified name")
	errQueueFull  = newReply(452, 4, 3, 1, "too much of your mail is still waiting to be sent, try again later")
	errLongLine   = newReply(550, 5, 6, 0, "message has a line of more than 998 bytes that cannot be broken (RFC 5321 section 4.5.3.1.6)")
	errParameter  = newReply(501, 5, 5, 4, "ORCPT or ENVID is too long")
	errOnlyBounce = newReply(550, 5, 7, 1, "this address takes only delivery status notifications")
	errProbeApart = newReply(452, 4, 5, 3, "this recipient needs a separate transaction")
	errRequireTLS = newReply(530, 5, 7, 10, "REQUIRETLS needs a TLS session")
)

// isRemote reports whether a submitted recipient belongs to another provider.
func (s *session) isRemote(ctx context.Context, tx *transaction, local, domain string) (bool, error) {
	cfg := s.srv.config()
	if cfg.Role != Submission || cfg.Outbound == nil || strings.EqualFold(domain, cfg.Hostname) {
		return false, nil
	}
	clean, err := address.CleanDomain(domain)
	if err != nil {
		return false, errDomain
	}
	isHere, err := tx.isDeliveredHere(ctx, local+"@"+clean)
	if err != nil || isHere {
		return false, err
	}
	if !strings.Contains(clean, ".") {
		return false, errDomain
	}
	// The queue delivers the message here after all if the MX records of such a domain name this node.
	isOurs, err := cfg.Outbound.Lookup.LocalDomain(clean)
	if err != nil {
		return false, err
	}
	tx.diverted = tx.diverted || isOurs
	return true, nil
}

// isDeliveredHere is lookup.Reader.IsDeliveredHere, but catches up before the transaction's first
// false. The domain or the address may have been added through another node a moment ago, and negative
// answers need a read index (H8).
func (tx *transaction) isDeliveredHere(ctx context.Context, address string) (bool, error) {
	store := tx.cfg.Outbound.Lookup
	isHere, err := store.IsDeliveredHere(address)
	if err != nil || isHere || tx.synced {
		return isHere, err
	}
	if err := store.SyncDirectory(ctx); err != nil {
		return false, err
	}
	tx.synced = true
	return store.IsDeliveredHere(address)
}

// routeRecipient resolves a local recipient and the targets that it forwards to.
func (s *session) routeRecipient(ctx context.Context, tx *transaction, r *rcpt, local, domain string) (err error) {
	cfg := s.srv.config()
	out := cfg.Outbound
	size := max(tx.size-sizeTolerance, 0)
	if out != nil && (tx.from == "" || cfg.Role != Submission) {
		// A bounce of a forwarded message goes to the account that forwarded it.
		// The state time keeps a jump of the clock from expiring the address (H21).
		now := min(cfg.now().UnixMilli(), int64(out.Lookup.Time(cluster.Directory)))
		a, err := out.Lookup.Returned(ctx, local, domain, time.UnixMilli(now))
		switch {
		case errors.Is(err, mailstore.ErrNoAddress): // it is no return path
		case err != nil:
			return err
		default:
			return s.routeReturned(ctx, tx, r, a, size)
		}
	}
	r.Recipient, err = cfg.Directory.Route(ctx, local, domain, size)
	if err != nil {
		return err
	}
	return r.openOwner(ctx, tx)
}

// openOwner opens a local recipient's account and reads its forwards, if the server can send mail on.
func (r *rcpt) openOwner(ctx context.Context, tx *transaction) (err error) {
	out := tx.cfg.Outbound
	if out == nil || r.Members != nil {
		return nil
	}
	r.owner, err = out.Lookup.Open(ctx, r.Account)
	if err != nil {
		return err
	}
	return r.readForwards(ctx, tx)
}

// routeReturned resolves a recipient that is the return path of mail that an account forwarded.
func (s *session) routeReturned(ctx context.Context, tx *transaction, r *rcpt, a *lookup.Account, size int64) (err error) {
	r.returned = true
	r.probe = tx.from != ""
	if r.probe {
		return nil
	}
	local, domain, _ := address.Split(a.Address())
	r.Recipient, err = s.srv.config().Directory.Route(ctx, local, domain, size)
	return err
}

// readForwards finds the targets of a local recipient, and what their copies need.
func (r *rcpt) readForwards(ctx context.Context, tx *transaction) (err error) {
	r.forwards, err = r.owner.Forwards(r.Address)
	if err != nil {
		return err
	}
	if len(r.forwards) == 0 {
		return nil
	}
	r.byOperator, err = r.owner.IsForwardedByOperator(r.Address)
	if err != nil {
		return err
	}
	r.ownTargets, err = r.owner.CountOwnTargets()
	if err != nil {
		return err
	}
	r.loopMark, err = r.owner.LoopMark(r.Address)
	if err != nil {
		return err
	}
	// The sender's SPF record does not name this cluster, so a copy gets a return path of
	// ours. A bounce stays a bounce.
	if tx.from != "" {
		r.returnPath, err = r.owner.ReturnPath(ctx, r.Address, tx.cfg.now())
	}
	return err
}

// hasQueuedCopy reports whether the message or a forwarded copy goes through the queue. Only the queue
// decides whether that leaves the cluster.
func (tx *transaction) hasQueuedCopy() bool {
	return slices.ContainsFunc(tx.to, func(r rcpt) bool { return r.outside || (len(r.forwards) > 0 && r.junk == "") })
}

// signMessage returns a submitted message in its final form, with its DKIM signatures.
func (s *session) signMessage(tx *transaction, raw []byte, id string) ([]byte, *gosmtp.SMTPError) {
	cfg := s.srv.config()
	raw, facts, err := sign.Prepare(raw, sign.Options{
		Domain:     cfg.Hostname,
		From:       s.ownAddress(tx),
		Now:        cfg.now(),
		KeepSigned: tx.outsideAuthor,
	})
	switch {
	case errors.Is(err, sign.ErrLongLine):
		return nil, errLongLine
	case errors.Is(err, sign.ErrBigHeader):
		return nil, errBigHeader
	case err != nil:
		return nil, errNewline
	}
	domain := facts.Domain
	if tx.outsideAuthor {
		domain = address.FindDomain(s.ownAddress(tx))
	}
	fields, err := cfg.Outbound.Keys.Sign(domain, raw)
	if err != nil {
		cfg.Log.Error("smtp: could not sign a message", "id", id, "err", err)
		return nil, errLocal
	}
	tx.facts = &facts
	return slices.Concat(fields, raw), nil
}

// queueEnvelope returns the envelope of a queued message. It asks for SMTPUTF8 only if needed,
// because a server without that extension must refuse the message.
func (tx *transaction) queueEnvelope(m *commit.Message, from string, to []mailstore.Addressee) mailstore.Envelope {
	if tx.facts == nil {
		tx.facts = new(sign.Inspect(m.Raw))
	}
	e := mailstore.Envelope{From: address.WithCleanDomain(from), EightBit: tx.facts.EightBit, RequireTLS: tx.requireTLS}
	e.UTF8 = tx.facts.UTF8 || !address.IsASCII(e.From)
	for _, a := range to {
		a.Address = address.WithCleanDomain(a.Address)
		if !slices.ContainsFunc(e.To, func(b mailstore.Addressee) bool { return a.Address == b.Address }) {
			e.To = append(e.To, a)
		}
	}
	return e
}

// forwardedCopy returns the copy of a message that an account's addresses forward, or nil. The
// stored bytes stay unchanged, so their signatures remain valid.
func (s *session) forwardedCopy(tx *transaction, m *commit.Message, id string, rcpts []*rcpt) *commit.Outgoing {
	var first *rcpt
	var to []mailstore.Addressee
	var exempt []string
	for _, r := range rcpts {
		if r.junk != "" {
			continue // the receiver would blame this cluster for the junk
		}
		for _, target := range r.forwards {
			if r.byOperator {
				exempt = append(exempt, address.WithCleanDomain(quoteAddress(target)))
			}
			to = append(to, mailstore.Addressee{Address: quoteAddress(target)})
			if first == nil {
				first = r
			}
		}
	}
	if first == nil {
		return nil
	}
	cfg := s.srv.config()
	loopField, reason := s.checkForwarding(tx, m, id, first, len(to))
	if reason != "" {
		first.notForwarded = reason
		s.logNotForwarded(id, first.Account, reason)
		return nil
	}

	e := tx.queueEnvelope(m, first.returnPath, to)
	e.Forwarded = first.address
	e.Prefix = loopField
	ctx, cancel := context.WithTimeout(s.srv.ctx, cfg.RouteTimeout)
	defer cancel()
	if err := tx.forward.Prepare(ctx, first.owner, first.Address, &e); err != nil {
		// The target may still accept the copy, and the account hears of it otherwise.
		cfg.Log.Error("smtp: could not rewrite the author of a forwarded message", "id", id, "err", err)
	}
	out := cfg.Outbound.Runner.Outgoing(first.Account, e)
	// The message may reach the address by several ways. A way with other targets must not count as a repetition.
	op := sha256.Sum256(fmt.Appendf(nil, "forward %s %q %q", tx.digest, first.Address, e.To))
	out.Op = cluster.OpID(op[:16])
	out.Exempt = exempt
	out.Targets = first.ownTargets
	return out
}

// checkForwarding returns the loop field for a recipient's copy to a number of targets, or else
// the reason why the message is not forwarded.
func (s *session) checkForwarding(tx *transaction, m *commit.Message, id string, r *rcpt, targets int) (loopField []byte, reason string) {
	const notAllowed = "not allowed by the account's plan or state"
	allowed, err := r.owner.ReadAllowance()
	if err != nil {
		s.srv.config().Log.Error("smtp: could not read the plan of an account", "id", id, "err", err)
		return nil, notAllowed
	}
	if !allowed.Forwarding {
		return nil, notAllowed
	}
	header := m.Raw[:m.HeaderLen]
	// The account's script gets one share of the remaining copies.
	loopField = delivery.LoopField(header, r.loopMark, targets+1)
	if loopField == nil || tx.hops > maxForwardHops || bytes.Contains(header, []byte(r.loopMark)) {
		return nil, "mail loop"
	}
	if tx.impostor { // our SPF record would vouch for a copy that is sent as somebody else (P11)
		return nil, "unauthenticated From"
	}
	return loopField, ""
}

func quoteAddress(addr string) string {
	local, domain, _ := address.Split(addr)
	return address.Quote(local, domain)
}

func (s *session) logNotForwarded(id string, a mailstore.AccountID, reason string) {
	log := s.srv.config().MailLog
	log.Line("mail not forwarded", slog.String("id", id), log.Account(a), slog.String("reason", reason))
}

// storeAndQueue delivers a message to local recipients and queues it for the others. It returns
// the local recipients' results, or one error for all recipients.
func (s *session) storeAndQueue(op cluster.OpID, m *commit.Message, tx *transaction, to []commit.Recipient) ([]error, error) {
	cfg := s.srv.config()
	// The relay goes first, because its refusal must cover all recipients.
	if err := s.relayMessage(tx, m); err != nil {
		return nil, err
	}
	outside := tx.listOutside()
	if outside == nil {
		return cfg.Deliverer.Deliver(s.srv.ctx, op, m, to), nil
	}
	e := tx.queueEnvelope(m, tx.from, outside)
	e.Ret = tx.ret
	e.EnvID = tx.envID
	// REQUIRETLS overrides the header field (RFC 8689 section 4.1).
	e.TLSOptional = tx.facts.TLSOptional && !tx.requireTLS
	out := cfg.Outbound.Runner.Outgoing(s.user.Account, e)
	out.Spam = slices.ContainsFunc(tx.to, func(r rcpt) bool { return r.outside && r.junk != "" })
	q, errs, err := cfg.Outbound.Commit.Send(s.srv.ctx, op, m, out, to)
	switch {
	case errors.Is(err, mailstore.ErrOverQuota):
		return nil, errQueueFull
	case errors.Is(err, mailstore.ErrReadOnly):
		return nil, s.explainRefusal(errReadOnly)
	case errors.Is(err, mailstore.ErrNotPermitted):
		return nil, s.explainRefusal(errDisabled)
	case err != nil:
		return nil, err
	}
	tx.queued = &q
	cfg.Outbound.Runner.Alert(s.srv.ctx, s.user.Account, q)
	return errs, nil
}

func (tx *transaction) listOutside() (outside []mailstore.Addressee) {
	for i := range tx.to {
		if r := &tx.to[i]; r.outside && r.relay == nil {
			outside = append(outside, r.addressee())
		}
	}
	return outside
}

func (r *rcpt) addressee() mailstore.Addressee {
	return mailstore.Addressee{Address: r.address, Original: r.original, Notify: r.notify}
}

// sendSuccessDSN notifies the sender of the local recipients that asked for it with
// NOTIFY=SUCCESS and got the message.
func (s *session) sendSuccessDSN(tx *transaction, m *commit.Message, id string, errs []error) {
	e := mailstore.Envelope{From: tx.from, EnvID: tx.envID}
	for i := range tx.to {
		if r := &tx.to[i]; errs[i] == nil && !r.outside && !r.continues && slices.Contains(r.notify, "SUCCESS") {
			e.To = append(e.To, r.addressee())
		}
	}
	if e.To != nil && e.From != "" {
		s.srv.config().Outbound.Runner.Confirm(s.srv.ctx, s.user.Account, id, e, m.Raw[:m.HeaderLen])
	}
}

// acceptedReply returns the positive reply to a message.
func (tx *transaction) acceptedReply(id string) error {
	switch {
	case tx.queued == nil:
		return newReply(250, 2, 0, 0, "stored as "+id)
	case tx.queued.Hold != mailstore.NotHeld:
		return newReply(250, 2, 0, 0, "queued as "+id+" and held until the operator releases it")
	}
	return newReply(250, 2, 0, 0, "queued as "+id)
}
