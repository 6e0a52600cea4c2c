package main

import (
	"fmt"
	"strconv"
	"strings"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// planCmd groups the plan commands.
type planCmd struct {
	Set    planSetCmd    `cmd:"" help:"Create a plan, or change it for all its accounts. A new plan begins with what accounts without a plan get."`
	List   planListCmd   `cmd:"" help:"List the plans."`
	Remove planRemoveCmd `cmd:"" help:"Remove a plan that no account has."`
}

type planSetCmd struct {
	configFlag
	jsonFlag
	Name          string           `arg:"" help:"The plan's name."`
	Quota         *config.Size     `help:"Storage limit, such as 500MB or 2GiB; 0 is no limit." placeholder:"SIZE"`
	Aliases       *uint32          `help:"Aliases that a user may make." placeholder:"N"`
	Domains       *uint32          `help:"Own domains that a user may add. A new plan has none." placeholder:"N"`
	Recipients    *dailyLimit      `help:"Outside recipients per day; the word default stands for outbound.recipients_per_day." placeholder:"N"`
	NewRecipients *dailyLimit      `help:"New outside recipients per day; the word default stands for outbound.new_recipients_per_day." placeholder:"N"`
	Undelete      *config.Duration `help:"How long deleted mail stays recoverable, such as 7d; 0 is off." placeholder:"DURATION"`
	ExpireTrash   *config.Duration `help:"Expunge messages after this long in Trash, such as 30d; 0 is never. Users can choose another time." placeholder:"DURATION"`
	ExpireJunk    *config.Duration `help:"Expunge messages after this long in Junk, such as 30d; 0 is never. Users can choose another time." placeholder:"DURATION"`
	Forwarding    *bool            `help:"Allow or stop the forwarding of addresses." negatable:""`
	Redirects     *bool            `help:"Allow or stop redirect and notify in Sieve scripts." negatable:""`

	Description   *string  `help:"What buyers read about the plan, such as its price; or none." placeholder:"TEXT"`
	StripePrice   []string `help:"The ids of all of Stripe's prices that pay for the plan, also former ones that subscribers still have; or none." placeholder:"ID"`
	SubscribeURL  *string  `help:"The Payment Link for a subscription; or none." placeholder:"URL" name:"subscribe-url"`
	PrepaidURL    *string  `help:"The Payment Link for a prepaid period; or none." placeholder:"URL" name:"prepaid-url"`
	PrepaidID     *string  `help:"The id of that link (plink_...); or none." placeholder:"ID" name:"prepaid-id"`
	PrepaidMonths *uint32  `help:"The months that a payment at that link buys." placeholder:"N"`
}

// dailyLimit is a plan's number of recipients per day. Zero stands for the cluster's setting.
type dailyLimit uint32

// UnmarshalText refuses "0", which means "no limit" for --quota and "none" for --aliases. A value
// has one meaning among related settings (H26).
func (l *dailyLimit) UnmarshalText(b []byte) error {
	if string(b) == "default" {
		*l = 0
		return nil
	}
	n, err := strconv.ParseUint(string(b), 10, 32)
	if err != nil || n == 0 {
		return fmt.Errorf("%q is not a number above 0, or the word default", b)
	}
	*l = dailyLimit(n)
	return nil
}

func (c *planSetCmd) Run(e *env, a adminClient) error {
	set := &adminpb.SetPlanRequest{
		Name:          c.Name,
		Aliases:       c.Aliases,
		Domains:       c.Domains,
		Forwarding:    c.Forwarding,
		Redirects:     c.Redirects,
		Description:   c.Description,
		StripePrices:  c.StripePrice,
		SubscribeUrl:  c.SubscribeURL,
		PrepaidUrl:    c.PrepaidURL,
		PrepaidId:     c.PrepaidID,
		PrepaidMonths: c.PrepaidMonths,
	}
	set.Recipients = (*uint32)(c.Recipients)
	set.NewRecipients = (*uint32)(c.NewRecipients)
	if c.Quota != nil {
		set.QuotaBytes = new(uint64(*c.Quota))
	}
	if c.Undelete != nil {
		set.UndeleteSeconds = new(c.Undelete.CountSeconds())
	}
	if c.ExpireTrash != nil {
		set.ExpireTrashSeconds = new(c.ExpireTrash.CountSeconds())
	}
	if c.ExpireJunk != nil {
		set.ExpireJunkSeconds = new(c.ExpireJunk.CountSeconds())
	}
	r, err := a.SetPlan(e.ctx, set)
	printNotes(e, r.GetNotes())
	if err != nil || c.JSON {
		return c.printResult(e, r, err)
	}
	warnOfTinyQuota(e, r.QuotaBytes)
	return printPlans(e, r)
}

type planListCmd struct {
	configFlag
	jsonFlag
}

func (c *planListCmd) Run(e *env, a adminClient) error {
	r, err := a.ListPlans(e.ctx, &adminpb.ListPlansRequest{})
	if err != nil || c.JSON {
		return c.printResult(e, r, err)
	}
	return printPlans(e, r.Plans...)
}

func printPlans(e *env, plans ...*adminpb.Plan) error {
	formatDaily := func(n uint32) string {
		if n == 0 {
			return "default"
		}
		return fmt.Sprint(n)
	}
	yes := map[bool]string{true: "yes", false: "no"}
	var rows [][]string
	for _, p := range plans {
		rows = append(rows, []string{
			p.Name, formatSizeLimit(p.QuotaBytes), fmt.Sprint(p.Aliases), formatDaily(p.Recipients),
			formatDaily(p.NewRecipients), formatKeepTime(p.UndeleteSeconds), yes[p.Forwarding], yes[p.Redirects],
			fmt.Sprint(p.Accounts), formatKeepTime(p.ExpireTrashSeconds), formatKeepTime(p.ExpireJunkSeconds),
			fmt.Sprint(p.Domains),
		})
	}
	head := []string{
		"PLAN", "QUOTA", "ALIASES", "RECIPIENTS", "NEW-RECIPIENTS", "UNDELETE", "FORWARDING", "REDIRECTS", "ACCOUNTS",
		"EXPIRE-TRASH", "EXPIRE-JUNK", "DOMAINS",
	}
	if err := printTable(e.stdout, head, rows); err != nil {
		return err
	}
	for _, p := range plans {
		if lines := describeSale(p); len(lines) > 0 {
			fmt.Fprintf(e.stdout, "\n%s is sold with:\n  %s\n", p.Name, strings.Join(lines, "\n  "))
		}
	}
	return nil
}

// describeSale returns a line for each of a plan's values for Stripe.
func describeSale(p *adminpb.Plan) (lines []string) {
	prepaid := ""
	if p.PrepaidId != "" {
		prepaid = p.PrepaidId + ", " + formatCount(p.PrepaidMonths, "month", "months")
	}
	for _, pair := range [][2]string{
		{"description", p.Description},
		{"prices", strings.Join(p.StripePrices, ", ")},
		{"subscription link", p.SubscribeUrl},
		{"prepaid link", p.PrepaidUrl},
		{"prepaid period", prepaid},
	} {
		if pair[1] != "" {
			lines = append(lines, pair[0]+": "+pair[1])
		}
	}
	return lines
}

type planRemoveCmd struct {
	configFlag
	jsonFlag
	Name string `arg:"" help:"The plan's name."`
}

func (c *planRemoveCmd) Run(e *env, a adminClient) error {
	r, err := a.RemovePlan(e.ctx, &adminpb.RemovePlanRequest{Name: c.Name})
	return c.printResult(e, r, err)
}
