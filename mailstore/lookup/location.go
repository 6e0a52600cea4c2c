package lookup

import (
	"errors"
	"strings"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
)

// String returns the name of a location in commands and their output.
func (l Location) String() string {
	if l == Here {
		return "here"
	}
	return string(l)
}

// LocateDomain returns where the mail of any domain is delivered, as this node knows it. The domain is
// a result of address.CleanDomain. One that the cluster lacks is Elsewhere.
func (r *Reader) LocateDomain(domain string) (Location, error) {
	isLocal, err := r.LocalDomain(domain)
	if err != nil || !isLocal {
		return Elsewhere, err
	}
	settings, err := r.ReadDomainSettings(domain)
	if err != nil {
		return Elsewhere, err
	}
	return settings.Location, nil
}

// IsDeliveredHere reports whether this cluster stores or refuses its own mail for an address, as this
// node knows it. Otherwise that mail goes to another server. Every sender in the cluster asks here.
func (r *Reader) IsDeliveredHere(addr string) (bool, error) {
	domain := address.FindDomain(addr)
	location, err := r.LocateDomain(domain)
	if err != nil || location != Partly {
		return location == Here, err
	}
	local, _, _ := address.Split(addr)
	return r.hasMovedHere(local, domain)
}

// hasMovedHere reports whether an address of a domain that is partly here belongs to this part. A
// catch-all does not count, because it would take the mail of all who have not moved. Nor does a closed
// account, so that users can also move out one by one. Postmaster and abuse are here if anybody here
// receives them.
func (r *Reader) hasMovedHere(local, domain string) (bool, error) {
	if _, isReturnPath := parseReturnPath(strings.ToLower(local)); isReturnPath {
		return true, nil
	}
	for _, name := range []string{local, address.CutSubaddress(local)} {
		_, key, err := address.ParseParts(name, domain)
		if err != nil {
			continue // the other server may allow such a name
		}
		t, err := r.resolveRoute(key)
		if err == nil || (errors.Is(err, ErrSwitchedOff) && t.Step != StepClosed) {
			return true, nil
		}
		if !errors.Is(err, mailstore.ErrNoAddress) {
			return false, err
		}
	}
	if user := address.CutSubaddress(strings.ToLower(local)); user != "postmaster" && user != "abuse" {
		return false, nil
	}
	_, err := r.Fallback(local, domain)
	if errors.Is(err, mailstore.ErrNoAddress) {
		return IsGroup(err), nil
	}
	return err == nil, err
}

// IsMoving reports whether one of the operator's domains is elsewhere or partly here, as this node knows
// it. A name that is unknown here may then be somebody's at the other server.
func (r *Reader) IsMoving(domain string) (bool, error) {
	settings, err := r.ReadDomainSettings(domain)
	return settings.Owner == 0 && settings.Location != Here, err
}

// CountMovingDomains returns how many of the operator's domains are elsewhere or partly here, as this
// node knows it.
func (r *Reader) CountMovingDomains() (count int, err error) {
	names, _, err := r.recallDomains() // a scan of the records would also open all customers' domains
	if err != nil {
		return 0, err
	}
	for _, name := range names {
		isMoving, err := r.IsMoving(name)
		if err != nil {
			return 0, err
		}
		if isMoving {
			count++
		}
	}
	return count, nil
}
