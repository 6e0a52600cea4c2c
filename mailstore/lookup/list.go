package lookup

import (
	"errors"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/rowseal"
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
func (r *Reader) AccountByAddress(addr string) (AccountInfo, error) {
	_, h, err := r.HashAddress(addr)
	if err != nil {
		return AccountInfo{}, err
	}
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	owner, ok, err := snap.AddressByHash(h)
	if err != nil {
		return AccountInfo{}, err
	}
	if !ok {
		return AccountInfo{}, mailstore.ErrNoAddress
	}
	row, ok, err := snap.Account(owner.Account)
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
	ids, err := r.ListAccountIDs(0, 1)
	return len(ids) > 0, err
}

// ListAccountIDs returns the ids of the accounts that Accounts would return.
func (r *Reader) ListAccountIDs(after mailstore.AccountID, limit int) ([]mailstore.AccountID, error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	return snap.ListAccountIDs(after, limit)
}

// Accounts returns up to limit accounts whose ids come after one, in the order
// of their ids, closed ones included.
func (r *Reader) Accounts(after mailstore.AccountID, limit int) ([]AccountInfo, error) {
	ids, err := r.ListAccountIDs(after, limit)
	if err != nil {
		return nil, err
	}
	var out []AccountInfo
	for _, id := range ids {
		i, err := r.AccountByID(id)
		if err != nil {
			return nil, err
		}
		out = append(out, i)
	}
	return out, nil
}

func (r *Reader) readAccountInfo(snap *directory.Reader, row *directory.AccountRow) (AccountInfo, error) {
	profile := describeRow(row)
	i := profile.BuildInfo()
	i.Created = time.UnixMilli(int64(row.Created))
	if len(row.WrappedKeys) == 0 {
		return i, nil // shredded
	}
	a, err := r.openAccount(snap, row)
	if err != nil {
		return i, err
	}
	i.Locked = a.Locked()
	i.Addresses, err = openAddresses(snap, a.keys, row)
	return i, err
}

// openAddresses returns an account's addresses, the main one first.
func openAddresses(snap *directory.Reader, keys rowseal.Keys, row *directory.AccountRow) ([]string, error) {
	rows, err := snap.Addresses(row.ID)
	if err != nil {
		return nil, err
	}
	var addresses []string
	for _, address := range rows {
		text, err := keys.OpenAddress(address.Hash, address.Sealed)
		if err != nil {
			return nil, err
		}
		if address.Hash == row.Main {
			addresses = append([]string{text}, addresses...)
		} else {
			addresses = append(addresses, text)
		}
	}
	return addresses, nil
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
