package main

import (
	"cmp"
	"fmt"
	"strings"

	"altmail.se/altmail/frontend/admin/adminpb"
)

// domainCmd groups the domain commands.
type domainCmd struct {
	Add        domainAddCmd        `cmd:"" help:"Accept mail for a domain, and create its DKIM keys."`
	List       domainListCmd       `cmd:"" help:"List domains with their postmaster, abuse and catch-all accounts."`
	Locate     domainLocateCmd     `cmd:"" help:"Say whether a domain's mail is delivered here, elsewhere or partly here."`
	Remove     domainRemoveCmd     `cmd:"" help:"Remove a domain that has no addresses, and its DKIM keys."`
	DNS        domainDNSCmd        `cmd:"" name:"dns" help:"Print the DNS records to publish for a domain, or check them."`
	DKIM       domainDKIMCmd       `cmd:"" name:"dkim" help:"Manage the keys that sign a domain's mail."`
	Updates    domainUpdatesCmd    `cmd:"" help:"Let the cluster take dead nodes out of DNS, and publish its keys there."`
	Claim      domainClaimCmd      `cmd:"" help:"Manage the domains that customers add themselves."`
	Postmaster domainPostmasterCmd `cmd:"" help:"Choose the default account for postmaster and abuse mail."`
}

type domainAddCmd struct {
	configFlag
	jsonFlag
	Domain    string `arg:"" help:"The domain, such as example.org."`
	Elsewhere bool   `help:"Its mail follows its MX records until you run altmail domain locate DOMAIN here."`
}

func (c *domainAddCmd) Run(e *env, a adminClient) error {
	if c.Elsewhere {
		r, err := a.LocateDomain(e.ctx, &adminpb.LocateDomainRequest{Domain: c.Domain, Location: "elsewhere", Add: true})
		printNotes(e, r.GetNotes())
		return c.printResult(e, object{"domain": c.Domain}, err)
	}
	r, err := a.AddDomain(e.ctx, &adminpb.DomainRequest{Domain: c.Domain})
	printNotes(e, r.GetNotes())
	return c.printResult(e, object{"domain": c.Domain}, err)
}

type domainLocateCmd struct {
	configFlag
	jsonFlag
	Domain   string `arg:"" help:"The domain."`
	Location string `arg:"" enum:"here,elsewhere,partly" help:"here: its accounts get its mail. elsewhere: mail follows its MX records. partly: only mail for unknown addresses leaves."`
}

func (c *domainLocateCmd) Run(e *env, a adminClient) error {
	r, err := a.LocateDomain(e.ctx, &adminpb.LocateDomainRequest{Domain: c.Domain, Location: c.Location})
	printNotes(e, r.GetNotes())
	return c.printResult(e, object{"domain": c.Domain, "location": c.Location}, err)
}

type domainRemoveCmd struct {
	configFlag
	jsonFlag
	Domain string `arg:"" help:"The domain."`
}

func (c *domainRemoveCmd) Run(e *env, a adminClient) error {
	r, err := a.RemoveDomain(e.ctx, &adminpb.DomainRequest{Domain: c.Domain})
	printNotes(e, r.GetNotes())
	return c.printResult(e, object{"domain": c.Domain}, err)
}

type domainPostmasterCmd struct {
	configFlag
	jsonFlag
	Account string `arg:"" help:"Any address of the account."`
}

func (c *domainPostmasterCmd) Run(e *env, a adminClient) error {
	r, err := a.SetPostmaster(e.ctx, &adminpb.SetPostmasterRequest{Account: c.Account})
	printNotes(e, r.GetNotes())
	return c.printResult(e, object{"postmaster": c.Account}, err)
}

type domainListCmd struct {
	configFlag
	jsonFlag
}

func (c *domainListCmd) Run(e *env, a adminClient) error {
	r, err := a.ListDomains(e.ctx, &adminpb.ListDomainsRequest{})
	if err != nil {
		return err
	}
	warnPostmaster(e, r)
	if c.JSON {
		return printJSON(e.stdout, r)
	}
	var rows [][]string
	for _, d := range r.Domains {
		rows = append(rows, []string{
			d.Name, fmt.Sprint(d.Addresses), cmp.Or(d.Postmaster, "-"), cmp.Or(d.Abuse, "-"), cmp.Or(d.CatchAll, "-"),
			d.Location,
		})
	}
	return printTable(e.stdout, []string{"DOMAIN", "ADDRESSES", "POSTMASTER", "ABUSE", "CATCH-ALL", "LOCATION"}, rows)
}

// warnPostmaster names the domains whose postmaster mail is refused.
func warnPostmaster(e *env, r *adminpb.ListDomainsResponse) {
	var without []string
	for _, d := range r.Domains {
		if d.Postmaster == "" {
			without = append(without, d.Name)
		}
	}
	if len(without) > 0 {
		fmt.Fprintf(e.stderr,
			"! no account receives postmaster mail for %s; choose one with: altmail domain postmaster ADDRESS\n",
			strings.Join(without, ", "))
	}
}

func printNotes(e *env, notes []string) {
	for _, note := range notes {
		fmt.Fprintln(e.stderr, note)
	}
}
