package main

import (
	"context"
	"fmt"
	"io"
	"strings"

	"altmail.se/altmail/cmd/altmail/server/offline"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/access"
)

type clusterOpenCmd struct {
	configFlag
	jsonFlag
	DryRun bool `help:"Open nothing. List the accounts that may lack mail, and the tokens, group addresses, app passwords, shares and forwards, each with the command that ends it." short:"n"`
}

func (c *clusterOpenCmd) Run(e *env, a adminClient) error {
	if c.DryRun {
		return c.printReview(e, a)
	}
	r, err := a.OpenLogins(e.ctx, &adminpb.OpenLoginsRequest{})
	if err != nil {
		return err
	}
	if r.Held == "" {
		fmt.Fprintln(c.textOutput(e), "logins were open")
		return c.printResult(e, r, nil)
	}
	fmt.Fprintf(c.textOutput(e), "logins are open, after a %s\n", r.Held)
	reportRights(e, fetchRights(e.ctx, a))
	erasures, err := a.ListErasures(e.ctx, &adminpb.ErasuresRequest{})
	if err != nil || erasures.Paused != "" {
		fmt.Fprint(e.stderr, erasurePaused)
	}
	return c.printResult(e, r, nil)
}

// printReview prints what the operator should review before logins open.
func (c *clusterOpenCmd) printReview(e *env, a adminClient) error {
	r, err := listAccounts(e.ctx, a)
	if err != nil {
		return err
	}
	out := c.textOutput(e)
	fmt.Fprintln(out, "Accounts that may lack mail:")
	accounts := []object{}
	for _, x := range r.Accounts {
		if len(x.Addresses) > 0 { // an erased account has none
			fmt.Fprintln(out, "  "+strings.Join(x.Addresses, " "))
			accounts = append(accounts, object{"addresses": x.Addresses})
		}
	}
	rights := fetchRights(e.ctx, a)
	if len(rights.List) > 0 {
		fmt.Fprintln(out, "Access that is valid, and the commands that end it:")
		printRights(out, rights.List)
	}
	return c.printResult(e, object{"accounts": accounts, "access": rights.List}, rights.Err)
}

// fetchRights returns all rights of a running cluster.
func fetchRights(ctx context.Context, a adminClient) offline.Rights {
	out := offline.Rights{List: []access.Right{}}
	var after uint64
	for {
		page, err := a.ListAccess(ctx, &adminpb.ListAccessRequest{After: after})
		if err != nil {
			out.Err = err
			return out
		}
		for _, r := range page.Rights {
			out.List = append(out.List, access.Right{Description: r.Description, Command: r.Command})
		}
		if page.Next == 0 {
			return out
		}
		after = page.Next
	}
}

func printRights(w io.Writer, rights []access.Right) {
	for _, r := range rights {
		fmt.Fprintf(w, "  %s\n      %s\n", r.Description, r.Command)
	}
}

// maxRightsShown bounds the list that a restore prints by itself.
const maxRightsShown = 20

// reportRights warns that a restore or recovery may have undone revocations (H27).
func reportRights(e *env, rights offline.Rights) {
	fmt.Fprintln(e.stderr, "Passwords, tokens and shares that were changed or revoked in the lost time are valid "+
		"again. End those once more:")
	printRights(e.stderr, []access.Right{{
		Description: "the password, web logins, links and Sieve redirects of any account",
		Command:     "altmail account reset --stolen ADDRESS",
	}})
	shown := min(len(rights.List), maxRightsShown)
	printRights(e.stderr, rights.List[:shown])
	if shown < len(rights.List) {
		fmt.Fprintf(e.stderr, "  and %d more; to list all: altmail cluster open --dry-run\n", len(rights.List)-shown)
	}
	if rights.Err != nil {
		fmt.Fprintf(e.stderr, "! this list is incomplete (%s); try: altmail cluster open --dry-run\n",
			formatError(rights.Err))
	}
	fmt.Fprintln(e.stderr, "Also repeat each preservation, suspension, close and erasure of that time. "+
		"If a node was stolen then, run altmail key rotate.")
}

const erasurePaused = "Erasure is paused, because payments and reopenings of the lost time are missing. " +
	"Record those, then run\n" +
	"altmail erasure resume. It shows which accounts will be restricted, closed or erased, and asks you to agree.\n" +
	"If you use Stripe, give its events of the lost time to altmail billing import, best before logins open.\n" +
	"That also keeps the addresses of new customers; see docs/billing.md.\n"

// reportNextSteps prints what the operator must decide after a restore or recovery.
func reportNextSteps(e *env, open bool, rights offline.Rights) {
	fmt.Fprintln(e.stderr, "Queued mail to the outside is held, because it may have been delivered already. "+
		"Review it with altmail queue list,\n"+
		"then run altmail queue release --reason restored. New mail is sent as usual.")
	reportRights(e, rights)
	fmt.Fprintln(e.stderr, "If the cluster updated DNS, that is paused until you run altmail domain updates enable.")
	fmt.Fprint(e.stderr, erasurePaused)
	if !open {
		fmt.Fprintln(e.stderr, "Logins and API tokens are closed, "+
			"because mail clients delete their copies of mail that the server has lost. Notify the\n"+
			"users, then run altmail cluster open. Incoming mail is accepted meanwhile.")
	}
}
