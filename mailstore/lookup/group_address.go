package lookup

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
)

// MaxGroupMembers bounds the accounts of a group address.
const MaxGroupMembers = 100

// groupRecordPrefix begins the names of the records with a GroupAddress.
const groupRecordPrefix = "group-address/"

// GroupAddress is the record of an address whose mail several accounts get. It belongs to none of
// them, so it is no login, and outlasts each.
type GroupAddress struct {
	Address string `json:"address,omitempty"` // the key of address.Parse
	// Members is sorted, and may name erased accounts. It is empty after the group's removal.
	Members []mailstore.AccountID `json:"members,omitempty"`
	// MembersSend lets the members send as the address.
	MembersSend bool `json:"members_send,omitempty"`
	// ReservedUntil ends the reservation of a removed group, in milliseconds of the directory's state time.
	ReservedUntil uint64 `json:"reserved_until,omitempty"`
}

// Exists reports whether the group has been set and not removed.
func (g GroupAddress) Exists() bool { return len(g.Members) > 0 }

// GroupError is the error of Route for a group address. It matches ErrSwitchedOff, because no single
// account has the address, and no other address may stand in for it.
type GroupError struct{ Group GroupAddress }

func (*GroupError) Error() string { return "the address belongs to a group, not to an account" }

// Unwrap returns ErrSwitchedOff.
func (*GroupError) Unwrap() error { return ErrSwitchedOff }

// IsGroup reports whether an error is a GroupError.
func IsGroup(err error) bool {
	_, isGroup := errors.AsType[*GroupError](err)
	return isGroup
}

// NameGroupRecord returns the name of the record for a group address. It has the hash of the address's
// skeleton, so that one read also finds a look-alike.
func (r *Reader) NameGroupRecord(address string) (string, error) {
	h, err := r.HashSkeleton(address)
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("%s%x", groupRecordPrefix, h), nil
}

// FindSimilarGroup returns the existing or reserved group whose address is this one or looks like it, as
// this node knows it, or the zero GroupAddress.
func (r *Reader) FindSimilarGroup(address string) (GroupAddress, error) {
	name, err := r.NameGroupRecord(address)
	if err != nil {
		return GroupAddress{}, err
	}
	g, err := ReadRecord[GroupAddress](r, name)
	if err != nil {
		return GroupAddress{}, err
	}
	if !g.Exists() && g.ReservedUntil <= r.cfg.Directory.Time() {
		return GroupAddress{}, nil
	}
	return g, nil
}

// FindGroup is FindSimilarGroup without look-alikes. An invalid address has no group.
func (r *Reader) FindGroup(addr string) (GroupAddress, error) {
	_, key, err := address.Parse(addr)
	if err != nil {
		return GroupAddress{}, ignoreNoAddress(err)
	}
	g, err := r.FindSimilarGroup(key)
	if err != nil || g.Address != key {
		return GroupAddress{}, err
	}
	return g, nil
}

// ListGroups returns the existing groups by address, as this node knows them.
func (r *Reader) ListGroups() (groups []GroupAddress, err error) {
	err = ScanRecords(r, groupRecordPrefix, func(g GroupAddress) {
		if g.Exists() {
			groups = append(groups, g)
		}
	})
	slices.SortFunc(groups, func(a, b GroupAddress) int { return strings.Compare(a.Address, b.Address) })
	return groups, err
}

// ListDesertedGroups returns the addresses of the groups whose members are all erased, closed or at the
// step that defers mail, as this node knows them. It opens no account's keys.
func (r *Reader) ListDesertedGroups() (addresses []string, err error) {
	groups, err := r.ListGroups()
	if err != nil {
		return nil, err
	}
	for _, g := range groups {
		isActive, err := r.hasActiveMember(g)
		if err != nil {
			return nil, err
		}
		if !isActive {
			addresses = append(addresses, g.Address)
		}
	}
	return addresses, nil
}

func (r *Reader) hasActiveMember(g GroupAddress) (bool, error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	for _, id := range g.Members {
		row, found, err := snap.Account(id)
		if err != nil {
			return false, err
		}
		if found && Status(row.Status) < Closing && Step(row.Step) < StepDeferred {
			return true, nil
		}
	}
	return false, nil
}

// ListMembers returns a group's members with their main addresses, as this node knows them. It leaves
// out erased accounts, but not closed ones.
func (r *Reader) ListMembers(g GroupAddress) (members []Target, err error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	for _, id := range g.Members {
		row, found, err := snap.Account(id)
		if err != nil {
			return nil, err
		}
		if !found || Status(row.Status) >= Closing {
			continue
		}
		a, err := r.openAccount(snap, &row)
		if err != nil {
			return nil, err
		}
		member := Target{
			Account: id,
			Group:   row.Group,
			Status:  Status(row.Status),
			Step:    Step(row.Step),
			Address: a.Address(),
		}
		if member.Step == StepClosed {
			member.Refusal = a.refuseMail()
		}
		members = append(members, member)
	}
	return members, nil
}

// findSendingMember returns an account if it may send as a group's address or subaddress, and otherwise
// the zero Target.
func (r *Reader) findSendingMember(id mailstore.AccountID, addr string) (Target, error) {
	local, domain, _ := address.Split(addr)
	g, err := r.FindGroup(address.CutSubaddress(local) + "@" + domain)
	if err != nil || !g.MembersSend || !slices.Contains(g.Members, id) {
		return Target{}, err
	}
	g.Members = []mailstore.AccountID{id}
	members, err := r.ListMembers(g)
	if err != nil || len(members) == 0 {
		return Target{}, err
	}
	return members[0], nil
}
