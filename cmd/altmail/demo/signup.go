package demo

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"altmail.se/altmail/cmd/altmail/adminclient"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/stripe/stripetest"
)

const (
	// secretFile is in the demo's directory, and has the secret of the webhook.
	secretFile = "stripe.secret"
	demoPrice  = "price_demo"
)

// enableSignUp turns billing on, and puts a plan up for sale. Its links lead to a name that does not exist.
func (d *Cluster) enableSignUp() error {
	ctx, cancel := context.WithTimeout(d.Context, 30*time.Second)
	defer cancel()
	a, err := adminclient.Dial(d.Info.Nodes[0].Socket)
	if err != nil {
		return err
	}
	d.Info.StripeSecret = "whsec_" + rand.Text()
	if err := os.WriteFile(filepath.Join(d.Dir, secretFile), []byte(d.Info.StripeSecret), 0o600); err != nil {
		return err
	}
	_, err = a.SetWebhookSecrets(ctx, &adminpb.SetWebhookSecretsRequest{Secrets: []string{d.Info.StripeSecret}})
	if err != nil {
		return err
	}
	_, err = a.SetPlan(ctx, &adminpb.SetPlanRequest{
		Name:          "demo",
		Description:   new("39 SEK a month, or 390 SEK for a year in advance"),
		StripePrices:  []string{demoPrice},
		SubscribeUrl:  new("https://stripe.example/subscribe"),
		PrepaidUrl:    new("https://stripe.example/prepay"),
		PrepaidId:     new("plink_demo"),
		PrepaidMonths: new(uint32(12)),
	})
	if err != nil {
		return err
	}
	_, err = a.SetSettings(ctx, &adminpb.SetSettingsRequest{Values: map[string]string{
		"accounts.signup":      "true",
		"provider.payment_url": "https://stripe.example/portal",
	}})
	if err != nil {
		return err
	}
	return d.waitForSignUp(ctx)
}

// waitForSignUp waits until every node has applied the settings.
func (d *Cluster) waitForSignUp(ctx context.Context) error {
	for _, n := range d.Info.Nodes {
		a, err := adminclient.Dial(n.Socket)
		if err != nil {
			return err
		}
		for {
			status, err := a.ShowBilling(ctx, &adminpb.ShowBillingRequest{})
			if err != nil {
				return fmt.Errorf("wait for sign-up at %s: %w", n.Name, err)
			}
			if status.SignupObstacle == "" {
				break
			}
			time.Sleep(20 * time.Millisecond)
		}
	}
	return nil
}

func (d *Cluster) explainSignUp(w io.Writer, n *Node) {
	fmt.Fprintf(w, "\nSign up as a new customer at https://%s/signup\n"+
		"Its links for paying lead nowhere. This command plays Stripe's part, and pays for all who have signed up:\n"+
		"  %s demo --pay --dir %s\n", n.Web, d.formatProgram(), d.Dir)
}

// PayAll sends Stripe's events for a month's subscription of each pending account, to the running demo
// in a directory.
func PayAll(ctx context.Context, dir string, w io.Writer) error {
	secret, err := os.ReadFile(filepath.Join(dir, secretFile))
	if errors.Is(err, os.ErrNotExist) {
		return exit.Errorf(exit.Usage, "%s is not the directory of a demo with --signup", dir)
	}
	if err != nil {
		return err
	}
	cfg, accounts, err := listAccounts(ctx, dir)
	if err != nil {
		return err
	}
	paid := 0
	for _, account := range accounts {
		if account.Status != "pending" {
			continue
		}
		now := time.Now()
		c := stripetest.NewSubscriber(account.PaymentReference)
		invoice := stripetest.Invoice{ID: stripetest.NewID("in"), Price: demoPrice, Start: now, End: now.AddDate(0, 1, 0)}
		checkout := c.CompleteCheckout(stripetest.Session{ID: stripetest.NewID("cs")}, now, true)
		for _, event := range [][]byte{c.PayInvoice(invoice), checkout} {
			if err := stripetest.PostEvent(ctx, cfg.Web.Listen[0], string(secret), now, event); err != nil {
				return err
			}
		}
		fmt.Fprintf(w, "%s has paid until %s\n", account.Addresses[0], invoice.End.UTC().Format(time.DateOnly))
		paid++
	}
	if paid == 0 {
		return exit.Errorf(exit.NoAccount, "no account waits for a payment; sign up at https://%s/signup", cfg.Web.Listen[0])
	}
	return nil
}

// listAccounts returns the configuration of a node of the demo that answers, and the first thousand accounts.
func listAccounts(ctx context.Context, dir string) (*config.Config, []*adminpb.Account, error) {
	var failure error
	for i := 1; ; i++ {
		cfg, err := config.Load(filepath.Join(dir, fmt.Sprintf("node%d", i), "altmail.toml"))
		if errors.Is(err, os.ErrNotExist) && failure != nil { // it has tried all nodes
			return nil, nil, failure
		}
		if err != nil {
			return nil, nil, err
		}
		accounts, err := fetchAccounts(ctx, cfg.AdminSocket())
		if err == nil {
			return cfg, accounts, nil
		}
		failure = err
	}
}

func fetchAccounts(ctx context.Context, socket string) ([]*adminpb.Account, error) {
	a, err := adminclient.Dial(socket)
	if err != nil {
		return nil, err
	}
	list, err := a.ListAccounts(ctx, &adminpb.ListAccountsRequest{})
	if err != nil {
		return nil, err
	}
	return list.Accounts, nil
}
