// Package billing applies Stripe's events to accounts. It has no API key and makes no call.
// docs/billing.md is its guide, and docs/design/billing.md has the reasons.
//
// Stripe repeats events, and sends them in any order. They are therefore booked in each account's
// ledger, from which package ledger computes its plan and date. An event that cannot be applied
// becomes an [Item], which is tried again until it succeeds or the operator dismisses it.
//
// The methods of [Service] read linearizably, unless they say otherwise.
package billing

import (
	"context"
	"errors"
	"log/slog"
	"regexp"
	"slices"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// callTimeout bounds one webhook or one call of the operator.
const callTimeout = 10 * time.Second

// Service receives Stripe's events for a cluster. It is safe for concurrent use.
type Service struct {
	Lookup  *lookup.Reader
	Commit  *commit.Writer
	Domains *domain.Service
	Log     *slog.Logger

	Settings  *provision.Settings
	Directory *provision.Directory
	Notifier  *provision.Notifier
	Plans     *provision.Plans
	Terms     *provision.TermsService
	SignUps   *provision.SignUps

	// Now returns this node's wall clock.
	Now func() time.Time

	// refusalLogged is the Unix minute of the last line about a wrong signature.
	refusalLogged atomic.Int64
	// refused describes the last request that had a signature, if that was refused.
	refused atomic.Pointer[refusedSignature]
}

// New returns a Service for the cluster that the rules apply to.
func New(rules *provision.Rules, now func() time.Time) *Service {
	return &Service{
		Lookup:    rules.Lookup,
		Commit:    rules.Commit,
		Domains:   rules.Domains,
		Log:       rules.Log,
		Settings:  rules.Settings,
		Directory: rules.Directory,
		Notifier:  rules.Notifier,
		Plans:     rules.Plans,
		Terms:     rules.Terms,
		SignUps:   rules.SignUps,
		Now:       now,
	}
}

// endpoint is the record lookup.RecordStripe. The JSON is frozen.
type endpoint struct {
	Secrets []string `json:"secrets,omitempty"`
	// Theft is domain.Service.FindTheft when the secrets were set.
	Theft uint32 `json:"theft,omitempty"`
	// Confirmed is the cluster's incarnation if the secrets were set while logins were closed.
	Confirmed string `json:"confirmed,omitempty"`
}

// maxSecrets allows the old and the new secret during a change.
const maxSecrets = 2

var secretPattern = regexp.MustCompile(`^whsec_[!-~]{16,200}$`)

// SetSecrets replaces the signing secrets of the webhook. Without any, billing is off. An invalid
// secret is mailstore.ErrBadName.
func (s *Service) SetSecrets(ctx context.Context, secrets []string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	isInvalid := func(secret string) bool { return !secretPattern.MatchString(secret) }
	if len(secrets) > maxSecrets || slices.ContainsFunc(secrets, isInvalid) {
		return mailstore.NewError(mailstore.ErrBadName,
			"give the webhook's signing secret, which begins with whsec_, or two on separate lines; an API key is not needed")
	}
	if len(secrets) == 0 {
		return commit.SetRecord(ctx, s.Commit, lookup.RecordStripe, endpoint{})
	}
	if err := s.Lookup.SyncDirectory(ctx); err != nil {
		return err
	}
	theft, err := s.Domains.FindTheft()
	if err != nil {
		return err
	}
	hook := endpoint{Secrets: secrets, Theft: theft}
	err = s.Lookup.CheckLoginsOpen()
	if errors.Is(err, mailstore.ErrLoginsClosed) {
		_, hook.Confirmed = s.Settings.ReadClock()
	} else if err != nil {
		return err
	}
	return commit.SetRecord(ctx, s.Commit, lookup.RecordStripe, hook)
}

// checkSecretsCurrent returns mailstore.ErrLoginsClosed after a restore, which may have brought back a
// former secret (H27). That ends when the operator sets the secrets or opens the logins.
func (s *Service) checkSecretsCurrent() error {
	hook, err := s.readEndpoint()
	if err != nil {
		return err
	}
	if _, incarnation := s.Settings.ReadClock(); hook.Confirmed != "" && hook.Confirmed == incarnation {
		return nil
	}
	return s.Lookup.CheckLoginsOpen()
}

func (s *Service) readEndpoint() (endpoint, error) {
	return lookup.ReadRecord[endpoint](s.Lookup, lookup.RecordStripe)
}

// ReceiveEvent applies an event of the webhook, or else stores it as an Item. After an error it may have
// done a part, and the event must be repeated. After a restore, it returns mailstore.ErrLoginsClosed until
// the operator has set the secret again or opened the logins.
func (s *Service) ReceiveEvent(ctx context.Context, e stripe.Event) error {
	if e.Kind == stripe.Ignored {
		return nil
	}
	if err := s.Lookup.SyncDirectory(ctx); err != nil {
		return err
	}
	if err := s.checkSecretsCurrent(); err != nil {
		return err
	}
	if err := s.noteLastEvent(ctx); err != nil {
		return err
	}
	return s.handleEvent(ctx, e)
}

// handleEvent applies or stores a genuine event. The directory is up to date.
func (s *Service) handleEvent(ctx context.Context, e stripe.Event) error {
	item, found, err := s.readItem(identifyEvent(e))
	if err != nil {
		return err
	}
	if !found {
		item = Item{Event: e, State: Waiting, Received: s.Now().UTC().Truncate(time.Second)}
		if err := s.resolveReference(ctx, &item); err != nil {
			return err
		}
	}
	err = s.advanceItem(ctx, item)
	if isTemporary(err) && !found {
		return errors.Join(err, s.leaveToSweep(ctx, item))
	}
	if err != nil {
		return err
	}
	return s.retrySubscription(ctx, e.Subscription)
}

// leaveToSweep stores an item that could not be applied in time, as while this node loads its accounts.
// The sweep applies it before it takes an account's next step, which may be due before Stripe repeats it.
func (s *Service) leaveToSweep(ctx context.Context, item Item) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTimeout)
	defer cancel()
	item.Reason = "the first attempt was interrupted; it is tried again"
	return s.storeItem(ctx, item)
}

// retrySubscription tries the items of a subscription again. It follows each of its events. So if
// one node stores an invoice while another binds its subscription, one of them sees both.
func (s *Service) retrySubscription(ctx context.Context, subscription string) error {
	if subscription == "" {
		return nil
	}
	if err := s.Lookup.SyncDirectory(ctx); err != nil {
		return err
	}
	items, err := s.listItems()
	if err != nil {
		return err
	}
	return s.advanceItems(ctx, slices.DeleteFunc(items, func(i Item) bool { return i.Event.Subscription != subscription }))
}

// SweepItems tries all items again, and removes those that have expired. Each sweep of the accounts
// begins with it. The caller has brought the directory up to date.
func (s *Service) SweepItems(ctx context.Context) error {
	items, err := s.listItems()
	if err != nil {
		return err
	}
	return s.advanceItems(ctx, items)
}

// advanceItems does what is due for each item. After one whose outcome is unknown, the others of its
// subscription wait, so that they keep their order.
func (s *Service) advanceItems(ctx context.Context, items []Item) error {
	// A paid checkout waits for its invoice, so it comes last.
	slices.SortStableFunc(items, func(a, b Item) int {
		return compareBools(a.Event.Kind == stripe.Checkout, b.Event.Kind == stripe.Checkout)
	})
	events := job.NewBatch(ctx, "Stripe's event", 2*callTimeout)
	waits := map[string]bool{}
	for _, item := range items {
		subscription := item.Event.Subscription
		if subscription != "" && waits[subscription] {
			continue
		}
		events.Do(item.ID(), func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, callTimeout)
			defer cancel()
			waits[subscription] = true // it stays so after a panic
			err := s.advanceItem(ctx, item)
			waits[subscription] = isTemporary(err)
			return err
		})
	}
	return events.Err()
}

// advanceItem does what is due for an item, which need not be stored yet.
func (s *Service) advanceItem(ctx context.Context, item Item) error {
	switch {
	case item.hasExpired(s.Now()):
		return s.removeItem(ctx, item)
	case item.State != Waiting:
		return nil
	case item.isReturn():
		return s.reportReturn(ctx, item)
	}
	result, err := s.applyItem(ctx, item)
	if isTemporary(err) {
		return err
	}
	if err != nil { // a repetition would fail too, and Stripe gives up after three days
		result.obstacle = err.Error()
	}
	next := item
	next.Account = result.account
	switch {
	case result.obstacle != "":
		next.Reason = result.obstacle
	case result.review != "":
		next.State = Review
		next.Reason = result.review
	case item.Reason != "" && item.isPrepayment():
		// It has waited, so the operator may have chosen another account than the one that its copies name.
		next.markDismissed(s.Now())
	default:
		return s.removeItem(ctx, item)
	}
	return s.storeItem(ctx, next)
}

// isTemporary reports whether an error passes by itself, and leaves the outcome of a change unknown.
func isTemporary(err error) bool {
	return errors.Is(err, cluster.ErrUnavailable) || errors.Is(err, context.DeadlineExceeded) ||
		errors.Is(err, context.Canceled) || errors.Is(err, mailstore.ErrConflict)
}

// compareBools orders false before true.
func compareBools(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}
