package provision

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/message/notice"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/frontend/queue/report"
	"altmail.se/altmail/frontend/sieve/delivery"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Notifier mails the provider's notices to users and to the operator.
type Notifier struct {
	Lookup  *lookup.Reader
	Commit  *commit.Writer
	Domains *domain.Service
	Log     *slog.Logger
	// Sieve finds the targets to which an account redirects a notice, Keys signs the notice for them,
	// and Queue sends it.
	Sieve *delivery.Runner
	Keys  *sign.Keys
	Queue *queue.Runner
	// Alert mails the operator at Policy.Contact, once for each op. It is needed if there is one.
	Alert func(ctx context.Context, op cluster.OpID, contact, subject, text string) error

	Settings *Settings

	replacedOps sync.Map // see queueNotice; emptied when a sweep has left nothing to repeat
	// secretFailed is the time of the last MailSecretOutside if that has failed.
	secretFailed atomic.Pointer[time.Time]
}

// DeriveOp returns the operation id of a notice, which is the same at every node and attempt.
func DeriveOp(id string) cluster.OpID {
	sum := sha256.Sum256([]byte("notice " + id))
	return cluster.OpID(sum[:16])
}

// noticePrefix gives a notice the null sender (RFC 3834 section 3.3).
const noticePrefix = "Return-Path: <>\r\n"

// composeNotice returns a mail from the postmaster of the provider's domain, or else of the fallback.
func (s *Notifier) composeNotice(fallback, to, subject, text string) (commit.Message, error) {
	now := s.Settings.FindWaitStart()
	from := cmp.Or(s.Domains.DescribeProvider().Domain, fallback)
	oneLine := strings.Join(strings.Fields(subject), " ")
	return ingest.Message(notice.Compose(s.Settings.DescribeBrand(), from, to, oneLine, text, now))
}

// NotifyUser puts a mail from the postmaster into an account's INBOX, whatever its quota, step
// and Sieve script. The mail is not forwarded.
func (s *Notifier) NotifyUser(ctx context.Context, id mailstore.AccountID, subject, text string) error {
	return s.NotifyUserOnce(ctx, commit.NewOp(), id, subject, text)
}

// NotifyUserOnce is NotifyUser for a call that may be repeated. It stores one mail for each op.
func (s *Notifier) NotifyUserOnce(ctx context.Context, op cluster.OpID, id mailstore.AccountID, subject, text string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a, err := s.Lookup.Open(ctx, id)
	if err != nil {
		return err
	}
	return s.deliverNotice(ctx, op, a, subject, text, false)
}

// checkPostmaster returns an error unless the default postmaster can read and send mail, as this
// node knows it. Notices to the operator go through that account, and one that is held there
// announces nothing. A restriction never blocks its own notice (H28). It is also the sender of
// notices to forwarding targets.
func (s *Notifier) checkPostmaster(ctx context.Context) error {
	postmaster, err := s.Lookup.Postmaster()
	if errors.Is(err, mailstore.ErrNoAddress) {
		return mailstore.NewError(err, "there is no default postmaster; choose one: altmail domain postmaster ADDRESS")
	}
	if err != nil {
		return err
	}
	if postmaster.Status == lookup.Suspended {
		return mailstore.NewError(mailstore.ErrNotPermitted,
			"the default postmaster is suspended; run: altmail account resume %s", postmaster.Address)
	}
	a, err := s.Lookup.Open(ctx, postmaster.Account)
	if err != nil {
		return err
	}
	sending, err := a.Sending(time.Now())
	if err != nil {
		return err
	}
	if sending.Frozen != mailstore.NotHeld {
		return mailstore.NewError(mailstore.ErrNotPermitted,
			"the default postmaster cannot send; run: altmail account sending %s --resume", postmaster.Address)
	}
	return nil
}

// NotifyOperator mails a notice to Policy.Contact, or without one to the default postmaster, once
// for each id.
func (s *Notifier) NotifyOperator(ctx context.Context, id, subject, text string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	op := DeriveOp(id)
	contact := s.Settings.ReadPolicy().Contact
	if contact != "" {
		return s.queueNotice(op, func(op cluster.OpID) error { return s.Alert(ctx, op, contact, subject, text) })
	}
	postmaster, err := s.Lookup.Postmaster()
	if err != nil {
		return fmt.Errorf("find the default postmaster: %w", err)
	}
	a, err := s.Lookup.Open(ctx, postmaster.Account)
	if err != nil {
		return err
	}
	return s.deliverNotice(ctx, op, a, subject, text, true)
}

// listNoticeTargets returns the addresses to which an account passes on a mail for its main address,
// by forwarding or by Sieve. It fails if a notice cannot be sent to them. The targets of aliases are
// left out, because they may be other people, who must not learn the alias's owner.
func (s *Notifier) listNoticeTargets(ctx context.Context, a *lookup.Account, m *commit.Message) ([]string, error) {
	forwards, err := a.Forwards(a.Address())
	if err != nil {
		return nil, err
	}
	redirects, err := s.Sieve.ListNoticeRedirects(ctx, a, m, s.Settings.readWallClock())
	if err != nil {
		return nil, fmt.Errorf("run the Sieve script: %w", err)
	}
	targets := slices.Concat(forwards, redirects)
	// No mail reaches an address without a valid domain, and the queue would refuse the others too.
	targets = slices.DeleteFunc(targets, func(addr string) bool { return address.FindDomain(addr) == "" })
	if len(targets) == 0 {
		return nil, nil
	}
	slices.Sort(targets)
	return slices.Compact(targets), s.checkPostmaster(ctx)
}

// deliverNotice stores a notice, once for each op. With forward, it also goes where the account
// passes on its mail, because the user may never look into the INBOX.
func (s *Notifier) deliverNotice(
	ctx context.Context, op cluster.OpID, a *lookup.Account, subject, text string, forward bool,
) error {
	m, err := s.composeNotice(address.FindDomain(a.Address()), "<"+a.Address()+">", subject, text)
	if err != nil {
		return err
	}
	var targets []string
	if forward {
		targets, err = s.listNoticeTargets(ctx, a, &m)
		if err != nil {
			return err
		}
	}
	err = s.storeNotice(ctx, op, a, &m, len(targets) > 0)
	if err != nil {
		return err
	}
	return s.forwardNotice(ctx, op, a, &m, targets)
}

// DeliverAdvice is deliverNotice with forward, for a notice that must not wait for the queue or the
// default postmaster. If it cannot be forwarded, it is only in the INBOX.
func (s *Notifier) DeliverAdvice(ctx context.Context, op cluster.OpID, a *lookup.Account, subject, text string) error {
	m, err := s.composeNotice(address.FindDomain(a.Address()), "<"+a.Address()+">", subject, text)
	if err != nil {
		return err
	}
	targets, listErr := s.listNoticeTargets(ctx, a, &m)
	if listErr != nil {
		targets = nil
	}
	err = s.storeNotice(ctx, op, a, &m, len(targets) > 0)
	if err != nil {
		return err
	}
	err = errors.Join(listErr, s.forwardNotice(ctx, op, a, &m, targets))
	if err == nil || isInterruption(ctx, err) {
		return err
	}
	s.Log.Warn("could not forward a notice; it is in the user's INBOX", "account", a.ID(), "err", err)
	return nil
}

// storeNotice puts a notice into an account's INBOX, once for each op. mayReturn is set if the notice
// also goes to targets, which may lead back to the account.
func (s *Notifier) storeNotice(
	ctx context.Context, op cluster.OpID, a *lookup.Account, m *commit.Message, mayReturn bool,
) error {
	inbox := []commit.Recipient{{Account: a.ID(), Prefix: []byte(noticePrefix)}}
	if mayReturn {
		inbox[0].Filter = delivery.NoticeFilter{Notice: m}
	}
	return s.Commit.Deliver(ctx, op, m, inbox)[0]
}

// forwardNotice queues a notice for an account's targets, if there are any, once for each op.
func (s *Notifier) forwardNotice(
	ctx context.Context, op cluster.OpID, a *lookup.Account, m *commit.Message, targets []string,
) error {
	if len(targets) == 0 {
		return nil
	}
	err := s.queueNotice(op, func(op cluster.OpID) error { return s.relayNotice(ctx, op, a, m.Raw, targets) })
	if err != nil {
		return fmt.Errorf("forward the notice: %w", err)
	}
	return nil
}

// queueNotice calls enqueue with an operation id for the notice that op names. A mail group answers
// a repeated id as before (R13), so after a refusal the next attempt gets a new one. Only this
// process knows that id; at worst, another node queues the notice a second time.
func (s *Notifier) queueNotice(op cluster.OpID, enqueue func(cluster.OpID) error) error {
	attempt := op
	replaced, ok := s.replacedOps.Load(op)
	if ok {
		attempt = replaced.(cluster.OpID)
	}
	err := enqueue(attempt)
	if errors.Is(err, mailstore.ErrOverQuota) || errors.Is(err, mailstore.ErrNotPermitted) {
		s.replacedOps.Store(op, commit.NewOp())
	}
	return err
}

// ForgetAttempts drops the operation ids that replace those of refused notices. Call it when no
// notice is left to repeat.
func (s *Notifier) ForgetAttempts() { s.replacedOps.Clear() }

// relayNotice queues a warning for an account's targets. The default postmaster is its sender, but it
// counts against the account and waits in its queue, so that it delays nobody else. No limit stops
// it, so it is not for notices that a user can cause at will.
func (s *Notifier) relayNotice(ctx context.Context, op cluster.OpID, a *lookup.Account, raw []byte, to []string) error {
	from, err := report.FindSender(ctx, s.Lookup)
	if err != nil {
		return err
	}
	m, e, err := s.signNotice(from, raw)
	if err != nil {
		return err
	}
	e.Forwarded = a.Address()
	for _, address := range to {
		e.To = append(e.To, mailstore.Addressee{Address: address})
	}
	out := s.Queue.Outgoing(a.ID(), e)
	out.Cause = commit.CauseWarning
	out.Note = "as a warning of the provider"
	_, _, err = s.Commit.Send(ctx, op, &m, out, nil)
	return err
}

// signNotice returns a notice with its DKIM signatures, and an envelope for it without recipients.
func (s *Notifier) signNotice(from string, raw []byte) (commit.Message, mailstore.Envelope, error) {
	facts := sign.Inspect(raw)
	fields, err := s.Keys.Sign(facts.Domain, raw)
	if err != nil {
		return commit.Message{}, mailstore.Envelope{}, err
	}
	m, err := ingest.Message(slices.Concat(fields, raw))
	return m, mailstore.Envelope{From: from, Report: true, EightBit: facts.EightBit, UTF8: facts.UTF8}, err
}
