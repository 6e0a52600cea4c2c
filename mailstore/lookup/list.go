package lookup

import (
	"errors"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/directory"
)

// AccountInfo is an account as the operator sees it.
type AccountInfo struct {
	ID                        mailstore.AccountID
	Group                     cluster.GroupID
	Status                    Status
	Step                      Step
	Suspended                 bool // also if Status is Reopenable
	Preserved                 bool // see Preservation
	Created                   time.Time
	Addresses                 []string // the main one first; none when closed
	QuotaBytes, QuotaMessages uint64   // 0 means no limit
	Locked                    bool     // its mail opens with its password alone
}

// AccountByAddress returns the account an address belongs to, whatever its status, as
// this node knows it; call SyncDirectory first for a current answer.
func (r *Reader) AccountByAddress(address string) (AccountInfo, error) {
	local, domain, ok := SplitAddress(address)
	if !ok {
		return AccountInfo{}, mailstore.ErrNoAddress
	}
	_, key, err := CleanAddress(local, domain)
	if err != nil {
		return AccountInfo{}, err
	}
	h, err := r.AddressHash(key)
	if err != nil {
		return AccountInfo{}, err
	}
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	addr, ok, err := snap.AddressByHash(h)
	if err != nil {
		return AccountInfo{}, err
	}
	if !ok {
		return AccountInfo{}, mailstore.ErrNoAddress
	}
	row, ok, err := snap.Account(addr.Account)
	if err != nil {
		return AccountInfo{}, err
	}
	if !ok {
		return AccountInfo{}, mailstore.ErrNoAccount
	}
	return r.readAccountInfo(snap, &row)
}

// AccountByID returns an account, whatever its status, as this node knows it.
func (r *Reader) AccountByID(id mailstore.AccountID) (AccountInfo, error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	row, ok, err := snap.Account(id)
	if err != nil {
		return AccountInfo{}, err
	}
	if !ok {
		return AccountInfo{}, mailstore.ErrNoAccount
	}
	return r.readAccountInfo(snap, &row)
}

// NameAccount returns an account's main address for a message to a person. Its id stands in if it
// is erased, or if this node cannot read the address.
func (r *Reader) NameAccount(id mailstore.AccountID) string {
	info, err := r.AccountByID(id)
	if err != nil || len(info.Addresses) == 0 {
		return id.String()
	}
	return info.Addresses[0]
}

// errEnough ends a listing.
var errEnough = errors.New("enough")

// HasAccounts reports whether the cluster has ever had an account, as this node knows it.
func (r *Reader) HasAccounts() (bool, error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	err := snap.Accounts(func(*directory.AccountRow) error { return errEnough })
	if errors.Is(err, errEnough) {
		return true, nil
	}
	return false, err
}

// Accounts returns up to limit accounts whose ids come after one, in the order
// of their ids, closed ones included.
func (r *Reader) Accounts(after mailstore.AccountID, limit int) ([]AccountInfo, error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	var out []AccountInfo
	err := snap.Accounts(func(row *directory.AccountRow) error {
		if row.ID <= after {
			return nil
		}
		if len(out) == limit {
			return errEnough
		}
		i, err := r.readAccountInfo(snap, row)
		out = append(out, i)
		return err
	})
	if errors.Is(err, errEnough) {
		err = nil
	}
	return out, err
}

func (r *Reader) readAccountInfo(snap *directory.Reader, row *directory.AccountRow) (AccountInfo, error) {
	i := AccountInfo{
		ID:            row.ID,
		Group:         row.Group,
		Status:        findStatus(row),
		Step:          Step(row.Step),
		Created:       time.UnixMilli(int64(row.Created)),
		QuotaBytes:    row.QuotaBytes,
		QuotaMessages: row.QuotaMessages,
		Suspended:     Status(row.Status) == Suspended,
		Preserved:     row.Preserved,
	}
	if len(row.WrappedKeys) == 0 {
		return i, nil // shredded
	}
	a, err := r.openAccount(snap, row)
	if err != nil {
		return i, err
	}
	i.Locked = a.Locked()
	rows, err := snap.Addresses(row.ID)
	if err != nil {
		return i, err
	}
	for _, ar := range rows {
		text, err := a.keys.OpenAddress(ar.Hash, ar.Sealed)
		if err != nil {
			return i, err
		}
		if ar.Hash == row.Main {
			i.Addresses = append([]string{text}, i.Addresses...)
		} else {
			i.Addresses = append(i.Addresses, text)
		}
	}
	return i, nil
}

func (s Status) String() string {
	switch s {
	case Opening:
		return "opening"
	case Active:
		return "active"
	case Suspended:
		return "suspended"
	case Closing:
		return "closing"
	case Closed, Reopenable:
		return "closed"
	}
	return "unknown"
}
