package population

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/stripe/stripetest"
)

// These values are stored in a population, so a change makes the kept ones useless.
const (
	homeDomain   = "home.example"
	password     = "plum-kettle-orbit-42"
	stripeSecret = "whsec_populationpopulationpopulation"
	planName     = "basic"
	planPrice    = "price_basic"
	prepaidLink  = "plink_year"
)

const (
	messagesPerAccount   = 3
	recipientsPerMessage = 20
	accountsPerDomain    = 40
	// fillers is the number of accounts that are created at once, so that they share log batches.
	fillers = 64
	// connections is the number of SMTP or IMAP clients at once.
	connections = 8
)

func formatAddress(account int) string { return fmt.Sprintf("user%d@%s", account, homeDomain) }

// formatPaidUntil returns the day one month from now.
func formatPaidUntil() string { return time.Now().AddDate(0, 1, 0).Format(time.DateOnly) }

// runParallel calls work for 0, step, 2*step and so on below end, and stops at the first error.
func runParallel(ctx context.Context, atOnce, end, step int, work func(context.Context, int) error) error {
	group, running := errgroup.WithContext(ctx)
	group.SetLimit(atOnce)
	for i := 0; i < end && running.Err() == nil; i += step {
		group.Go(func() error { return work(running, i) })
	}
	if err := group.Wait(); err != nil {
		return err
	}
	return ctx.Err()
}

// makePopulation fills a new cluster of one node, and saves that node as the folder dir. The folder
// appears only when it is complete.
func (s *site) makePopulation(ctx context.Context, dir string) error {
	if err := s.runCommand(ctx, "cluster", "init"); err != nil {
		return err
	}
	if err := s.startFirst(ctx); err != nil {
		return err
	}
	if err := s.fillAccounts(ctx); err != nil {
		return err
	}
	if err := s.first.Terminate(); err != nil {
		return err
	}
	s.logStep("saving the population")
	partial := dir + ".partial"
	if err := os.RemoveAll(partial); err != nil {
		return err
	}
	if err := copyNode(filepath.Dir(s.first.Config), partial); err != nil {
		return err
	}
	return os.Rename(partial, dir)
}

// fillAccounts creates the customers. All get the same ready password hash. They prepay, and their
// domains come last, because the other ways take quadratic time in version 0.1.0.
func (s *site) fillAccounts(ctx context.Context) error {
	verifier, err := passwd.NewVerifier([]byte(password))
	if err != nil {
		return err
	}
	hash := verifier.Encode()
	if err := s.setUpProvider(ctx, hash); err != nil {
		return err
	}
	err = runParallel(ctx, fillers, s.accounts, 1, func(ctx context.Context, i int) error {
		if i%10_000 == 0 {
			s.logStep(fmt.Sprintf("creating accounts from number %d", i))
		}
		return s.addCustomer(ctx, i, hash)
	})
	if err != nil {
		return err
	}
	s.logStep("delivering mail")
	for range messagesPerAccount {
		err := runParallel(ctx, connections, s.accounts, recipientsPerMessage, func(_ context.Context, i int) error {
			return s.deliverMessage(i, min(recipientsPerMessage, s.accounts-i))
		})
		if err != nil {
			return err
		}
	}
	s.logStep("adding domains")
	return runParallel(ctx, 2, s.accounts, accountsPerDomain, s.addDomainAndFolders)
}

// setUpProvider creates the operator's account and the plan, and enables billing and alerts.
func (s *site) setUpProvider(ctx context.Context, hash string) error {
	const operator = "operator@" + homeDomain
	if _, err := s.admin.AddAccount(ctx, &adminpb.AddAccountRequest{Address: operator, Verifier: hash}); err != nil {
		return err
	}
	if _, err := s.cluster.Pipe(ctx, s.first, stripeSecret, "billing", "enable", "--secret-file", "-"); err != nil {
		return err
	}
	err := s.runCommand(ctx, "plan", "set", planName, "--quota=5GiB", "--aliases=10",
		"--expire-trash=30d", "--expire-junk=30d",
		"--stripe-price", planPrice, "--subscribe-url=https://pay.example/month",
		"--prepaid-id", prepaidLink, "--prepaid-url=https://pay.example/year", "--prepaid-months=12")
	if err != nil {
		return err
	}
	_, err = s.admin.SetSettings(ctx, &adminpb.SetSettingsRequest{Values: map[string]string{
		"provider.domain":  homeDomain,
		"provider.contact": operator,
		"accounts.signup":  "true",
	}})
	return err
}

// addCustomer creates an account with the plan, an alias and a payment.
func (s *site) addCustomer(ctx context.Context, i int, hash string) error {
	account, err := s.admin.AddAccount(ctx, &adminpb.AddAccountRequest{
		Address:   formatAddress(i),
		Verifier:  hash,
		Plan:      planName,
		PaidUntil: formatPaidUntil(),
	})
	if err != nil {
		return err
	}
	alias := fmt.Sprintf("alias%d@%s", i, homeDomain)
	if _, err := s.admin.AddAddress(ctx, &adminpb.AddAddressRequest{Account: formatAddress(i), Address: alias}); err != nil {
		return err
	}
	session := stripetest.Session{ID: stripetest.NewID("cs"), PaymentLink: prepaidLink, PaymentIntent: stripetest.NewID("pi")}
	event := stripetest.Customer{Reference: account.PaymentReference}.CompleteCheckout(session, time.Now(), true)
	return s.cluster.WaitFor(ctx, "a payment", time.Second, func() (bool, error) {
		err := s.postEvent(ctx, event)
		if errors.Is(err, errUnavailable) {
			return false, nil
		}
		return err == nil, err
	})
}

// deliverMessage sends one message of 2 KB to count accounts, beginning with the account first.
func (s *site) deliverMessage(first, count int) error {
	const sender = "news@stranger.example"
	var recipients []string
	for i := range count {
		recipients = append(recipients, formatAddress(first+i))
	}
	var text strings.Builder
	fmt.Fprintf(&text, "From: %s\r\nTo: readers@stranger.example\r\nSubject: News\r\n", sender)
	fmt.Fprintf(&text, "Message-ID: <%s@stranger.example>\r\n\r\n", rand.Text())
	for text.Len() < 2000 {
		text.WriteString(rand.Text() + rand.Text() + "\r\n")
	}
	for _, answer := range client.Deliver(s.first.SMTP, false, sender, recipients, []byte(text.String()), stepTime) {
		if !answer.Done {
			return fmt.Errorf("a delivery failed: %w", answer.Err)
		}
	}
	return nil
}

// addDomainAndFolders gives an account an address in a domain of its own, and two folders.
func (s *site) addDomainAndFolders(ctx context.Context, i int) error {
	domain := fmt.Sprintf("firm%d.example", i)
	if _, err := s.admin.AddDomain(ctx, &adminpb.DomainRequest{Domain: domain}); err != nil {
		return err
	}
	address := fmt.Sprintf("owner%d@%s", i, domain)
	if _, err := s.admin.AddAddress(ctx, &adminpb.AddAddressRequest{Account: formatAddress(i), Address: address}); err != nil {
		return err
	}
	return runIMAP(s.first.IMAP, i, "CREATE Family", "CREATE Receipts", "SELECT INBOX", "COPY 1 Receipts")
}

// runIMAP logs in to an account and runs commands, which must succeed.
func runIMAP(addr string, account int, commands ...string) error {
	c, err := client.DialIMAP(addr, formatAddress(account), password, stepTime)
	if err != nil {
		return err
	}
	defer c.Close()
	for _, command := range commands {
		if _, err := c.Do(command); err != nil {
			return err
		}
	}
	return nil
}
