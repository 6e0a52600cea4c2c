package population

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"time"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/stripe/stripetest"
)

const (
	// renewalsAtOnce is also the number of subscribers, if there are enough accounts.
	renewalsAtOnce = 80
	// repeats is how often a cheap request is measured.
	repeats = 41
	// quotaSamples is the number of accounts that must show a plan's new quota.
	quotaSamples = 50
)

func makeSubscriber(account int) stripetest.Customer {
	return stripetest.Customer{ID: fmt.Sprintf("cus_%d", account), Subscription: fmt.Sprintf("sub_%d", account)}
}

// measureRequests measures the requests that concern one customer.
func (s *survey) measureRequests(ctx context.Context) error {
	subscribers := min(renewalsAtOnce, s.accounts)
	if err := s.measureImport(ctx, subscribers); err != nil {
		return err
	}
	if err := s.recordCPU(customerCPU, repeats, func() error { return s.findCustomer(ctx) }); err != nil {
		return err
	}
	if err := s.recordCPU(traceCPU, repeats, func() error { return s.traceMail(ctx) }); err != nil {
		return err
	}
	renewed := 0
	err := s.recordCPU(renewalCPU, min(repeats, subscribers), func() error {
		renewed++
		return s.renewSubscription(ctx, renewed-1, time.Now().AddDate(2, 0, 0))
	})
	if err != nil {
		return err
	}
	if err := s.measureRenewalsAtOnce(ctx, subscribers); err != nil {
		return err
	}
	return s.recordMemory(memory, "VmRSS")
}

// measureImport gives the first accounts a subscription, as the lines of billing import do.
func (s *survey) measureImport(ctx context.Context, subscribers int) error {
	var samples []float64
	for i := range subscribers {
		customer := makeSubscriber(i)
		used, err := s.measureCPU(func() error {
			_, err := s.admin.ImportCustomer(ctx, &adminpb.ImportCustomerRequest{
				Address:      formatAddress(i),
				Plan:         planName,
				PaidUntil:    formatPaidUntil(),
				Customer:     customer.ID,
				Subscription: customer.Subscription,
			})
			return err
		})
		if err != nil {
			return err
		}
		samples = append(samples, used)
	}
	s.figures[importCPU] = findMedian(samples)
	return nil
}

// findCustomer makes the calls of account list --customer. During the start of that program, the
// nodes' background work would cost more than the calls.
func (s *survey) findCustomer(ctx context.Context) error {
	request := &adminpb.ListAccountsRequest{Customer: makeSubscriber(0).ID}
	found := 0
	for {
		page, err := s.admin.ListAccounts(ctx, request)
		if err != nil {
			return err
		}
		found += len(page.Accounts)
		if page.Next == "" {
			break
		}
		request.After = page.Next
	}
	if found != 1 {
		return fmt.Errorf("the customer has %d accounts instead of one", found)
	}
	return nil
}

// traceMail makes the call of trace --to.
func (s *survey) traceMail(ctx context.Context) error {
	trace, err := s.admin.TraceMail(ctx, &adminpb.TraceMailRequest{To: formatAddress(0)})
	if err != nil {
		return err
	}
	if len(trace.Events) < messagesPerAccount {
		return fmt.Errorf("the trace has only %d events; is the population older than a week?", len(trace.Events))
	}
	return nil
}

func (s *survey) renewSubscription(ctx context.Context, account int, until time.Time) error {
	invoice := stripetest.Invoice{ID: stripetest.NewID("in"), Price: planPrice, Start: time.Now(), End: until}
	return s.postEvent(ctx, makeSubscriber(account).PayInvoice(invoice))
}

// measureRenewalsAtOnce renews all subscriptions at the same moment. Each renewal that gets 200 must
// have extended its account.
func (s *survey) measureRenewalsAtOnce(ctx context.Context, subscribers int) error {
	until := time.Now().AddDate(2, 1, 0)
	var refused atomic.Int64
	err := s.recordTime(renewalsTime, func() error {
		return runParallel(ctx, subscribers, subscribers, 1, func(ctx context.Context, i int) error {
			err := s.renewSubscription(ctx, i, until)
			// An overloaded node may close the connection without an answer.
			if errors.Is(err, errUnavailable) || errors.Is(err, io.EOF) {
				refused.Add(1)
				return nil
			}
			if err != nil {
				return err
			}
			return s.checkPaid(ctx, i, until)
		})
	})
	if err != nil {
		return err
	}
	s.figures[renewalsRefused] = float64(refused.Load())
	return nil
}

// checkPaid checks that an account is paid for at least until the day before a time.
func (s *survey) checkPaid(ctx context.Context, account int, until time.Time) error {
	a, err := s.admin.ShowAccount(ctx, &adminpb.ShowAccountRequest{Address: formatAddress(account)})
	if err != nil {
		return err
	}
	if a.PaidUntil < until.UTC().AddDate(0, 0, -1).Format(time.DateOnly) {
		return fmt.Errorf("%s is paid only until %q after its renewal", formatAddress(account), a.PaidUntil)
	}
	return nil
}

// measureLists measures the lists of all accounts and of all domains.
func (s *survey) measureLists(ctx context.Context) error {
	err := s.recordCPU(accountListCPU, 5, func() error { return s.runList(ctx, "account", s.accounts) })
	if err != nil {
		return err
	}
	return s.recordCPU(domainListCPU, 5, func() error { return s.runList(ctx, "domain", s.accounts/accountsPerDomain) })
}

// runList runs a noun's list command, which must print at least so many lines.
func (s *survey) runList(ctx context.Context, noun string, least int) error {
	out, err := s.cluster.Pipe(ctx, s.first, "", noun, "list")
	if err != nil {
		return err
	}
	if lines := strings.Count(out, "\n"); lines < least {
		return fmt.Errorf("%s list prints %d lines instead of %d", noun, lines, least)
	}
	return nil
}

// measurePlan changes the plan's quota, and measures until a sample of the accounts shows it.
func (s *survey) measurePlan(ctx context.Context) error {
	return s.recordCPU(planCPU, 1, func() error {
		if err := s.runCommand(ctx, "plan", "set", planName, "--quota=6GiB"); err != nil {
			return err
		}
		for i := range quotaSamples {
			request := &adminpb.ShowAccountRequest{Address: formatAddress(i * s.accounts / quotaSamples)}
			err := s.cluster.WaitFor(ctx, "the new quota", 200*time.Millisecond, func() (bool, error) {
				a, err := s.admin.ShowAccount(ctx, request)
				return a.GetQuotaBytes() == 6<<30, err
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
}
