package main

import (
	"fmt"
	"strings"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// addressCmd groups the address commands.
type addressCmd struct {
	Add     addressAddCmd     `cmd:"" help:"Add an alias to an account."`
	List    addressListCmd    `cmd:"" help:"List the addresses of an account."`
	Remove  addressRemoveCmd  `cmd:"" help:"Remove an alias, and reserve it for the time of accounts.reservation."`
	Set     addressSetCmd     `cmd:"" help:"Set the note of an alias, or switch it off or on."`
	Release addressReleaseCmd `cmd:"" help:"End the reservation of a former address, so that any account can get it."`

	Group     addressGroupCmd     `cmd:"" help:"Give one address to several accounts."`
	Forward   addressForwardCmd   `cmd:"" help:"Forward the mail of an address; the account keeps a copy."`
	Senders   addressSendersCmd   `cmd:"" help:"Let other accounts send as an address."`
	Pseudonym addressPseudonymCmd `cmd:"" help:"Print the name of an address in the mail log."`
}

type addressAddCmd struct {
	configFlag
	jsonFlag
	Account string `arg:"" help:"Any address of the account."`
	Address string `arg:"" help:"The new address. '*@DOMAIN' receives the domain's mail for unknown addresses."`
}

func (c *addressAddCmd) Run(e *env, a adminClient) error {
	r, err := a.AddAddress(e.ctx, &adminpb.AddAddressRequest{Account: c.Account, Address: c.Address})
	printNotes(e, r.GetNotes())
	return c.printResult(e, r, err)
}

type addressListCmd struct {
	configFlag
	jsonFlag
	Account string `arg:"" help:"Any address of the account."`
}

func (c *addressListCmd) Run(e *env, a adminClient) error {
	r, err := a.ListAddresses(e.ctx, &adminpb.ListAddressesRequest{Account: c.Account})
	if err != nil {
		return err
	}
	if c.JSON {
		return printJSON(e.stdout, r)
	}
	for _, alias := range r.Addresses {
		if _, err := fmt.Fprintln(e.stdout, formatAlias(alias)); err != nil {
			return err
		}
	}
	return nil
}

type addressRemoveCmd struct {
	configFlag
	jsonFlag
	Address string `arg:"" help:"The address."`
}

func (c *addressRemoveCmd) Run(e *env, a adminClient) error {
	r, err := a.RemoveAddress(e.ctx, &adminpb.RemoveAddressRequest{Address: c.Address})
	return c.printResult(e, r, err)
}

func formatAlias(a *adminpb.Alias) string {
	text := a.Address
	if a.Off {
		text += "  (off)"
	}
	if a.Note != "" {
		text += fmt.Sprintf("  %q", a.Note)
	}
	return text
}

type addressSetCmd struct {
	configFlag
	jsonFlag
	Address string  `arg:"" help:"The alias."`
	Note    *string `help:"What it is for; the user sees this." placeholder:"TEXT"`
	Off     bool    `help:"Refuse its mail as for an unknown address, and let nobody send as it." xor:"switch"`
	On      bool    `help:"Undo --off." xor:"switch"`
}

func (c *addressSetCmd) Run(e *env, a adminClient) error {
	set := &adminpb.SetAliasRequest{Address: c.Address, Note: c.Note}
	if c.Off || c.On {
		set.Off = &c.Off
	}
	r, err := a.SetAlias(e.ctx, set)
	if err != nil || c.JSON {
		return c.printResult(e, r, err)
	}
	_, err = fmt.Fprintln(e.stdout, formatAlias(r))
	return err
}

type addressReleaseCmd struct {
	configFlag
	jsonFlag
	Address string `arg:"" help:"A removed alias, or an address of an erased account."`
}

func (c *addressReleaseCmd) Run(e *env, a adminClient) error {
	r, err := a.ReleaseReservation(e.ctx, &adminpb.ReleaseReservationRequest{Address: c.Address})
	switch {
	case err != nil || c.JSON:
		return c.printResult(e, r, err)
	case r.WasReserved:
		_, err = fmt.Fprintf(e.stdout, "%s is free; its next owner gets any mail that is meant for the former one\n",
			c.Address)
	default:
		_, err = fmt.Fprintf(e.stdout, "%s has no reservation\n", c.Address)
	}
	return err
}

type addressForwardCmd struct {
	configFlag
	jsonFlag
	Address string   `arg:"" help:"An address of an account."`
	Targets []string `arg:"" optional:"" help:"Addresses here or at other providers; they replace the current targets. Without any, show the current targets."`
	Off     bool     `help:"Stop forwarding."`
}

func (c *addressForwardCmd) checkUsage() error {
	if c.Off && len(c.Targets) > 0 {
		return exit.Errorf(exit.Usage, "give either targets or --off")
	}
	return nil
}

func (c *addressForwardCmd) Run(e *env, a adminClient) error {
	var r *adminpb.Forward
	var err error
	if c.Off || len(c.Targets) > 0 {
		r, err = a.SetForward(e.ctx, &adminpb.SetForwardRequest{Address: c.Address, Targets: c.Targets})
	} else {
		r, err = a.ShowForward(e.ctx, &adminpb.ShowForwardRequest{Address: c.Address})
	}
	if err != nil {
		return err
	}
	if r.Forbidden && len(r.Targets) > 0 {
		fmt.Fprintln(e.stderr, "! nothing is forwarded, because the account's plan or state does not allow it")
	}
	if r.Stopped {
		fmt.Fprintln(e.stderr, "! forwarding to", strings.Join(r.StoppedTargets, ", "), "has", forwardingStopped)
	}
	switch {
	case c.JSON:
		err = printJSON(e.stdout, r)
	case len(r.Targets) == 0:
		_, err = fmt.Fprintf(e.stdout, "%s is not forwarded\n", c.Address)
	default:
		_, err = fmt.Fprintf(e.stdout, "%s is forwarded to %s; the account keeps a copy\n",
			c.Address, strings.Join(r.Targets, ", "))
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

func (c *addressSendersCmd) checkUsage() error {
	if c.Off && len(c.Accounts) > 0 {
		return exit.Errorf(exit.Usage, "give either accounts or --off")
	}
	return nil
}

func (c *addressSendersCmd) Run(e *env, a adminClient) error {
	call := a.ShowSenders
	if c.Off || len(c.Accounts) > 0 {
		call = a.SetSenders
	}
	r, err := call(e.ctx, &adminpb.Senders{Address: c.Address, Accounts: c.Accounts})
	if err != nil {
		return err
	}
	switch {
	case c.JSON:
		err = printJSON(e.stdout, r)
	case len(r.Accounts) == 0:
		_, err = fmt.Fprintf(e.stdout, "no other account may send as %s\n", c.Address)
	default:
		_, err = fmt.Fprintf(e.stdout, "%s may also send as %s\n", strings.Join(r.Accounts, ", "), c.Address)
	}
	return err
}

type addressPseudonymCmd struct {
	configFlag
	jsonFlag
	Address string `arg:"" help:"Any mail address or user name, local or not."`
}

func (c *addressPseudonymCmd) Run(e *env, a adminClient) error {
	r, err := a.Pseudonym(e.ctx, &adminpb.PseudonymRequest{Address: c.Address})
	if err != nil {
		return err
	}
	if c.JSON {
		return printJSON(e.stdout, r)
	}
	_, err = fmt.Fprintln(e.stdout, r.Pseudonym)
	return err
}
