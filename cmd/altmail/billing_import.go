package main

import (
	"bytes"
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
	"altmail.se/altmail/frontend/provider/stripe"
)

type billingImportCmd struct {
	configFlag
	jsonFlag
	File string `arg:"" type:"path" help:"JSON with Stripe's events, subscriptions, invoices or checkout sessions; the CSV export of subscriptions from its dashboard; or your own CSV file whose first line names its columns: address, plan and paid_until; for subscribers also customer and subscription; and canceled (true or false) if some end with their period."`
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
	content, err := os.ReadFile(c.File)
	if err != nil {
		return exit.With(exit.Data, err)
	}
	content = bytes.TrimPrefix(content, []byte("\ufeff"))
	firstLine, _, _ := bytes.Cut(bytes.TrimSpace(content), []byte("\n"))
	var export stripe.Export
	switch {
	case bytes.IndexAny(firstLine, "{[") == 0:
		export, err = stripe.ReadExport(bytes.NewReader(content))
	case bytes.Contains(firstLine, []byte(stripe.PeriodEndColumn)):
		export, err = stripe.ReadDashboardExport(bytes.NewReader(content))
	default:
		return c.importCustomers(e, a, content)
	}
	if err != nil {
		return exit.Errorf(exit.Data, "%s: %w", c.File, err)
	}
	return c.importObjects(e, a, export)
}

// isImportRefusal reports whether an error is about one line or object, so that the others may succeed.
func isImportRefusal(err error) bool {
	refusals := []connect.Code{connect.CodeNotFound, connect.CodeInvalidArgument, connect.CodeAlreadyExists}
	return slices.Contains(refusals, connect.CodeOf(err))
}

// importObjects applies an export of Stripe, and then shows what still needs the operator.
func (c *billingImportCmd) importObjects(e *env, a adminClient, export stripe.Export) error {
	refused := 0
	for _, o := range export.Objects {
		r, err := a.ImportStripeObject(e.ctx, &adminpb.ImportStripeObjectRequest{Object: o.JSON})
		printNotes(e, r.GetNotes())
		if err == nil {
			continue
		}
		if !isImportRefusal(err) {
			return fmt.Errorf("%s: %w", o.ID, err)
		}
		fmt.Fprintf(e.stderr, "%s: %s\n", o.ID, formatError(err))
		refused++
	}
	imported := len(export.Objects) - refused
	fmt.Fprintln(c.textOutput(e), formatCount(uint32(imported), "object", "objects"), "imported")
	status, err := a.ShowBilling(e.ctx, &adminpb.ShowBillingRequest{})
	if err != nil {
		return err
	}
	if !c.JSON {
		if err := c.printBilling(e, status, nil); err != nil {
			return err
		}
	}
	if refused > 0 {
		err = exit.Errorf(exit.Partly, "%d objects could not be imported; see above", refused)
	} else if export.Incomplete {
		err = exit.Errorf(exit.Partly, "Stripe's list has more pages; export and import those too")
	}
	return c.printResult(e, object{"imported": imported, "invalid_objects": refused, "has_more": export.Incomplete}, err)
}

func (c *billingImportCmd) importCustomers(e *env, a adminClient, content []byte) error {
	lines, err := readCustomers(bytes.NewReader(content))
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
		if !isImportRefusal(err) {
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
