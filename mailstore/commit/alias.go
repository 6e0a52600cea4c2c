package commit

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
)

// MaxForwards bounds the targets of one address.
const MaxForwards = 10

// SetForward makes an address forward its mail; without targets it stops. The account keeps a copy
// of every message. The queue finds out at each delivery whether a target is local. SetForward also
// resumes forwarding that failures have ended. Errors are mailstore.ErrNoAddress, ErrBadName
// and ErrLimit.
func (w *Writer) SetForward(ctx context.Context, address string, targets []string) error {
	return w.SetOwnForward(ctx, 0, address, targets)
}

// SetOwnForward is SetForward, but returns mailstore.ErrNoAddress unless the address belongs to
// the given account. 0 stands for the operator, whose targets do not count towards the sending limits.
func (w *Writer) SetOwnForward(ctx context.Context, id mailstore.AccountID, addr string, targets []string) error {
	ctx, cancel := w.withDefaultTimeout(ctx)
	defer cancel()
	if len(targets) > MaxForwards {
		return fmt.Errorf("%w: an address forwards to at most %d others", mailstore.ErrLimit, MaxForwards)
	}
	owner, err := w.changeAlias(ctx, id, addr, func(alias *lookup.Alias) error {
		parsed, err := parseTargets(targets, alias.Forward)
		if err != nil {
			return err
		}
		alias.Forward = parsed
		alias.ByOperator = id == 0 && len(parsed) > 0
		return nil
	})
	if err != nil {
		return err
	}
	return w.setSending(ctx, owner, &commandpb.SetSending{ResumeForwarding: true})
}

// parseTargets returns the distinct targets of a forward, sorted. Those that are stored already
// stay as they are, because an earlier version may have accepted what the strict parser refuses.
func parseTargets(targets, stored []string) (parsed []string, err error) {
	for _, target := range targets {
		if !slices.Contains(stored, target) {
			target, err = address.ParseTyped(target)
			if err != nil {
				return nil, err
			}
		}
		parsed = append(parsed, target)
	}
	slices.Sort(parsed)
	return slices.Compact(parsed), nil
}

// MaxSenders bounds the other accounts that may send as one address.
const MaxSenders = 100

// SetSenders replaces the list of other accounts that may send as an address. Errors are
// mailstore.ErrNoAddress and ErrLimit.
func (w *Writer) SetSenders(ctx context.Context, address string, senders []mailstore.AccountID) error {
	if len(senders) > MaxSenders {
		return fmt.Errorf("%w: at most %d other accounts may send as one address", mailstore.ErrLimit, MaxSenders)
	}
	ctx, cancel := w.withDefaultTimeout(ctx)
	defer cancel()
	_, err := w.changeAlias(ctx, 0, address, func(alias *lookup.Alias) error {
		alias.Senders = slices.Compact(slices.Sorted(slices.Values(senders)))
		return nil
	})
	return err
}

// changeAlias changes the Alias of an address, which belongs to id unless that is 0, and returns its account.
func (w *Writer) changeAlias(
	ctx context.Context, id mailstore.AccountID, addr string, change func(*lookup.Alias) error,
) (mailstore.AccountID, error) {
	local, domain, _ := address.Split(addr)
	t, err := w.cfg.Lookup.Route(ctx, local, domain)
	if err != nil && !errors.Is(err, lookup.ErrSwitchedOff) && !errors.Is(err, lookup.ErrClosed) {
		return 0, err
	}
	if id != 0 && id != t.Account {
		return 0, mailstore.ErrNoAddress
	}
	key := strings.ToLower(t.Address)
	var added []Grant
	err = w.ChangeAccount(ctx, t.Account, func(c *AccountChange) error {
		if !c.hasAddress(key) {
			return mailstore.ErrNoAddress // it was removed meanwhile
		}
		alias := c.Aliases[key]
		if err := change(&alias); err != nil {
			return err
		}
		added = w.listNewGrants(t.Address, c.Aliases[key], alias)
		c.Aliases[key] = alias
		return nil
	})
	w.ReportGrants(ctx, t.Account, err, added...)
	return t.Account, err
}
