package main

import (
	"cmp"
	"fmt"
	"io"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore/lookup"
)

// erasureCmd groups the commands for the automatic steps that end in an account's erasure.
type erasureCmd struct {
	List   erasureListCmd   `cmd:"" help:"List the accounts that are closed, unpaid or preserved, with their next step."`
	Pause  erasurePauseCmd  `cmd:"" help:"Stop all automatic steps of non-payment, all automatic erasure, and the expiry of Trash and Junk."`
	Resume erasureResumeCmd `cmd:"" help:"Review the pending steps, and let them go on after a pause, a restore or a recovery."`
}

type erasureListCmd struct {
	configFlag
	jsonFlag
}

func (c *erasureListCmd) Run(e *env, a adminClient) error {
	r, err := a.ListErasures(e.ctx, &adminpb.ErasuresRequest{})
	if err != nil || c.JSON {
		return c.printResult(e, r, err)
	}
	if r.Paused != "" {
		fmt.Fprintf(e.stderr, "%s; to end that: altmail erasure resume\n", provision.DescribePause(r.Paused))
	}
	return printErasures(e.stdout, r)
}

type erasurePauseCmd struct {
	configFlag
	jsonFlag
}

func (c *erasurePauseCmd) Run(e *env, a adminClient) error {
	r, err := a.PauseErasure(e.ctx, &adminpb.ErasuresRequest{})
	if err != nil || c.JSON {
		return c.printResult(e, r, err)
	}
	fmt.Fprintln(e.stdout, "erasure is paused: no account is restricted, closed or erased by itself, "+
		"no old mail expires, and mail for closed accounts is deferred")
	fmt.Fprintf(e.stderr, "Closed or unpaid accounts: %d; see altmail erasure list. "+
		"They keep their restrictions until you record a payment\n"+
		"or reopen them. Then run: altmail erasure resume\n", countClosedOrUnpaid(r))
	return nil
}

// countClosedOrUnpaid counts the listed accounts, except those that are only preserved.
func countClosedOrUnpaid(r *adminpb.Erasures) int {
	n := 0
	for _, a := range r.Accounts {
		if a.PreservedUntil == "" || a.ClosedBy != "" || a.Step != "" {
			n++
		}
	}
	return n
}

type erasureResumeCmd struct {
	configFlag
	jsonFlag
	Yes bool `help:"Do not ask for confirmation."`
}

func (c *erasureResumeCmd) Run(e *env, a adminClient) error {
	r, err := a.ListErasures(e.ctx, &adminpb.ErasuresRequest{})
	if err != nil {
		return err
	}
	if r.Paused == "" {
		fmt.Fprintln(c.textOutput(e), "erasure was not paused")
		return c.printResult(e, r, nil)
	}
	err = printErasures(c.adviceOutput(e), r)
	if err != nil {
		return err
	}
	if !c.Yes && len(r.Accounts) > 0 {
		fmt.Fprint(e.stderr, "These steps go on. One whose time has passed is taken at once, "+
			"and an erasure cannot be undone.\nType resume to confirm: ")
		if !readConfirmation(e, "resume") {
			return exit.Errorf(exit.NotAllowed, "not confirmed, erasure stays paused")
		}
	}
	r, err = a.ResumeErasure(e.ctx, &adminpb.ErasuresRequest{})
	if err != nil {
		return err
	}
	fmt.Fprintln(c.textOutput(e), "erasure goes on")
	return c.printResult(e, r, nil)
}

func printErasures(w io.Writer, r *adminpb.Erasures) error {
	if len(r.Accounts) == 0 {
		_, err := fmt.Fprintln(w, "no account is closed or unpaid")
		return err
	}
	var rows [][]string
	for _, a := range r.Accounts {
		state := cmp.Or(a.Step, "open")
		if a.ClosedBy == lookup.ClosedBySignUp {
			state = "pending"
		} else if a.ClosedBy != "" {
			state = "closed by " + a.ClosedBy
		}
		if a.PreservedUntil != "" {
			state += ", preserved until " + a.PreservedUntil
		}
		rows = append(rows, []string{
			a.Address, cmp.Or(a.PaidUntil, "-"), state, cmp.Or(a.NextStep, "-"),
			cmp.Or(a.NextStepAt, "-"), cmp.Or(a.Obstacle, "-"),
		})
	}
	return printTable(w, []string{"ADDRESS", "PAID-UNTIL", "STATE", "NEXT", "AT", "WAITS BECAUSE"}, rows)
}
