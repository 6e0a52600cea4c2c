package main

import (
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

const forwardingStopped = "stopped after repeated failures; set the targets again with altmail address forward"

type accountSendingCmd struct {
	configFlag
	jsonFlag
	Address string    `arg:"" help:"Any address of the account."`
	Delay   *duration `help:"Wait this long, such as 30s, before sending new mail, so that it can be taken back; 0 is no delay." placeholder:"TIME"`
	Freeze  bool      `help:"Hold the account's queued and future mail to the outside. The user can still read mail." xor:"freeze"`
	Resume  bool      `help:"End a freeze and reset today's counters. Held mail stays held until altmail queue release." xor:"freeze"`
}

func (c *accountSendingCmd) Run(e *env) error {
	a, err := c.dial()
	if err != nil {
		return err
	}
	set := &adminpb.SetSendingRequest{Account: c.Address, Freeze: c.Freeze, Resume: c.Resume}
	if c.Delay != nil {
		set.DelaySeconds = new(uint32(min(math.Ceil(time.Duration(*c.Delay).Seconds()), math.MaxUint32)))
	}
	var r *adminpb.Sending
	if c.Delay != nil || c.Freeze || c.Resume {
		r, err = unary(e.ctx, a.SetSending, set)
	} else {
		r, err = unary(e.ctx, a.ShowSending, &adminpb.ShowSendingRequest{Account: c.Address})
	}
	if err != nil {
		return err
	}
	if c.Resume && r.QueuedEntries > 0 {
		fmt.Fprintf(e.stderr, "Held mail stays held. Review it, then run: altmail queue release --account %s\n", c.Address)
	}
	if c.JSON {
		return printJSON(e.stdout, r)
	}
	state := "allowed"
	if r.Frozen != "" {
		state = "frozen (" + r.Frozen + ")"
	}
	rows := [][]string{
		{"delay", (time.Duration(r.DelaySeconds) * time.Second).String()},
		{"queued", quantity(r.QueuedEntries, "entry", "entries") + ", " + humanize.IBytes(r.QueuedBytes)},
		{"recipients today", fmt.Sprintf("%d (%d new, %d nonexistent)", r.Recipients, r.NewRecipients, r.UnknownRecipients)},
	}
	if r.ForwardingStopped {
		rows = append(rows, []string{"forwarding", forwardingStopped})
	}
	return table(e.stdout, []string{"sending", state}, rows)
}

type addressForwardCmd struct {
	configFlag
	jsonFlag
	Address string   `arg:"" help:"An address of an account."`
	Targets []string `arg:"" optional:"" help:"Addresses at other providers; they replace the current targets. Without any, show the current targets."`
	Off     bool     `help:"Stop forwarding."`
}

func (c *addressForwardCmd) Run(e *env) error {
	if c.Off && len(c.Targets) > 0 {
		return exit.Errorf(exit.Usage, "give either targets or --off")
	}
	a, err := c.dial()
	if err != nil {
		return err
	}
	var r *adminpb.Forward
	if c.Off || len(c.Targets) > 0 {
		r, err = unary(e.ctx, a.SetForward, &adminpb.SetForwardRequest{Address: c.Address, Targets: c.Targets})
	} else {
		r, err = unary(e.ctx, a.ShowForward, &adminpb.ShowForwardRequest{Address: c.Address})
	}
	if err != nil {
		return err
	}
	if r.Stopped {
		fmt.Fprintln(e.stderr, "! forwarding has", forwardingStopped)
	}
	switch {
	case c.JSON:
		err = printJSON(e.stdout, r)
	case len(r.Targets) == 0:
		_, err = fmt.Fprintf(e.stdout, "%s is not forwarded\n", c.Address)
	default:
		_, err = fmt.Fprintf(e.stdout, "%s is forwarded to %s; the account keeps a copy\n", c.Address, strings.Join(r.Targets, ", "))
	}
	return err
}

type addressSendersCmd struct {
	configFlag
	jsonFlag
	Address  string   `arg:"" help:"An address of an account."`
	Accounts []string `arg:"" optional:"" help:"Addresses of the other accounts; they replace the current list. Without any, show the current list."`
	Off      bool     `help:"Let only the address's own account send as it."`
}

func (c *addressSendersCmd) Run(e *env) error {
	if c.Off && len(c.Accounts) > 0 {
		return exit.Errorf(exit.Usage, "give either accounts or --off")
	}
	a, err := c.dial()
	if err != nil {
		return err
	}
	call := a.ShowSenders
	if c.Off || len(c.Accounts) > 0 {
		call = a.SetSenders
	}
	r, err := unary(e.ctx, call, &adminpb.Senders{Address: c.Address, Accounts: c.Accounts})
	switch {
	case err != nil:
	case c.JSON:
		err = printJSON(e.stdout, r)
	case len(r.Accounts) == 0:
		_, err = fmt.Fprintf(e.stdout, "no other account may send as %s\n", c.Address)
	default:
		_, err = fmt.Fprintf(e.stdout, "%s may also send as %s\n", strings.Join(r.Accounts, ", "), c.Address)
	}
	return err
}
