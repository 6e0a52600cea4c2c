package billing

// This file holds the sweep's work on ledgers: renewals about which Stripe is silent, plans that begin
// later, and subscriptions that pay a second time.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"altmail.se/altmail/frontend/provider/ledger"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// overdueDays is the age of a missing renewal at which cluster status warns. Stripe then still repeats its event.
	overdueDays = 3
	// recordLastEvent names the cluster's record with the time at which the webhook last took an event. Frozen.
	recordLastEvent = "billing/last-event"
)

func (s *Service) findToday() lookup.Day { return lookup.FindDay(s.Settings.FindWaitStart()) }

// readLastEvent returns when the webhook last took an event, exact to a minute. That is zero if it is
// not known. The next event replaces a damaged record.
func (s *Service) readLastEvent() (time.Time, error) {
	last, err := lookup.ReadRecord[time.Time](s.Lookup, recordLastEvent)
	if errors.Is(err, mailstore.ErrDamagedRecord) {
		return time.Time{}, nil
	}
	return last, err
}

// noteLastEvent records that the webhook works. Only a signed event may cause that.
func (s *Service) noteLastEvent(ctx context.Context) error {
	now := s.Now().UTC().Truncate(time.Second)
	last, err := s.readLastEvent()
	if err != nil || now.Sub(last).Abs() < time.Minute {
		return err
	}
	return commit.SetRecord(ctx, s.Commit, recordLastEvent, now)
}

// WatchSilence holds back the steps of non-payment for all accounts if no event at all has come since
// an overdue renewal, because prepayments and retried cards are then missing too. That lasts until no
// renewal is overdue. Each sweep of the accounts begins with it.
func (s *Service) WatchSilence(ctx context.Context) error {
	figures, err := s.ReadFigures(ctx)
	if err != nil {
		return err
	}
	isOn, err := s.Settings.IsBillingOn()
	if err != nil {
		return err
	}
	hasStopped := lookup.FindDay(figures.LastEvent) <= figures.latestOverdue
	isSilent := isOn && figures.Overdue > 0 && (hasStopped || figures.StepsHeld)
	if isSilent == figures.StepsHeld {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return commit.ChangeRecord(ctx, s.Commit, provision.RecordHeartbeat, func(h *provision.Heartbeat) error {
		if h.StripeSilent && !isSilent {
			h.Outages++
		}
		h.StripeSilent = isSilent
		return nil
	})
}

// SweepLedger begins a plan whose day has come, and announces a smaller plan or a second payment. It
// returns the account's terms afterwards, and when to look again or zero. For most accounts it reads nothing.
func (s *Service) SweepLedger(ctx context.Context, p lookup.Profile, t lookup.Terms) (lookup.Terms, time.Time, error) {
	now, _ := s.Settings.ReadClock()
	today := lookup.FindDay(now)
	lacksSummary := !t.Ledger.Known && p.Subscribed && t.Renews
	if lacksSummary && !p.BoughtAgain && lookup.FindDay(t.PaidUntil) > today {
		return t, t.PaidUntil, nil // its next invoice will probably convert it
	}
	if t.Closure.Concealed || !(lacksSummary || t.Ledger.ChangesPlan || t.Ledger.PaysTwice) {
		return t, time.Time{}, nil
	}
	auditCtx := s.Directory.BeginAudit(ctx, p.ID, "account set", "paid periods")
	after, err := s.Terms.ChangeLedger(auditCtx, p.ID, func(*provision.Booking) error { return nil })
	if errors.Is(err, mailstore.ErrNoAccount) {
		return t, time.Time{}, nil
	}
	if err != nil {
		return t, time.Time{}, err
	}
	// The mails have a change of their own, so that their failure holds back no plan.
	if (after.Ledger.ChangesPlan || after.Ledger.PaysTwice) && after.Closure.By == "" {
		_, err = s.Terms.ChangeLedger(ctx, p.ID, func(b *provision.Booking) error {
			owed := b.ComputeStatement(lookup.FindDay(b.Now), b.Plans)
			if err := s.announceSurplus(ctx, b, owed); err != nil {
				return err
			}
			return s.announceDowngrade(ctx, b, owed)
		})
	}
	return after, (today + 1).FindStart(), err
}

// announceDowngrade reminds the user once that a smaller plan is about to begin, because the mail may not fit.
func (s *Service) announceDowngrade(ctx context.Context, b *provision.Booking, owed ledger.Statement) error {
	next, found := owed.FindDowngrade(b.Plans)
	reminder := (next.From - 1).FindStart().Add(-s.Settings.ReadPolicy().Schedule.RemindBefore)
	if !found || next.From == b.Reminded || b.Now.Before(reminder) {
		return nil
	}
	payment, err := s.Plans.ExplainPayment(b.Account, *b.Terms)
	if err != nil {
		return err
	}
	text := fmt.Sprintf("Your account %s has the plan %s until %s. Then the plan %s begins, for which you have paid already.\n",
		b.Account.Address(), owed.Plan, next.From-1, next.Plan)
	if quota := b.Plans[next.Plan].Quota; quota != 0 {
		text += fmt.Sprintf("\nThat plan has room for %s. If you have more mail then, none is deleted, but you get no new mail.\n",
			humanize.IBytes(quota))
	}
	text += "\nYou need to pay only if you want to keep the plan " + owed.Plan + ".\n" + payment
	b.Reminded = next.From
	op := provision.DeriveOp(fmt.Sprintln("downgrade", b.Account.ID(), next.From))
	return s.Notifier.DeliverAdvice(ctx, op, b.Account, "Your mail account soon has a smaller plan", text)
}

// announceSurplus tells the user and the operator which subscriptions to cancel, once for each.
func (s *Service) announceSurplus(ctx context.Context, b *provision.Booking, owed ledger.Statement) error {
	address := b.Account.Address()
	for _, r := range owed.Renewing {
		if !r.Surplus || r.Announced || !b.Terms.Renews {
			continue
		}
		// The operation ids follow from the subscription, so a repetition by any node stores no second mail.
		text := fmt.Sprintf("%[1]s pays twice. No paid day is lost, and the user is told too.\n\n"+
			"Subscription: %[2]s\nCustomer: %[3]s\nWhat to do: %[4]s\n\n"+
			"Stripe's portal shows a user only the newest subscription, so this one may need you.\n"+
			"To see all payments: altmail billing show %[1]s\n"+
			"If the user wants to keep it: altmail billing dismiss %[2]s\n",
			address, r.ID, r.Customer, explainSurplus(owed))
		err := s.Notifier.NotifyOperator(ctx, "operator surplus "+r.ID, "A customer pays twice: cancel "+r.ID, text)
		if err != nil {
			return fmt.Errorf("tell the operator of a second payment: %w", err)
		}
		op := provision.DeriveOp("surplus " + r.ID)
		err = s.Notifier.DeliverAdvice(ctx, op, b.Account, "You pay twice for your mail account", s.composeSurplus(address, r, owed))
		if err != nil {
			return fmt.Errorf("tell the user of a second payment: %w", err)
		}
		b.FindSubscription(r.ID).Announced = true
	}
	return nil
}

// explainSurplus tells the operator what to do about a statement's surplus subscription.
func explainSurplus(owed ledger.Statement) string {
	if kept := owed.Renewing[0]; !kept.Surplus {
		return "cancel it in Stripe's dashboard, because " + kept.ID + " renews too"
	}
	return "cancel it in Stripe's dashboard, because the account is prepaid until " + owed.PaidUntil.String()
}

// composeSurplus returns the user's mail about a subscription that should be canceled.
func (s *Service) composeSurplus(address string, r ledger.Renewal, owed ledger.Statement) string {
	var b strings.Builder
	if kept := owed.Renewing[0]; kept.Surplus {
		fmt.Fprintf(&b, "You have paid for your account %s in advance, but a subscription renews it too.\n\nCancel %s.\n", address, r)
	} else {
		fmt.Fprintf(&b, "More than one subscription renews your account %s.\n\nCancel %s.\nKeep %s.\n", address, r, kept)
	}
	fmt.Fprintf(&b, "\nYou lose no paid day. Your payments add up, and now last until %s.\n", owed.PaidUntil)
	isNewer := func(other ledger.Renewal) bool { return other.Began.After(r.Began) }
	portal := s.Settings.ReadPolicy().Provider.PaymentURL
	switch {
	case portal == "":
		b.WriteString("\nTo cancel it, " + s.Settings.ReferToSupport() + "\n")
	case slices.ContainsFunc(owed.Renewing, isNewer):
		b.WriteString("\nThe payment service shows you only your newest subscription. To cancel the older one, " +
			s.Settings.ReferToSupport() + "\n")
	default:
		b.WriteString("\nCancel it here:\n" + portal + "\n")
	}
	b.WriteString("\nYour provider is told too. If you have canceled it already, you need to do nothing.\n")
	return b.String()
}

// Doubt is a subscription that needs the operator.
type Doubt struct {
	Account                mailstore.AccountID
	Subscription, Customer string
	State                  string // "overdue" or "surplus"
	Reason                 string
}

// maxDoubts bounds the accounts whose subscriptions one status lists, for each state.
const maxDoubts = 500

// listDoubts returns the subscriptions that need the operator, as this node knows them.
func (s *Service) listDoubts(ctx context.Context) ([]Doubt, error) {
	overdue := s.findToday() - overdueDays
	var accounts []mailstore.AccountID
	for _, matches := range []func(lookup.Profile) bool{
		func(p lookup.Profile) bool { return p.Ledger.PaysTwice && p.IsCustomer() },
		func(p lookup.Profile) bool {
			return !p.Ledger.PaysTwice && p.Ledger.AwaitsRenewal(overdue) && p.IsCustomer()
		},
	} {
		ids, err := s.Lookup.FindProfiles(ctx, matches)
		if err != nil {
			return nil, err
		}
		slices.Sort(ids)
		accounts = append(accounts, ids[:min(len(ids), maxDoubts)]...)
	}
	var doubts []Doubt
	for _, id := range accounts {
		_, owed, err := s.Plans.ReadLedger(id)
		if errors.Is(err, mailstore.ErrDamaged) {
			doubts = append(doubts, Doubt{Account: id, Reason: "its payments are damaged; run altmail check"})
		} else if err != nil {
			return nil, err
		}
		for _, r := range owed.Renewing {
			if r.Surplus {
				doubts = append(doubts, Doubt{id, r.ID, r.Customer, "surplus", explainSurplus(owed)})
			}
			if r.Due != 0 && r.Due <= overdue {
				reason := "it should have renewed on " + r.Due.String() + ", and no payment or failure is reported"
				if p, _ := s.Lookup.RecallProfile(id); p.UnpaidStep >= lookup.StepReadOnly {
					reason += "; the account is " + p.UnpaidStep.String() + " already, which account set --step none ends"
				}
				doubts = append(doubts, Doubt{id, r.ID, r.Customer, "overdue", reason})
			}
		}
	}
	return doubts, nil
}

// dismissSubscription decides the doubts about a subscription. An overdue renewal then counts as not
// paid, and a second payment as wanted.
func (s *Service) dismissSubscription(ctx context.Context, account mailstore.AccountID, id string) error {
	_, err := s.Terms.ChangeLedger(ctx, account, func(b *provision.Booking) error {
		subscription := b.FindSubscription(id)
		if subscription == nil {
			return newNoItemError(id)
		}
		today := lookup.FindDay(b.Now)
		isSurplus := func(r ledger.Renewal) bool { return r.ID == id && r.Surplus }
		if slices.ContainsFunc(b.ComputeStatement(today, b.Plans).Renewing, isSurplus) {
			subscription.Accepted = true
		}
		b.FailRenewal(subscription, today-overdueDays)
		return nil
	})
	return err
}
