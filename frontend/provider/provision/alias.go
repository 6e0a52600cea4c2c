package provision

import (
	"context"
	"errors"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	maxNote = 200 // bytes
	// spareReservations is how many more removed aliases than its plan has aliases an account may
	// have reserved.
	spareReservations = 20
)

// These are the errors of a user's own calls. They reveal nothing about other accounts.
var (
	errUnavailable = mailstore.NewError(mailstore.ErrExists, unavailable)
	errNotOwn      = mailstore.NewError(mailstore.ErrNoAddress, "this is not one of your addresses")
	errReadOnly    = mailstore.NewError(mailstore.ErrReadOnly, "your account is read-only until it is paid for")
	errDisabled    = mailstore.NewError(mailstore.ErrSuspended, "your account is suspended or closed")
)

// Alias is an address of an account.
type Alias struct {
	Address string
	Note    string
	Main    bool
	Off     bool
	// Removable is set for an alias that the user made.
	Removable bool
	Forward   []string
}

// findOwn returns one of an account's addresses as it is stored, and its key in lookup.Aliases.
func findOwn(i lookup.AccountInfo, addr string) (stored, key string, err error) {
	_, key, err = address.Parse(addr)
	if err != nil {
		return "", "", errNotOwn
	}
	for _, stored := range i.Addresses {
		if strings.ToLower(stored) == key {
			return stored, key, nil
		}
	}
	return "", "", errNotOwn
}

// isOwn reports whether an address is one of an account's.
func isOwn(i lookup.AccountInfo, address string) bool {
	_, _, err := findOwn(i, address)
	return err == nil
}

// ListAliases returns an account's addresses: the main one, then the others by name.
func (s *Addresses) ListAliases(ctx context.Context, id mailstore.AccountID) ([]Alias, error) {
	_, i, err := s.Directory.openOwn(ctx, id)
	if err != nil {
		return nil, err
	}
	return s.DescribeAliases(ctx, i)
}

// DescribeAliases is ListAliases for the operator, whatever the account's state.
func (s *Addresses) DescribeAliases(ctx context.Context, i lookup.AccountInfo) ([]Alias, error) {
	a, err := s.Lookup.Open(ctx, i.ID)
	if err != nil {
		return nil, err
	}
	all, err := a.ReadAliases()
	if err != nil {
		return nil, err
	}
	out := make([]Alias, len(i.Addresses))
	for n, address := range i.Addresses {
		out[n] = describeAlias(i, address, all[strings.ToLower(address)])
	}
	if len(out) > 1 {
		slices.SortFunc(out[1:], func(x, y Alias) int { return strings.Compare(x.Address, y.Address) })
	}
	return out, nil
}

func describeAlias(i lookup.AccountInfo, address string, x lookup.Alias) Alias {
	return Alias{
		Address:   address,
		Note:      x.Note,
		Main:      address == i.Addresses[0],
		Off:       x.Off,
		Removable: x.Private,
		Forward:   slices.Clone(x.Forward),
	}
}

// ListAliasDomains returns the domains in which a user may make aliases, that of the main
// address first.
func (s *Addresses) ListAliasDomains(ctx context.Context, id mailstore.AccountID) ([]string, error) {
	_, i, err := s.Directory.openOwn(ctx, id)
	if err != nil {
		return nil, err
	}
	return s.selectOfferedDomains(s.listUserDomains(i), id)
}

// isOneLine reports whether a text is UTF-8 without control characters.
func isOneLine(text string) bool {
	return utf8.ValidString(text) && !strings.ContainsFunc(text, unicode.IsControl)
}

func checkNote(note string) error {
	if len(note) > maxNote || !isOneLine(note) {
		return mailstore.NewError(mailstore.ErrBadName, "a note is one line of at most %d bytes", maxNote)
	}
	return nil
}

// AddPrivateAlias gives a user a private alias, in lower case. Adding an own address changes nothing. An
// address that is taken or reserved is mailstore.ErrExists.
func (s *Addresses) AddPrivateAlias(ctx context.Context, id mailstore.AccountID, addr, note string) error {
	_, key, err := address.Parse(addr)
	if err != nil {
		return mailstore.NewError(mailstore.ErrBadName, "this is not a valid address")
	}
	if err := checkNote(note); err != nil {
		return err
	}
	err = s.Directory.changeOwn(ctx, id, func(c *commit.AccountChange) error {
		if isOwn(c.Info, key) {
			return checkRepeatedAlias(c.Aliases[key], note)
		}
		if _, err := s.checkRequest(ctx, addressRequest{by: asUser, address: addr, account: c.Info}); err != nil {
			return err
		}
		if err := s.checkAliasLimits(c, key); err != nil {
			return err
		}
		c.Add = key
		c.Distinct = true
		c.Aliases[key] = lookup.Alias{Note: note, Private: true}
		return nil
	})
	if errors.Is(err, mailstore.ErrExists) {
		return errUnavailable
	}
	if errors.Is(err, commit.ErrNoDomain) {
		return mailstore.NewError(mailstore.ErrNotPermitted, unavailable)
	}
	return err
}

// checkRepeatedAlias returns an error if the account's alias differs from the one that a request
// would make. A call is a repetition only if every field is the same (H26).
func checkRepeatedAlias(a lookup.Alias, note string) error {
	if a.Off {
		return mailstore.NewError(mailstore.ErrNotPermitted,
			"you have this address already, but it is switched off; switch it on in the list")
	}
	if a.Note != note {
		return mailstore.NewError(mailstore.ErrNotPermitted,
			"you have this address already, with another note; change the note in the list")
	}
	return nil
}

// checkAliasLimits returns mailstore.ErrLimit if a user may not make one more alias.
func (s *Addresses) checkAliasLimits(c *commit.AccountChange, address string) error {
	allowed, err := c.Account.ReadAllowance()
	if err != nil {
		return err
	}
	reservations, err := s.Lookup.CountReservations(c.Info.ID)
	if err != nil {
		return err
	}
	reservation, err := s.Lookup.FindReservation(address)
	if err != nil {
		return err
	}

	limit := s.Settings.findAliasLimit(allowed)
	private := 0
	for _, x := range c.Aliases {
		if x.Private {
			private++
		}
	}
	switch {
	case private >= limit:
		return mailstore.NewError(mailstore.ErrLimit, "your plan allows no more aliases (the limit is %d)", limit)
	case reservations >= limit+spareReservations && reservation.Account != c.Info.ID:
		return mailstore.NewError(mailstore.ErrLimit,
			"you have removed too many aliases lately; you can still take one of those back")
	}
	return nil
}

// ChangeAlias sets the note of one of a user's addresses, and switches it off or on. The main
// address, reserved names and the addresses of the settings stay on.
func (s *Addresses) ChangeAlias(ctx context.Context, id mailstore.AccountID, addr, note string, off bool) error {
	return s.Directory.changeOwn(ctx, id, func(c *commit.AccountChange) error {
		_, key, err := findOwn(c.Info, addr)
		if err != nil {
			return err
		}
		alias := c.Aliases[key]
		names, err := s.readProviderNames()
		if err != nil {
			return err
		}
		owner, err := s.Lookup.FindDomainOwner(address.FindDomain(key))
		if err != nil {
			return err
		}
		staysOn := owner != id && (s.Settings.ReadPolicy().isReserved(key) || names.isPublished(key))
		if !alias.Private && off != alias.Off && staysOn {
			return mailstore.NewError(mailstore.ErrNotPermitted, "only your provider can switch this address off or on")
		}
		return editAlias(c, addr, &note, &off)
	})
}

// editAlias sets those of an address's properties that are not nil.
func editAlias(c *commit.AccountChange, address string, note *string, off *bool) error {
	stored, key, err := findOwn(c.Info, address)
	if err != nil {
		return err
	}
	x := c.Aliases[key]
	if note != nil {
		x.Note = *note
	}
	if off != nil {
		x.Off = *off
	}
	if x.Off && stored == c.Info.Addresses[0] {
		return mailstore.NewError(mailstore.ErrNotPermitted, "the main address cannot be switched off")
	}
	c.Aliases[key] = x
	return checkNote(x.Note)
}

// ReleaseAlias removes an alias that the user made. It is reserved, so only this user can have it
// again. Removing it a second time succeeds during the reservation.
func (s *Addresses) ReleaseAlias(ctx context.Context, id mailstore.AccountID, address string) error {
	return s.Directory.changeOwn(ctx, id, func(c *commit.AccountChange) error {
		stored, key, err := findOwn(c.Info, address)
		if err != nil {
			reservation, findErr := s.Lookup.FindReservation(address)
			if findErr == nil && reservation.Account == id {
				return nil // an earlier call has removed it
			}
			return err
		}
		if !c.Aliases[key].Private {
			return mailstore.NewError(mailstore.ErrNotPermitted, "only your provider can remove this address")
		}
		s.removeAlias(c, stored)
		return nil
	})
}

// removeAlias makes a change remove and reserve an address. Its note, targets and senders go with it.
func (s *Addresses) removeAlias(c *commit.AccountChange, stored string) {
	c.Remove = stored
	c.Reservation = s.Settings.ReadPolicy().Reservation
}

// SetOwnForward replaces the targets of one of a user's addresses. Ending a forward is allowed
// by every plan and step.
func (s *Addresses) SetOwnForward(ctx context.Context, id mailstore.AccountID, address string, targets []string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a, i, err := s.Directory.openOwn(ctx, id)
	if err != nil {
		return err
	}
	stored, _, err := findOwn(i, address)
	if err != nil {
		return err
	}
	allowed, err := a.ReadAllowance()
	if err != nil {
		return err
	}
	switch {
	case len(targets) == 0: // ending a forward is always allowed
	case allowed.ReadOnly:
		return errReadOnly
	case !allowed.Forwarding:
		return mailstore.NewError(mailstore.ErrNotPermitted, "your plan does not include forwarding")
	case len(targets) > commit.MaxForwards:
		return mailstore.NewError(mailstore.ErrLimit, "an address forwards to at most %d others", commit.MaxForwards)
	}
	return s.Commit.SetOwnForward(ctx, id, stored, targets)
}
