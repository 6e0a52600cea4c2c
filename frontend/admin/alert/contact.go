package alert

import (
	"context"
	"errors"
	"slices"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/frontend/queue/report"
	"altmail.se/altmail/frontend/smtp"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

// contact says where the mail for provider.contact goes.
type contact struct {
	address string
	// account is 0 for a group, and for an address at another provider.
	account mailstore.AccountID
	// forwards has the addresses that the account forwards to.
	forwards []string
	// outside has the addresses that can be reached without a majority: the address itself, or
	// those targets of its forwards that are at other servers.
	outside []string
}

// findContact resolves an address from this node's state. The postmaster stands in for an account
// that is suspended or closed or was never made, because nobody could read the mail there. A
// restriction never blocks its own notice (H28).
func (r *Courier) findContact(ctx context.Context, address string) (contact, error) {
	local, err := r.Lookup.IsDeliveredHere(address)
	if err != nil {
		return contact{}, err
	}
	if !local {
		return contact{address: address, outside: []string{address}}, nil
	}
	t, forwards, err := r.Lookup.FindForwards(ctx, address)
	if found, isGroup := errors.AsType[*lookup.GroupError](err); isGroup {
		return r.findGroupContact(ctx, found.Group)
	}
	unknown := smtp.IsUnknownAddress(err)
	if err != nil && !unknown {
		return contact{}, err
	}
	if unknown || t.Status != lookup.Active {
		address, err = report.FindSender(ctx, r.Lookup)
		if err != nil {
			return contact{}, err
		}
		t, forwards, err = r.Lookup.FindForwards(ctx, address)
		if found, isGroup := errors.AsType[*lookup.GroupError](err); isGroup {
			return r.findGroupContact(ctx, found.Group)
		}
		if err != nil {
			return contact{}, err
		}
	}
	outside, err := r.listOutside(forwards)
	return contact{address: address, account: t.Account, forwards: forwards, outside: outside}, err
}

// listOutside returns the targets that are at other servers.
func (r *Courier) listOutside(targets []string) (outside []string, err error) {
	for _, target := range targets {
		isHere, err := r.Lookup.IsDeliveredHere(target)
		if err != nil {
			return nil, err
		}
		if !isHere {
			outside = append(outside, target)
		}
	}
	return outside, nil
}

// findGroupContact is findContact for a group address. If no member takes an alert, the postmaster
// gets the bounce.
func (r *Courier) findGroupContact(ctx context.Context, g lookup.GroupAddress) (contact, error) {
	members, err := r.Lookup.ListMembers(g)
	if err != nil {
		return contact{}, err
	}
	var targets []string
	for _, m := range members {
		_, forwards, err := r.Lookup.FindForwards(ctx, m.Address)
		if err != nil && !smtp.IsUnknownAddress(err) {
			return contact{}, err
		}
		targets = append(targets, forwards...)
	}
	slices.Sort(targets)
	outside, err := r.listOutside(slices.Compact(targets))
	return contact{address: g.Address, outside: outside}, err
}

// ListContactNotes returns a note if a contact would get no alert during a lost majority.
func (r *Courier) ListContactNotes(ctx context.Context, address string) []condition.Condition {
	if address == "" {
		return nil
	}
	c, err := r.findContact(ctx, address)
	if err != nil {
		return []condition.Condition{contactUnresolved.New("",
			"provider.contact %s may get no alerts: %v; altmail config set provider.contact changes it", address, err)}
	}
	if len(c.outside) > 0 {
		return nil
	}
	return []condition.Condition{contactLocal.New("",
		"provider.contact %s is on this cluster, so it hears of a lost majority only afterwards; "+
			"choose an address at another provider, or forward its mail to one with altmail address forward", address)}
}

// isRestricted reports whether the contact's account would defer a mail or not forward it, as
// it does when it is full or unpaid.
func (r *Courier) isRestricted(ctx context.Context, c contact, size int) (bool, error) {
	if c.account == 0 {
		return false, nil
	}
	a, err := r.Lookup.Open(ctx, c.account)
	if err != nil {
		return false, err
	}
	step, err := a.ReadStep()
	if err != nil {
		return false, err
	}
	local, domain, _ := address.Split(c.address)
	// The queue adds a few header fields.
	_, err = smtp.NewDirectory(r.Lookup, r.Host, smtp.DirectoryHooks{}).Route(ctx, local, domain, int64(size)+4096)
	if errors.Is(err, cluster.ErrUnavailable) {
		return false, err
	}
	return err != nil || step >= lookup.StepReadOnly, nil
}
