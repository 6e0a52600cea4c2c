package main

import (
	"fmt"

	"github.com/dustin/go-humanize"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

type accountPreserveCmd struct {
	configFlag
	jsonFlag
	Address string   `arg:"" help:"Any address of the account."`
	Until   wholeDay `help:"Preserve the account until the end of this day (UTC), such as 2027-01-31. A later day extends a preservation." placeholder:"DATE" needs:"reason" excludes:"end"`
	Reason  string   `help:"Why, such as the number of the order. It goes into the audit log, which the user can download once it is not withheld." placeholder:"TEXT" needs:"until,end"`
	End     bool     `help:"End the preservation now. This destroys the mail that only it has kept." needs:"reason"`
	Yes     bool     `help:"Do not ask for confirmation." needs:"end"`
}

func (c *accountPreserveCmd) Run(e *env, a adminClient) error {
	if c.End && !c.Yes {
		fmt.Fprintf(e.stderr, "All mail that only the preservation of %s keeps will be destroyed. "+
			"Type the address to confirm: ", c.Address)
		if !readConfirmation(e, c.Address) {
			return exit.Errorf(exit.NotAllowed, "not confirmed, nothing was done")
		}
	}
	if c.Until == "" && !c.End {
		r, err := a.ShowAccount(e.ctx, &adminpb.ShowAccountRequest{Address: c.Address})
		return c.printOrders(e, r, err)
	}
	r, err := a.PreserveAccount(e.ctx, &adminpb.PreserveAccountRequest{
		Address: c.Address,
		Until:   string(c.Until),
		Reason:  c.Reason,
		End:     c.End,
	})
	return c.printOrders(e, r, err)
}

type accountWithholdCmd struct {
	configFlag
	jsonFlag
	Address string   `arg:"" help:"Any address of the account."`
	Until   wholeDay `help:"Withhold the records until the end of this day (UTC), such as 2027-01-31." placeholder:"DATE" excludes:"end"`
	Since   wholeDay `help:"Withhold the records from this day (UTC) on. Default: from 24 hours before the withholding began." placeholder:"DATE" needs:"until"`
	End     bool     `help:"Let the user download the records now."`
}

func (c *accountWithholdCmd) Run(e *env, a adminClient) error {
	if c.Until == "" && !c.End {
		r, err := a.ShowAccount(e.ctx, &adminpb.ShowAccountRequest{Address: c.Address})
		return c.printOrders(e, r, err)
	}
	r, err := a.WithholdRecords(e.ctx, &adminpb.WithholdRecordsRequest{
		Address: c.Address,
		Since:   string(c.Since),
		Until:   string(c.Until),
		End:     c.End,
	})
	return c.printOrders(e, r, err)
}

// printOrders returns err, or prints an account's preservation and withholding.
func (f jsonFlag) printOrders(e *env, a *adminpb.Account, err error) error {
	if err != nil {
		return err
	}
	printNotes(e, a.Notes)
	if f.JSON {
		return printJSON(e.stdout, a)
	}
	rows := listOrders(a)
	if a.Preservation == nil {
		rows = append([][]string{{"preserved", "no"}}, rows...)
	}
	if a.Withholding == nil {
		rows = append(rows, []string{"audit records", "not withheld"})
	}
	return printTable(e.stdout, rows[0], rows[1:])
}

// listOrders returns the rows of account show for an account's preservation and withholding.
func listOrders(a *adminpb.Account) (rows [][]string) {
	if p := a.Preservation; p != nil {
		rows = [][]string{
			{"preserved", fmt.Sprintf("until %s, since %s", p.Until, p.Since)},
			{"reason", p.Reason},
			{"deleted and kept", formatCount(p.Messages, "message", "messages") + ", " + humanize.IBytes(p.Bytes)},
		}
	}
	if w := a.Withholding; w != nil {
		rows = append(rows, []string{"audit records", fmt.Sprintf("withheld until %s, those since %s", w.Until, w.Since)})
	}
	return rows
}
