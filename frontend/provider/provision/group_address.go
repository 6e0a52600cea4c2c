package provision

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// GroupAddress describes a group address.
type GroupAddress struct {
	Address string
	Members []string // their main addresses, sorted
	// Inactive has those of Members that get no mail, because they are closed or their mail is deferred.
	Inactive    []string
	MembersSend bool
}

// SetGroup gives an address to several accounts, which replace its former members. It may be an alias
// of one of them, which that account then loses. A nil membersSend keeps that setting. A repeated call
// completes an interrupted one.
func (s *Addresses) SetGroup(ctx context.Context, address string, accounts []string, membersSend *bool) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	members, err := s.resolveMembers(ctx, accounts)
	if err != nil {
		return err
	}
	key, err := s.checkGroupName(ctx, address)
	if err != nil {
		return err
	}
	if err := audit.About(ctx, 0, key+" to "+strings.Join(accounts, " ")); err != nil {
		return err
	}
	if membersSend != nil {
		audit.AddDetail(ctx, fmt.Sprintf("members-send=%t", *membersSend))
	}
	err = s.Commit.ChangeGroup(ctx, key, func(g *lookup.GroupAddress) error {
		if err := s.checkGroupFree(key, members); err != nil {
			return err
		}
		g.Address = key
		g.Members = members
		g.ReservedUntil = 0
		if membersSend != nil {
			g.MembersSend = *membersSend
		}
		return nil
	})
	if err != nil {
		return err
	}

	// The alias goes last, so that its mail is never refused.
	holder, err := s.findGroupAlias(key, members)
	if err != nil || holder == 0 {
		return err
	}
	return s.Commit.ChangeAccount(ctx, holder, func(c *commit.AccountChange) (err error) {
		c.Remove, _, err = findOwn(c.Info, key)
		return err
	})
}

// resolveMembers returns the distinct accounts that some addresses name, sorted.
func (s *Addresses) resolveMembers(ctx context.Context, accounts []string) ([]mailstore.AccountID, error) {
	if len(accounts) == 0 || len(accounts) > lookup.MaxGroupMembers {
		return nil, mailstore.NewError(mailstore.ErrLimit, "a group has 1 to %d members", lookup.MaxGroupMembers)
	}
	if err := s.Directory.CheckMajority(ctx); err != nil {
		return nil, err
	}
	var members []mailstore.AccountID
	for _, account := range accounts {
		i, err := s.Lookup.AccountByAddress(account)
		if errors.Is(err, mailstore.ErrNoAddress) {
			return nil, mailstore.NewError(err, "no account has the address %s", account)
		}
		if err != nil {
			return nil, err
		}
		members = append(members, i.ID)
	}
	slices.Sort(members)
	return slices.Compact(members), nil
}

// checkGroupName returns the key of an address if its form and its domain allow a group.
func (s *Addresses) checkGroupName(ctx context.Context, addr string) (key string, err error) {
	key, _, err = s.Lookup.HashAddress(addr)
	if err != nil {
		return "", mailstore.NewNameError(addr, err)
	}
	local, domain, _ := address.Split(key)
	if !plainName.MatchString(local) {
		return "", errUnusualName
	}
	if err := s.checkDomain(ctx, key, true); err != nil {
		return "", err
	}
	settings, err := s.Lookup.ReadDomainSettings(address.FindDomain(key))
	if err != nil {
		return "", err
	}
	if settings.Owner != 0 {
		return "", mailstore.NewError(mailstore.ErrNotPermitted, "%s belongs to a customer, so it can have no group address", domain)
	}
	return key, nil
}

// checkGroupFree returns mailstore.ErrExists if a group would take an address from somebody else.
func (s *Addresses) checkGroupFree(key string, members []mailstore.AccountID) error {
	similar, err := s.Lookup.FindSimilarGroup(key)
	if err != nil {
		return err
	}
	if similar.Address != "" && similar.Address != key {
		return mailstore.NewError(mailstore.ErrExists, "%s looks like the existing or reserved group address %s", key, similar.Address)
	}
	if _, err := s.findGroupAlias(key, members); err != nil {
		return err
	}
	reservation, err := s.Lookup.FindReservation(key)
	if err != nil {
		return err
	}
	if similar.Exists() || reservation.Account == 0 || slices.Contains(members, reservation.Account) {
		return nil
	}
	return refuseReserved(key, reservation.End)
}

// findGroupAlias returns the member that has a group's address as an alias, or 0. It returns
// mailstore.ErrExists if an account has the address and must keep it.
func (s *Addresses) findGroupAlias(key string, members []mailstore.AccountID) (mailstore.AccountID, error) {
	holder, err := s.Lookup.AccountByAddress(key)
	if errors.Is(err, mailstore.ErrNoAddress) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	alias, err := s.Lookup.ReadLocalAlias(holder.ID, key)
	if err != nil {
		return 0, err
	}
	main := s.Lookup.NameAccount(holder.ID)
	isPlain := !alias.Private && len(alias.Forward) == 0 && len(alias.Senders) == 0
	if !isPlain || isSameAddress(main, key) || !slices.Contains(members, holder.ID) {
		return 0, mailstore.NewError(mailstore.ErrExists, "%s belongs to the account %s already; "+
			"a group can only replace an alias that you gave to one of its members, without forwards or other senders", key, main)
	}
	return holder.ID, nil
}

// RemoveGroup ends a group, and reserves its address. During the reservation, a repeated call succeeds.
func (s *Addresses) RemoveGroup(ctx context.Context, address string) error {
	key, _, err := s.Lookup.HashAddress(address)
	if err != nil {
		return mailstore.NewNameError(address, err)
	}
	reservation := uint64(s.Settings.ReadPolicy().Reservation.Milliseconds())
	return s.Commit.ChangeGroup(ctx, key, func(g *lookup.GroupAddress) error {
		if g.Address != key {
			return refuseUnknownGroup(address)
		}
		if g.Exists() {
			*g = lookup.GroupAddress{Address: key, ReservedUntil: s.Lookup.Time(cluster.Directory) + reservation}
		}
		return nil
	})
}

func refuseUnknownGroup(address string) error {
	return mailstore.NewError(mailstore.ErrNoAddress, "%s is not a group address; see altmail address group list", address)
}

// releaseGroup ends the reservation of a removed group's address, and reports whether there was one.
func (s *Addresses) releaseGroup(ctx context.Context, address string) (wasReserved bool, err error) {
	found, err := s.Lookup.FindGroup(address)
	if err != nil || found.Address == "" {
		return false, err
	}
	return true, s.Commit.ChangeGroup(ctx, address, func(g *lookup.GroupAddress) error {
		if g.Exists() {
			return mailstore.NewError(mailstore.ErrNotPermitted, "%s has no reservation, but is a group address", address)
		}
		*g = lookup.GroupAddress{}
		return nil
	})
}

// explainGroup is explainTaken for an address that a group has or had.
func (s *Addresses) explainGroup(address string, operator bool) error {
	g, err := s.Lookup.FindGroup(address)
	switch {
	case err != nil || g.Address == "":
		return err
	case !operator:
		return errUnavailable
	case g.Exists():
		return mailstore.NewError(mailstore.ErrExists, "%s is a group address; see altmail address group list", address)
	}
	return refuseReserved(address, time.UnixMilli(int64(g.ReservedUntil)).UTC())
}

// ListGroups returns all groups by address, with all acknowledged changes applied.
func (s *Addresses) ListGroups(ctx context.Context) ([]GroupAddress, error) {
	if err := s.Directory.CheckMajority(ctx); err != nil {
		return nil, err
	}
	stored, err := s.Lookup.ListGroups()
	if err != nil {
		return nil, err
	}
	groups := make([]GroupAddress, len(stored))
	for i, g := range stored {
		groups[i], err = s.describeGroup(g)
		if err != nil {
			return nil, err
		}
	}
	return groups, nil
}

// ListGroupWarnings returns a line of cluster status if a group has lost all its members, as this node
// knows it.
func (s *Addresses) ListGroupWarnings() []condition.Condition {
	deserted, err := s.Lookup.ListDesertedGroups()
	if err != nil {
		return []condition.Condition{condition.Unreadable.New("group-addresses", "a group address cannot be read; run: altmail check")}
	}
	if len(deserted) == 0 {
		return nil
	}
	return []condition.Condition{groupDeserted.New("",
		"group addresses whose members are all closed, erased or unpaid: %d (such as %s); see altmail address group list",
		len(deserted), deserted[0])}
}

// ReadGroup returns one group as this node knows it, or mailstore.ErrNoAddress.
func (s *Addresses) ReadGroup(address string) (GroupAddress, error) {
	g, err := s.Lookup.FindGroup(address)
	if err != nil {
		return GroupAddress{}, err
	}
	if !g.Exists() {
		return GroupAddress{}, refuseUnknownGroup(address)
	}
	return s.describeGroup(g)
}

func (s *Addresses) describeGroup(g lookup.GroupAddress) (GroupAddress, error) {
	members, err := s.Lookup.ListMembers(g)
	if err != nil {
		return GroupAddress{}, err
	}
	slices.SortFunc(members, func(a, b lookup.Target) int { return strings.Compare(a.Address, b.Address) })
	out := GroupAddress{Address: g.Address, MembersSend: g.MembersSend}
	for _, m := range members {
		out.Members = append(out.Members, m.Address)
		if m.Step >= lookup.StepDeferred {
			out.Inactive = append(out.Inactive, m.Address)
		}
	}
	return out, nil
}
