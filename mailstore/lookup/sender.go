package lookup

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
)

// MaySendAs reports whether an account may send as an address, whose local part is unquoted. It
// alone decides that, so that nobody can send as somebody else (P11). The address must belong to
// the account, or to one that lists it as a sender, or to nobody in a domain whose catch-all the
// account has, or to a group that lets the account send as a member. A customer's domain must still
// have its proof in DNS.
//
// It returns false only after catching up, because negative answers need a read index (H8). It
// returns mailstore.ErrSuspended if the account or the address's owner is suspended, or
// mailstore.ErrReadOnly.
func (r *Reader) MaySendAs(ctx context.Context, id mailstore.AccountID, address string) (bool, error) {
	return r.checkSender(ctx, id, address, true)
}

// plainLocal matches the local parts that cannot pass for a different one.
var plainLocal = regexp.MustCompile(`^\w[\w'&#=+-]*(?:\.[\w'&#=+-]+)*$`)

// findCatchAll returns the account's catch-all if it may send as an address that nobody owns,
// or the zero Target. The addresses in which the cluster itself speaks are excepted, and so is a domain
// that has users at another server.
func (r *Reader) findCatchAll(id mailstore.AccountID, addr string) (Target, error) {
	local, domain, _ := address.Split(addr)
	if len(local) > address.MaxLocal || !plainLocal.MatchString(local) {
		return Target{}, nil
	}
	user := address.CutSubaddress(strings.ToLower(local))
	if user == "mailer-daemon" || strings.HasPrefix(user, "fwd=") {
		return Target{}, nil
	}
	t, err := r.Fallback(local, domain)
	if err != nil {
		return Target{}, ignoreNoAddress(err)
	}
	if t.Account != id || !strings.HasPrefix(t.Address, CatchAll+"@") {
		return Target{}, nil
	}
	isMoving, err := r.IsMoving(address.FindDomain(t.Address))
	if err != nil || isMoving {
		return Target{}, err
	}
	if user == "postmaster" || user == "abuse" {
		postmaster, err := r.Postmaster()
		if err != nil {
			return Target{}, ignoreNoAddress(err)
		}
		if postmaster.Account != id {
			return Target{}, nil
		}
	}
	return t, nil
}

func ignoreNoAddress(err error) error {
	if errors.Is(err, mailstore.ErrNoAddress) {
		return nil
	}
	return err
}

// checkSender is MaySendAs. Group addresses and those that a catch-all receives count only with caught.
func (r *Reader) checkSender(ctx context.Context, id mailstore.AccountID, addr string, caught bool) (bool, error) {
	t, err := r.findOwner(ctx, id, addr)
	if err != nil {
		return false, err
	}
	if t.Account == 0 && caught {
		t, err = r.findSendingMember(id, addr)
		if err != nil {
			return false, err
		}
	}
	if t.Account == 0 && caught {
		t, err = r.findCatchAll(id, addr)
		if err != nil {
			return false, err
		}
	}
	if t.Account == 0 {
		return false, nil
	}
	proved, err := r.isProved(ctx, address.FindDomain(t.Address))
	if err != nil || !proved {
		return false, err
	}
	if t.Account != id {
		owner, err := r.Open(ctx, t.Account)
		if err != nil {
			return false, err
		}
		senders, err := owner.Senders(t.Address)
		if err != nil {
			return false, err
		}
		if !slices.Contains(senders, id) {
			return false, nil
		}
		sender, err := r.AccountByID(id)
		if err != nil {
			return false, err
		}
		if sender.Status != Active {
			return false, mailstore.ErrSuspended
		}
		t.Step = max(t.Step, sender.Step)
	}
	if t.Status == Suspended { // a session can outlive a suspension
		return false, mailstore.ErrSuspended
	}
	if t.Step >= StepReadOnly {
		return false, mailstore.ErrReadOnly
	}
	return true, nil
}

// isProved returns false if a customer's domain has lost its proof. It catches up before that.
func (r *Reader) isProved(ctx context.Context, domain string) (bool, error) {
	settings, err := r.ReadDomainSettings(domain)
	if err != nil {
		return false, err
	}
	if settings.Proof == ProofValid {
		return true, nil
	}
	if err := r.SyncDirectory(ctx); err != nil {
		return false, err
	}
	current, err := r.ReadDomainSettings(domain)
	if err != nil {
		return false, err
	}
	return current.Proof == ProofValid && current.Owner == settings.Owner, nil
}

// Owns reports whether an address or subaddress belongs to the account. It syncs before
// it returns false.
func (r *Reader) Owns(ctx context.Context, id mailstore.AccountID, address string) (bool, error) {
	t, err := r.findOwner(ctx, id, address)
	if err != nil {
		return false, err
	}
	return t.Account == id, nil
}

// findOwner returns the owner of an address or subaddress (RFC 5233), or the zero Target.
// It catches up unless the owner is the expected account.
func (r *Reader) findOwner(ctx context.Context, expected mailstore.AccountID, addr string) (Target, error) {
	local, domain, _ := address.Split(addr)
	find := func() (Target, error) {
		t, err := r.Route(ctx, local, domain)
		user, _, tagged := strings.Cut(local, "+")
		if tagged && errors.Is(err, mailstore.ErrNoAddress) && !errors.Is(err, ErrSwitchedOff) {
			t, err = r.Route(ctx, user, domain)
		}
		if errors.Is(err, mailstore.ErrNoAddress) || strings.HasPrefix(t.Address, CatchAll+"@") {
			return Target{}, nil
		}
		return t, err
	}
	t, err := find()
	if err != nil || t.Account == 0 || t.Account == expected {
		return t, err
	}
	// Another account has the address here, but it may have been reassigned.
	if err := r.SyncDirectory(ctx); err != nil {
		return Target{}, err
	}
	return find()
}

// ChooseSender returns address if MaySendAs allows it, and otherwise the account's main address. It
// is for automatic mail, so it declines a caught address, which a stranger chooses. It never
// replaces one of the account's private aliases, which must not be linked to another address (H30).
func (a *Account) ChooseSender(ctx context.Context, address string) (string, error) {
	allowed, err := a.reader.checkSender(ctx, a.id, address, false)
	switch {
	case allowed:
		return address, nil
	case err != nil && !errors.Is(err, mailstore.ErrSuspended) && !errors.Is(err, mailstore.ErrReadOnly):
		return "", err
	}
	// The main address must not stand in for a private alias whose account cannot send just now.
	alias, err := a.reader.FindPrivateAlias(address)
	if err != nil {
		return a.Address(), err
	}
	if alias == "" {
		return a.Address(), nil
	}
	own, err := a.reader.Owns(ctx, a.id, address)
	if err != nil {
		return a.Address(), err
	}
	if !own {
		return a.Address(), nil
	}
	return address, nil
}
