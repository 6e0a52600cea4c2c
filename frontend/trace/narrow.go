package trace

import (
	"context"
	"errors"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

// accountSet holds accounts with their groups.
type accountSet map[mailstore.AccountID]cluster.GroupID

// addReceiver adds the accounts that get the mail for an address, and reports whether there is one.
func (set accountSet) addReceiver(r *lookup.Reader, addr string) (bool, error) {
	target, err := r.FindRecipient(addr)
	if found, isGroup := errors.AsType[*lookup.GroupError](err); isGroup {
		members, err := r.ListMembers(found.Group)
		for _, m := range members {
			set[m.Account] = m.Group
		}
		return true, err
	}
	if errors.Is(err, mailstore.ErrNoAddress) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	set[target.Account] = target.Group

	// Mail for postmaster and abuse goes on to another account while their own is closed.
	local, domain, _ := address.Split(addr)
	fallback, err := r.Fallback(local, domain)
	if errors.Is(err, mailstore.ErrNoAddress) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	set[fallback.Account] = fallback.Group
	return true, nil
}

// findConcerned returns the accounts that To and From lead to. It returns none if any account may
// have the events.
func (s *search) findConcerned(ctx context.Context, r *lookup.Reader) (accountSet, error) {
	set := accountSet{}
	sender, err := openSender(ctx, r, s.From)
	if err != nil {
		return nil, err
	}
	if sender != nil {
		set[sender.ID()] = sender.Group()
	}
	isLocal, err := set.addReceiver(r, s.To)
	if err != nil {
		return nil, err
	}
	if isLocal {
		// The catch-all has the mail from before the address was added.
		_, err := set.addReceiver(r, lookup.CatchAll+"@"+address.FindDomain(s.To))
		return set, err
	}
	if sender == nil {
		return nil, nil
	}
	isComplete, err := s.addLocalRecipients(ctx, r, set, sender)
	if err != nil || !isComplete {
		return nil, err
	}
	return set, nil
}

// openSender returns the account that has an address, or nil. A catch-all does not count, because
// it grants no right to send.
func openSender(ctx context.Context, r *lookup.Reader, address string) (*lookup.Account, error) {
	info, err := r.AccountByAddress(address)
	if errors.Is(err, mailstore.ErrNoAddress) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	a, err := r.Open(ctx, info.ID)
	if errors.Is(err, mailstore.ErrNoAccount) {
		return nil, nil
	}
	return a, err
}

// addLocalRecipients adds the accounts that a sender has written to, because only their events say
// what became of that mail. It returns false if such an address leads to no account any longer.
func (s *search) addLocalRecipients(
	ctx context.Context, r *lookup.Reader, set accountSet, sender *lookup.Account,
) (isComplete bool, err error) {
	isComplete = true
	var failed error
	scan := lookup.TraceScan{
		Account: sender,
		Keep:    s.Keep,
		Since:   s.Since,
		Wants:   func(_ mailstore.AccountID, ring mailstore.TraceRing) bool { return ring != mailstore.RingReceived },
		Enough:  func() bool { return failed != nil || !isComplete },
	}
	_, err = r.ScanTrace(ctx, scan, func(e *lookup.Traced) {
		if !e.Outgoing {
			return
		}
		for _, address := range e.To {
			isLocal, err := set.addReceiver(r, address)
			if err != nil {
				failed = err
			}
			if e.Mirror && !isLocal {
				isComplete = false
			}
		}
	})
	return isComplete, errors.Join(err, failed)
}
