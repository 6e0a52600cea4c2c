package main

import (
	"cmp"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"connectrpc.com/connect"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// billingCmd groups the commands for payments through Stripe.
type billingCmd struct {
	Enable  billingEnableCmd  `cmd:"" help:"Take Stripe's events at /billing/stripe, or replace the webhook's signing secret."`
	Disable billingDisableCmd `cmd:"" help:"Remove the signing secret. That ends the webhook, the links for paying, and sign-up."`
	Status  billingStatusCmd  `cmd:"" help:"Show whether billing and sign-up are on, and the payments that need you."`
	Apply   billingApplyCmd   `cmd:"" help:"Give a waiting payment, and its subscription, to an account."`
	Dismiss billingDismissCmd `cmd:"" help:"Remove a payment, refund or dispute from the status. A waiting payment is then never applied."`
	Import  billingImportCmd  `cmd:"" help:"Give existing accounts their plans, dates and Stripe's ids, from a CSV file."`
}

type billingEnableCmd struct {
	configFlag
	jsonFlag
	SecretFile string `required:"" help:"File of mode 600 with the signing secret (whsec_...); - is standard input. During a change it has the old and the new one, on two lines." placeholder:"FILE"`
}

func (c *billingEnableCmd) Run(e *env, a adminClient) error {
	in := e.stdin
	if c.SecretFile != "-" {
		f, err := openSecret(c.SecretFile)
		if err != nil {
			return err
		}
		defer f.Close()
		in = f
	}
	text, err := io.ReadAll(io.LimitReader(in, 4096))
	if err != nil {
		return fmt.Errorf("read the secret: %w", err)
	}
	secrets := strings.Fields(string(text))
	if len(secrets) == 0 {
		return exit.Errorf(exit.Data, "the secret is empty")
	}
	r, err := a.SetWebhookSecrets(e.ctx, &adminpb.SetWebhookSecretsRequest{Secrets: secrets})
	return c.printBilling(e, r, err)
}

type billingDisableCmd struct {
	configFlag
	jsonFlag
}

func (c *billingDisableCmd) Run(e *env, a adminClient) error {
	r, err := a.SetWebhookSecrets(e.ctx, &adminpb.SetWebhookSecretsRequest{})
	if err != nil {
		return err
	}
	fmt.Fprintln(e.stderr, "! Stripe goes on charging its subscribers, but their payments no longer reach their accounts")
	return c.printBilling(e, r, nil)
}

type billingStatusCmd struct {
	configFlag
	jsonFlag
}

func (c *billingStatusCmd) Run(e *env, a adminClient) error {
	r, err := a.ShowBilling(e.ctx, &adminpb.ShowBillingRequest{})
	return c.printBilling(e, r, err)
}

// printBilling returns err, or prints the status of billing.
func (f jsonFlag) printBilling(e *env, r *adminpb.Billing, err error) error {
	if err != nil || f.JSON {
		return f.printResult(e, r, err)
	}
	webhook := "off; see altmail billing enable"
	if r.Secrets > 0 {
		webhook = "on, with " + formatCount(r.Secrets, "secret", "secrets")
	}
	signUp := "on"
	if r.SignupObstacle != "" {
		signUp = "off: " + r.SignupObstacle
	}
	fmt.Fprintf(e.stdout, "webhook: %s\nsign-up: %s\n", webhook, signUp)
	if len(r.Items) == 0 {
		_, err := fmt.Fprintln(e.stdout, "no payment needs you")
		return err
	}
	var rows [][]string
	for _, i := range r.Items {
		rows = append(rows, []string{
			i.Id, i.Received, i.Kind, i.State, cmp.Or(i.Account, "-"), cmp.Or(i.Customer, "-"), i.Reason,
		})
	}
	err = printTable(e.stdout, []string{"ID", "RECEIVED", "KIND", "STATE", "ACCOUNT", "CUSTOMER", "REASON"}, rows)
	if err != nil {
		return err
	}
	fmt.Fprintln(e.stderr, "A waiting payment is applied once its reason is gone. To give it to an account: "+
		"altmail billing apply ID ADDRESS\nWhen you have dealt with one yourself: altmail billing dismiss ID")
	return nil
}

type billingApplyCmd struct {
	configFlag
	jsonFlag
	ID      string `arg:"" help:"The payment's id in altmail billing status."`
	Address string `arg:"" help:"Any address of the account."`
}

func (c *billingApplyCmd) Run(e *env, a adminClient) error {
	r, err := a.ApplyPayment(e.ctx, &adminpb.ApplyPaymentRequest{Id: c.ID, Address: c.Address})
	return c.printChanged(e, r, err)
}

type billingDismissCmd struct {
	configFlag
	jsonFlag
	ID string `arg:"" help:"Its id in altmail billing status."`
}

func (c *billingDismissCmd) Run(e *env, a adminClient) error {
	r, err := a.DismissPayment(e.ctx, &adminpb.DismissPaymentRequest{Id: c.ID})
	return c.printBilling(e, r, err)
}

type billingImportCmd struct {
	configFlag
	jsonFlag
	File string `arg:"" type:"path" help:"CSV file whose first line names its columns: address, plan and paid_until; for subscribers also customer and subscription; and canceled (true or false) if some end with their period."`
}

// customerColumns are the columns of billing import. A file needs the first requiredColumns of them.
var customerColumns = []string{"address", "plan", "paid_until", "customer", "subscription", "canceled"}

const requiredColumns = 3

// customerLine is a line of the file.
type customerLine struct {
	number  int
	request *adminpb.ImportCustomerRequest
}

// Run reads the whole file before it changes anything. It goes on after a line that the cluster refuses.
func (c *billingImportCmd) Run(e *env, a adminClient) error {
	f, err := os.Open(c.File)
	if err != nil {
		return exit.With(exit.Data, err)
	}
	defer f.Close()
	lines, err := readCustomers(f)
	if err != nil {
		return exit.Errorf(exit.Data, "%s: %w", c.File, err)
	}
	refused := 0
	for _, line := range lines {
		r, err := a.ImportCustomer(e.ctx, line.request)
		printNotes(e, r.GetNotes())
		if err == nil {
			continue
		}
		refusals := []connect.Code{connect.CodeNotFound, connect.CodeInvalidArgument, connect.CodeAlreadyExists}
		if !slices.Contains(refusals, connect.CodeOf(err)) {
			return fmt.Errorf("%s:%d: %w", c.File, line.number, err)
		}
		fmt.Fprintf(e.stderr, "%s:%d: %s\n", c.File, line.number, formatError(err))
		refused++
	}
	imported := len(lines) - refused
	fmt.Fprintln(c.textOutput(e), formatCount(uint32(imported), "customer", "customers"), "imported")
	if refused > 0 {
		err = exit.Errorf(exit.Partly, "%d lines could not be imported; see above", refused)
	}
	return c.printResult(e, object{"imported": imported, "invalid_lines": refused}, err)
}

// readCustomers parses the file of billing import (RFC 4180).
func readCustomers(in io.Reader) ([]customerLine, error) {
	r := csv.NewReader(in)
	head, err := r.Read()
	if err != nil {
		return nil, fmt.Errorf("read the names of the columns: %w", err)
	}
	if err := checkColumns(head); err != nil {
		return nil, err
	}
	var lines []customerLine
	seen := map[string]int{}
	for {
		fields, err := r.Read()
		if errors.Is(err, io.EOF) {
			return lines, nil
		}
		if err != nil {
			return nil, err
		}
		number, _ := r.FieldPos(0)
		request, err := parseCustomer(head, fields)
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", number, err)
		}
		key := strings.ToLower(request.Address)
		if earlier, ok := seen[key]; ok {
			return nil, fmt.Errorf("line %d: %s is in line %d too", number, request.Address, earlier)
		}
		seen[key] = number
		lines = append(lines, customerLine{number, request})
	}
}

// checkColumns checks the names of the columns, and trims them.
func checkColumns(head []string) error {
	for i := range head {
		head[i] = strings.Trim(head[i], " \ufeff") // spreadsheets begin a file with a byte order mark
		if !slices.Contains(customerColumns, head[i]) || slices.Contains(head[:i], head[i]) {
			return fmt.Errorf("column %d of the first line must be one of %s, each at most once and separated by commas",
				i+1, strings.Join(customerColumns, ", "))
		}
	}
	for _, name := range customerColumns[:requiredColumns] {
		if !slices.Contains(head, name) {
			return fmt.Errorf("the column %s is missing", name)
		}
	}
	return nil
}

func parseCustomer(head, fields []string) (*adminpb.ImportCustomerRequest, error) {
	values := map[string]string{}
	for i, name := range head {
		values[name] = strings.ToValidUTF8(strings.TrimSpace(fields[i]), "?")
	}
	canceled, err := strconv.ParseBool(cmp.Or(values["canceled"], "false"))
	if err != nil {
		return nil, errors.New("canceled must be true, false or empty")
	}
	return &adminpb.ImportCustomerRequest{
		Address:      values["address"],
		Plan:         values["plan"],
		PaidUntil:    values["paid_until"],
		Customer:     values["customer"],
		Subscription: values["subscription"],
		Canceled:     canceled,
	}, nil
}
