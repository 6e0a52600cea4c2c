package main

import (
	"fmt"
	"time"

	"github.com/dustin/go-humanize"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/admin/adminpb"
)

const forwardingStopped = "stopped after repeated failures; set the targets again with altmail address forward"

const staysHeld = "Held mail stays held. Review it, then run: altmail queue release --account %s\n"

type accountSendingCmd struct {
	configFlag
	jsonFlag
	Address string           `arg:"" help:"Any address of the account."`
	Delay   *config.Duration `help:"Wait this long, such as 30s, before sending new mail, so that it can be taken back; 0 is no delay." placeholder:"DURATION"`
	Freeze  bool             `help:"Hold the account's queued and future mail to the outside and to other accounts. The user can still read mail." xor:"freeze"`
	Resume  bool             `help:"End a freeze and reset today's counters. Held mail stays held until altmail queue release." xor:"freeze"`
}

func (c *accountSendingCmd) Run(e *env, a adminClient) error {
	set := &adminpb.SetSendingRequest{Account: c.Address, Freeze: c.Freeze, Resume: c.Resume}
	if c.Delay != nil {
		set.DelaySeconds = new(c.Delay.CountSeconds())
	}
	var r *adminpb.Sending
	var err error
	if c.Delay != nil || c.Freeze || c.Resume {
		r, err = a.SetSending(e.ctx, set)
	} else {
		r, err = a.ShowSending(e.ctx, &adminpb.ShowSendingRequest{Account: c.Address})
	}
	if err != nil {
		return err
	}
	if c.Resume && r.QueuedEntries > 0 {
		fmt.Fprintf(e.stderr, staysHeld, c.Address)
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
		{"queued", formatCount(r.QueuedEntries, "entry", "entries") + ", " + humanize.IBytes(r.QueuedBytes)},
		{"recipients today",
			fmt.Sprintf("%d (%d new, %d nonexistent or refusing spam)",
				r.Recipients, r.NewRecipients, r.UnknownRecipients)},
	}
	if r.IndirectRecipients > 0 {
		rows = append(rows, []string{"replies and copies today", fmt.Sprint(r.IndirectRecipients)})
	}
	if r.LimitReached != "" {
		rows = append(rows, []string{"limit reached", r.LimitReached})
	}
	if r.ForwardingStopped {
		rows = append(rows, []string{"forwarding", "to some target " + forwardingStopped})
	}
	return printTable(e.stdout, []string{"sending", state}, rows)
}
