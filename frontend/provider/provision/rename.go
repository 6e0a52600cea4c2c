package provision

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Rename asks for a new main address.
type Rename struct {
	// Old is any address of the account, and New a free address or one of its aliases.
	Old, New string
	// RemoveOld removes and reserves the former main address, which otherwise becomes an alias.
	RemoveOld bool
	Operator  bool // see NewAccount
}

// RenameAccount changes an account's main address in one step, and ends its connections. A new
// address gets the forwarding targets and senders of the former main address.
func (s *Addresses) RenameAccount(ctx context.Context, r Rename) (notes []string, err error) {
	if err := checkMainAddress(r.New); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	i, err := s.findRenamed(ctx, r)
	if err != nil {
		return nil, err
	}
	if err := audit.About(ctx, i.ID, r.Old+" to "+r.New); err != nil {
		return nil, err
	}
	if err := s.checkDomain(ctx, r.New, r.Operator); err != nil {
		return nil, err
	}
	if changesOnlyCase(i, r) {
		return nil, mailstore.NewError(mailstore.ErrBadName,
			"%s is the main address already; a rename cannot change only its case", i.Addresses[0])
	}
	var old string // stays empty if an earlier call has renamed the account
	err = s.Directory.changeAccount(ctx, i.ID, func(c *commit.AccountChange) error {
		old = ""
		visible, err := s.Directory.HidePrivate(ctx, c.Info)
		if err != nil {
			return err
		}
		if isMain(visible, r.New) {
			return checkRepeatedRename(visible, r)
		}
		old = c.Info.Addresses[0]
		notes, err = s.changeMain(ctx, c, visible, r)
		return err
	})
	if err != nil {
		return nil, err
	}
	// A repeated call completes this step.
	if err := s.moveSubscriptions(ctx, i.ID, cmp.Or(old, r.Old)); err != nil {
		return nil, err
	}
	if r.Operator {
		if err := s.approveAddress(ctx, i.ID, r.New); err != nil {
			return nil, err
		}
	}
	if old == "" {
		return nil, nil
	}
	if r.RemoveOld {
		return notes, nil
	}
	return append(notes, old+" stays as an alias, which also logs in; to end that: altmail address remove "+old), nil
}

// findRenamed returns the account that r is about. An earlier call may have removed r.Old already.
func (s *Addresses) findRenamed(ctx context.Context, r Rename) (lookup.AccountInfo, error) {
	i, err := s.Directory.Resolve(ctx, r.Old)
	if !errors.Is(err, mailstore.ErrNoAddress) {
		return i, err
	}
	former, formerErr := s.Directory.findFormerOwner(ctx, r.Old)
	if formerErr != nil || !isMain(former, r.New) {
		return lookup.AccountInfo{}, err
	}
	return former, nil
}

// changeMain makes r.New the main address in a change. visible is the account as the caller may see it.
func (s *Addresses) changeMain(
	ctx context.Context, c *commit.AccountChange, visible lookup.AccountInfo, r Rename,
) (notes []string, err error) {
	if err := s.refuseOwnedDomain(addressRequest{by: chooseRequester(r.Operator), address: r.New}); err != nil {
		return nil, err
	}
	old := c.Info.Addresses[0]
	c.Main = r.New
	if r.RemoveOld {
		s.removeAlias(c, old)
	}
	if _, key, err := findOwn(visible, r.New); err == nil { // an alias becomes the main address
		alias := c.Aliases[key]
		alias.Off = false
		alias.Private = false
		c.Aliases[key] = alias
		return nil, nil
	}

	notes, err = s.checkRequest(ctx, addressRequest{by: chooseRequester(r.Operator), address: r.New, account: visible})
	if err != nil {
		return nil, err
	}
	c.Add = r.New
	c.Distinct = !r.Operator
	key, _, err := s.Lookup.HashAddress(r.New)
	if err != nil {
		return nil, err
	}
	former := c.Aliases[strings.ToLower(old)]
	c.Aliases[key] = lookup.Alias{Forward: former.Forward, ByOperator: former.ByOperator, Senders: former.Senders}
	if len(former.Forward) > 0 || len(former.Senders) > 0 {
		audit.AddDetail(ctx, "forwarding-copied")
	}
	return notes, nil
}

// checkRepeatedRename returns an error if an account has its new main address already, but r asks
// for more than the earlier call has done. A call is a repetition only if every field is the
// same (H26).
func checkRepeatedRename(i lookup.AccountInfo, r Rename) error {
	if isOwn(i, r.Old) && r.RemoveOld {
		return mailstore.NewError(mailstore.ErrExists,
			"%s is the main address already, so nothing was removed; "+
				"to remove an alias, use altmail address remove (RemoveAddress)", r.New)
	}
	return nil
}

// moveSubscriptions lets other users keep seeing the mailboxes that a renamed account shares,
// whose names contain its main address.
func (s *Addresses) moveSubscriptions(ctx context.Context, id mailstore.AccountID, old string) error {
	owner, err := s.Lookup.Open(ctx, id)
	if err != nil {
		return err
	}
	if strings.EqualFold(old, owner.Address()) {
		return nil
	}
	grantees, err := s.Lookup.SharesOf(id)
	if err != nil {
		return err
	}
	for _, grantee := range grantees {
		err := s.resubscribe(ctx, grantee, owner, old)
		if errors.Is(err, cluster.ErrUnavailable) {
			return fmt.Errorf(
				"the account is renamed; repeat the command so that others see its shared mailboxes again: %w", err)
		}
		if err != nil { // such as a suspended user, who can subscribe later
			s.Log.Warn("could not move a subscription to a renamed account", "account", grantee, "err", err)
		}
	}
	return nil
}

// resubscribe moves one user's subscriptions from the old names of an owner's mailboxes to the new.
func (s *Addresses) resubscribe(ctx context.Context, user mailstore.AccountID, owner *lookup.Account, old string) error {
	a, err := s.Lookup.Open(ctx, user)
	if err != nil {
		return err
	}
	if err := a.Sync(ctx); err != nil {
		return err
	}
	names, err := a.Subscriptions()
	if err != nil {
		return err
	}
	for _, name := range names {
		rest, ok := strings.CutPrefix(name+"/", lookup.OtherUsers+"/"+old+"/")
		if !ok {
			continue
		}
		newName := strings.TrimSuffix(owner.SharedName(rest), "/")
		if err := s.Commit.Subscribe(ctx, a, newName, true); err != nil {
			return err
		}
		if err := s.Commit.Subscribe(ctx, a, name, false); err != nil {
			return err
		}
	}
	return nil
}

// isMain reports whether an address is an account's main address.
func isMain(i lookup.AccountInfo, address string) bool {
	stored, _, err := findOwn(i, address)
	return err == nil && stored == i.Addresses[0]
}

// checkMainAddress is checkAddress for a main address.
func checkMainAddress(address string) error {
	if strings.HasPrefix(address, lookup.CatchAll+"@") {
		return mailstore.NewNameError(address, errors.New("a catch-all cannot be a main address; use altmail address add"))
	}
	return checkAddress(address)
}

// changesOnlyCase reports whether r asks for another spelling of the main address.
func changesOnlyCase(i lookup.AccountInfo, r Rename) bool {
	if !isMain(i, r.Old) || !isMain(i, r.New) {
		return false
	}
	has, _, _ := address.Split(i.Addresses[0])
	wanted, _, _ := address.Split(r.New)
	return has != wanted
}
