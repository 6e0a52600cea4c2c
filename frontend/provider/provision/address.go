package provision

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/provider/provision/spelling"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Addresses holds the rules for addresses, aliases and forwarding.
type Addresses struct {
	Lookup  *lookup.Reader
	Commit  *commit.Writer
	Domains *domain.Service
	Log     *slog.Logger

	Settings  *Settings
	Directory *Directory

	holders holders
}

// AddAddress gives an account a further address: an alias, or the catch-all *@DOMAIN. See
// NewAccount for operator. The operator's call also approves an address that the account has already.
func (s *Addresses) AddAddress(ctx context.Context, account, addr string, operator bool) (notes []string, err error) {
	if err := checkAddress(addr); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	i, err := s.Directory.Find(ctx, account)
	if err != nil {
		return nil, err
	}
	if err := s.checkDomain(ctx, addr, operator); err != nil {
		return nil, err
	}
	owner, err := s.Lookup.FindDomainOwner(address.FindDomain(addr))
	if err != nil {
		return nil, err
	}
	if owner == i.ID && operator && !isOwn(i, addr) {
		return nil, s.AddDomainAddress(ctx, i.ID, addr)
	}
	if !isOwn(i, addr) {
		notes, err = s.checkRequest(ctx, addressRequest{by: chooseRequester(operator), address: addr, account: i})
		if err != nil {
			return nil, err
		}
	}
	add := s.Commit.AddDistinctAddress
	if operator {
		add = s.Commit.AddAddress
	}
	err = add(ctx, i.ID, addr)
	if errors.Is(err, mailstore.ErrExists) {
		return nil, s.refuseTaken(addr, i.ID, operator)
	}
	if err != nil {
		return nil, err
	}
	if operator {
		return notes, s.approveAddress(ctx, i.ID, addr)
	}
	return notes, nil
}

// RemoveAddress takes an alias away from its account, and reserves it. During the reservation, a
// repeated call succeeds.
func (s *Addresses) RemoveAddress(ctx context.Context, address string) error {
	err := s.Directory.WithAccount(ctx, address, func(ctx context.Context, id mailstore.AccountID) error {
		return s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
			stored, _, err := findOwn(c.Info, address)
			if err != nil {
				return mailstore.ErrNoAddress
			}
			if stored == c.Info.Addresses[0] {
				return mailstore.NewError(mailstore.ErrNotPermitted,
					"%s is the account's main address and can't be removed; see altmail account rename", address)
			}
			s.removeAlias(c, stored)
			return nil
		})
	})
	if !errors.Is(err, mailstore.ErrNoAddress) {
		return err
	}
	former, formerErr := s.Directory.findFormerOwner(ctx, address)
	if formerErr != nil {
		return err // the address is not reserved either
	}
	return audit.About(ctx, former.ID, address)
}

// SetAlias sets those of an address's note and off switch that are not nil, and returns the result.
func (s *Addresses) SetAlias(ctx context.Context, address string, note *string, off *bool) (alias Alias, err error) {
	err = s.Directory.WithAccount(ctx, address, func(ctx context.Context, id mailstore.AccountID) error {
		return s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
			stored, key, err := findOwn(c.Info, address)
			if err != nil {
				return err
			}
			if err := editAlias(c, address, note, off); err != nil {
				return err
			}
			alias = describeAlias(c.Info, stored, c.Aliases[key])
			return nil
		})
	})
	if err != nil {
		return Alias{}, err
	}
	return alias, nil
}

// ReleaseReservation lets any account have a reserved address, and reports whether it was reserved.
func (s *Addresses) ReleaseReservation(ctx context.Context, address string) (reserved bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := checkAddress(address); err != nil {
		return false, err
	}
	i, err := s.Directory.Resolve(ctx, address)
	switch {
	case err == nil && i.Status == lookup.Reopenable:
		return false, mailstore.NewError(mailstore.ErrNotPermitted,
			"%[1]s belongs to a closed account that is not erased yet; first run: altmail account close --now %[1]s",
			address)
	case err == nil:
		return false, mailstore.NewError(mailstore.ErrNotPermitted, "%s has no reservation, but is in use by %s", address, i.Addresses[0])
	case !errors.Is(err, mailstore.ErrNoAddress):
		return false, err
	}
	reservation, err := s.Lookup.FindReservation(address)
	if err != nil {
		return false, err
	}
	if err := audit.About(ctx, reservation.Account, address); err != nil {
		return false, err
	}
	wasGroup, err := s.releaseGroup(ctx, address)
	if err != nil {
		return false, err
	}
	return wasGroup || reservation.Account != 0, s.Commit.ReleaseReservation(ctx, address)
}

// checkAddress checks the form of an address that may exist already. checkRequest is stricter with a new one.
func checkAddress(addr string) error {
	local, domain, ok := address.Split(addr)
	if !ok {
		return mailstore.NewError(mailstore.ErrBadName, "an account needs a whole address, like anna@example.org")
	}
	if _, _, err := address.ParseParts(local, domain); err != nil {
		return mailstore.NewNameError(addr, err)
	}
	if local != lookup.CatchAll && strings.Contains(local, lookup.CatchAll) {
		return mailstore.NewNameError(addr, errors.New("the only pattern is *@DOMAIN"))
	}
	return nil
}

// refuseTaken returns the error for an address that the directory has refused as taken.
func (s *Addresses) refuseTaken(address string, id mailstore.AccountID, operator bool) error {
	if err := s.explainTaken(address, id, operator); err != nil {
		return err
	}
	return errUnavailable
}

// explainTaken returns mailstore.ErrExists, with the reason for the operator, if another account
// than id, or a group, has an address or its reservation.
func (s *Addresses) explainTaken(address string, id mailstore.AccountID, operator bool) error {
	if err := s.explainGroup(address, operator); err != nil {
		return err
	}
	owner, err := s.Lookup.AccountByAddress(address)
	if err != nil && !errors.Is(err, mailstore.ErrNoAddress) {
		return err
	}
	reservation, err := s.Lookup.FindReservation(address)
	if err != nil {
		return err
	}
	other := cmp.Or(owner.ID, reservation.Account)
	switch {
	case other == 0 || other == id:
		return nil
	case !operator:
		return errUnavailable
	case owner.ID == 0:
		return refuseReserved(address, reservation.End)
	case owner.Status == lookup.Reopenable:
		return mailstore.NewError(mailstore.ErrExists,
			"%[1]s belongs to a closed account, or to one that waits for its first payment; "+
				"see altmail account show. To undo a close: altmail account reopen %[1]s", address)
	}
	return mailstore.NewError(mailstore.ErrExists, "%s belongs to the account %s already", address, owner.Addresses[0])
}

func refuseReserved(address string, end time.Time) error {
	return mailstore.NewError(mailstore.ErrExists,
		"%[1]s is reserved until %[2]s, because a new owner would get the former one's mail; "+
			"to give it out anyway, first run: altmail address release %[1]s",
		address, formatTime(end))
}

// checkDomain refuses a valid address whose domain the cluster lacks. For the operator it names a
// similar one.
func (s *Addresses) checkDomain(ctx context.Context, addr string, operator bool) error {
	domain := address.FindDomain(addr)
	known, err := s.Lookup.HasDomain(ctx, domain)
	if err != nil {
		return err
	}
	if known {
		return nil
	}
	if !operator {
		return mailstore.NewError(mailstore.ErrBadName, unavailable)
	}
	names, err := s.Lookup.ListDomainNames()
	if err != nil {
		return err
	}
	similar := ""
	fewestEdits := len(domain) / 2
	for _, name := range names {
		if n := spelling.CountEdits(domain, name); n < fewestEdits {
			similar = " (did you mean " + name + "?)"
			fewestEdits = n
		}
	}
	return mailstore.NewError(mailstore.ErrBadName,
		"%[1]s is not a domain of this cluster%[2]s; to add it, run: altmail domain add %[1]s", domain, similar)
}

// withDomain runs add, which creates a valid address, if the address's domain exists. The
// operator's first address also creates its domain, which is reported in the notes or the error.
func (s *Addresses) withDomain(
	ctx context.Context, addr string, operator bool, add func() error,
) (notes []string, err error) {
	names, err := s.Lookup.ListDomainNames()
	if err != nil {
		return nil, err
	}
	if len(names) > 0 || !operator {
		if err := s.checkDomain(ctx, addr, operator); err != nil {
			return nil, err
		}
		return nil, add()
	}
	name := address.FindDomain(addr)
	keys, err := s.Domains.GenerateFirstKeys(name)
	if err != nil {
		return nil, err
	}
	if err := s.Domains.AddWithKeys(audit.Step(ctx, "domain add", name), name, keys); err != nil {
		return nil, err
	}
	created := name + " is a new domain: mail for it is now accepted here"
	if err := add(); err != nil {
		return nil, fmt.Errorf("%w; %s", err, created)
	}
	return []string{created, s.Domains.DescribePostmaster(name), domain.DescribeRecords(name)}, nil
}

// checkForwarding returns an error for the operator if an account's plan or step forbids forwarding.
func (s *Addresses) checkForwarding(ctx context.Context, id mailstore.AccountID) error {
	a, err := s.Lookup.Open(ctx, id)
	if err != nil {
		return err
	}
	allowed, err := a.ReadAllowance()
	if err != nil {
		return err
	}
	if !allowed.Forwarding {
		return mailstore.NewError(mailstore.ErrNotPermitted,
			"the account's plan or state does not allow forwarding; see altmail account show %s", a.Address())
	}
	return nil
}

// openAlias returns the account of an address and what is stored about the address, with all
// acknowledged changes applied.
func (s *Addresses) openAlias(ctx context.Context, address string) (*lookup.Account, lookup.Alias, error) {
	i, err := s.Directory.Find(ctx, address)
	if err != nil {
		return nil, lookup.Alias{}, err
	}
	key, _, err := s.Lookup.HashAddress(address)
	if err != nil {
		return nil, lookup.Alias{}, err
	}
	a, err := s.Lookup.Open(ctx, i.ID)
	if err != nil {
		return nil, lookup.Alias{}, err
	}
	alias, err := a.ReadAlias(key)
	return a, alias, err
}

// Forward describes where an address forwards its mail.
type Forward struct {
	Targets []string
	// Stopped has those of Targets that have refused too many messages in a row.
	Stopped []string
	// Forbidden is set if the account's plan or step does not allow forwarding.
	Forbidden bool
}

// ReadForward returns where an address forwards its mail.
func (s *Addresses) ReadForward(ctx context.Context, address string) (Forward, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a, alias, err := s.openAlias(ctx, address)
	if err != nil {
		return Forward{}, err
	}
	allowed, err := a.ReadAllowance()
	if err != nil {
		return Forward{}, err
	}
	if err := a.Sync(ctx); err != nil { // the mail group counts the refusals
		return Forward{}, err
	}
	stopped, err := a.StoppedTargets(alias.Forward)
	if err != nil {
		return Forward{}, err
	}
	return Forward{Targets: slices.Clone(alias.Forward), Stopped: stopped, Forbidden: !allowed.Forwarding}, nil
}

// SetForward replaces the targets of an address. The audit record names them, because
// forwarding gives them the account's mail.
func (s *Addresses) SetForward(ctx context.Context, address string, targets []string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	object := address + " off"
	if len(targets) > 0 {
		object = address + " to " + strings.Join(targets, " ")
	}
	i, err := s.Directory.Resolve(ctx, address)
	if err != nil {
		return err
	}
	if len(targets) > 0 {
		if err := s.checkForwarding(ctx, i.ID); err != nil {
			return err
		}
	}
	if err := audit.About(ctx, i.ID, object); err != nil {
		return err
	}
	return s.Commit.SetForward(ctx, address, targets)
}

// ListSenders returns the main addresses of the other accounts that may send as an address.
func (s *Addresses) ListSenders(ctx context.Context, address string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	_, alias, err := s.openAlias(ctx, address)
	if err != nil {
		return nil, err
	}
	var accounts []string
	for _, id := range alias.Senders {
		i, err := s.Lookup.AccountByID(id)
		if err != nil && !errors.Is(err, mailstore.ErrNoAccount) {
			return nil, err
		}
		if len(i.Addresses) > 0 { // an erased account has none
			accounts = append(accounts, i.Addresses[0])
		}
	}
	return accounts, nil
}

// SetSenders replaces the other accounts that may send as an address.
func (s *Addresses) SetSenders(ctx context.Context, address string, accounts []string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var senders []mailstore.AccountID
	for _, account := range accounts {
		i, err := s.Directory.Resolve(ctx, account)
		if err != nil {
			return err
		}
		senders = append(senders, i.ID)
	}
	i, err := s.Directory.Resolve(ctx, address)
	if err != nil {
		return err
	}
	err = audit.About(ctx, i.ID, address+" by "+cmp.Or(strings.Join(accounts, " "), "nobody else"))
	if err != nil {
		return err
	}
	return s.Commit.SetSenders(ctx, address, senders)
}
