package directory

import (
	"bytes"
	"slices"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// fetchAccount reads an account for an update. at is absent if there is none.
func (m *Machine) fetchAccount(t *machine.Tx, id uint64) (row AccountRow, at machine.Sum, found bool, err error) {
	row.ID = mailstore.AccountID(id)
	at, found, err = t.Fetch(m.NumberKey(nil, tabDirAccount, id), func(v []byte) error {
		return row.decode(bytes.Clone(v))
	})
	return row, at, found, err
}

// putAccount writes an account and raises its version, which caches compare.
func (m *Machine) putAccount(t *machine.Tx, row *AccountRow, at machine.Sum) error {
	row.Version++
	_, err := t.Put(m.AccountKey(nil, tabDirAccount, row.ID), at, row.encode(nil))
	return err
}

// addAccount makes an account in status OPENING. Repeating the same one is no error, so that a
// pending change that spans both groups can be resumed (H14).
func (m *Machine) addAccount(t *machine.Tx, c *pb.AddAccount) (*pb.Result, error) {
	forming, err := m.isForming(t, c.Group)
	if err != nil {
		return nil, err
	}
	if forming {
		return machine.Code(pb.Code_CONFLICT), nil
	}
	row, _, found, err := m.fetchAccount(t, c.Id)
	if err != nil {
		return nil, err
	}
	owner, taken, err := m.findAddressOwner(t, c.Address.Hash)
	if err != nil {
		return nil, err
	}
	if found {
		isSame := taken && owner == row.ID && row.Group == cluster.GroupID(c.Group)
		if isSame && row.Status != pb.AccountStatus_CLOSED {
			return machine.Code(pb.Code_OK), nil
		}
		return machine.Code(pb.Code_EXISTS), nil
	}
	free, err := m.isAvailable(t, row.ID, c.Address.Hash, c.Traits)
	if err != nil {
		return nil, err
	}
	if !free {
		return machine.Code(pb.Code_EXISTS), nil
	}
	if c.Record != nil {
		if err := m.writeRecord(t, row.ID, c.Record); err != nil {
			return nil, err
		}
	}
	row.Group = cluster.GroupID(c.Group)
	row.Status = pb.AccountStatus_OPENING
	row.WrappedKeys = c.WrappedKeys
	row.QuotaBytes = c.QuotaBytes
	row.QuotaMessages = c.QuotaMessages
	row.Step = c.Step
	row.Created = m.EntryTime()
	row.Main = mailstore.Hash(c.Address.Hash)
	row.Credentials = 1
	row.Addresses = 1
	if err := m.bindAddress(t, row.ID, c.Address, c.Traits); err != nil {
		return nil, err
	}
	key := m.HashKey(nil, tabCredential, row.ID, c.Credential.Id)
	if _, err := t.Put(key, machine.Absent, credentialOf(c.Credential).encode(nil)); err != nil {
		return nil, err
	}
	return machine.Code(pb.Code_OK), m.putAccount(t, &row, machine.Absent)
}

// findAddressOwner returns the account an address belongs to.
func (m *Machine) findAddressOwner(t *machine.Tx, hash []byte) (a mailstore.AccountID, taken bool, err error) {
	var row AddressRow
	_, taken, err = t.Fetch(m.IDKey(nil, tabAddress, hash), row.decode)
	return row.Account, taken, err
}

// bindAddress gives an address to an account, and ends its reservation.
func (m *Machine) bindAddress(t *machine.Tx, a mailstore.AccountID, n *pb.Name, traits *pb.AddressTraits) error {
	if err := m.dropReservation(t, n.Hash); err != nil {
		return err
	}
	if err := m.putTraits(t, n.Hash, traits); err != nil {
		return err
	}
	row := AddressRow{Account: a, Sealed: n.Sealed}
	if _, err := t.Put(m.IDKey(nil, tabAddress, n.Hash), machine.Absent, row.encode(nil)); err != nil {
		return err
	}
	_, err := t.Put(m.HashKey(nil, tabAccAddress, a, n.Hash), machine.Absent, nil)
	return err
}

// unbindAddress takes an address from the account that has it.
func (m *Machine) unbindAddress(t *machine.Tx, a mailstore.AccountID, hash []byte) error {
	key := m.IDKey(nil, tabAddress, hash)
	at, found, err := t.Fetch(key, nil)
	if err != nil {
		return err
	}
	if !found {
		return machine.Corrupt("address of an account")
	}
	if err := t.Delete(key, at); err != nil {
		return err
	}
	key = m.HashKey(nil, tabAccAddress, a, hash)
	if err := t.Delete(key, t.Hash(key, nil)); err != nil {
		return err
	}
	return m.dropUnusedTraits(t, hash)
}

// openAccount is fetchAccount for commands on accounts that are not closed.
func (m *Machine) openAccount(t *machine.Tx, id uint64) (AccountRow, machine.Sum, pb.Code, error) {
	row, at, found, err := m.fetchAccount(t, id)
	switch {
	case err != nil:
		return row, at, 0, err
	case !found:
		return row, at, pb.Code_NO_ACCOUNT, nil
	case row.Status >= pb.AccountStatus_CLOSING:
		return row, at, pb.Code_GONE, nil
	}
	return row, at, pb.Code_OK, nil
}

// setStatus changes an account's status. Setting the current status succeeds
// regardless of from, because the steps of a pending change are repeated.
func (m *Machine) setStatus(t *machine.Tx, c *pb.SetAccountStatus) (*pb.Result, error) {
	row, at, found, err := m.fetchAccount(t, c.Id)
	switch {
	case err != nil:
		return nil, err
	case !found:
		return machine.Code(pb.Code_NO_ACCOUNT), nil
	case row.Status == c.Status:
		return machine.Code(pb.Code_OK), nil
	case len(c.From) > 0 && !slices.Contains(c.From, row.Status):
		return machine.Code(pb.Code_CONFLICT), nil
	case row.Status >= pb.AccountStatus_CLOSING && c.Status < row.Status:
		return machine.Code(pb.Code_GONE), nil // closing is irreversible
	case row.Preserved && c.Status >= pb.AccountStatus_CLOSING:
		return machine.Code(pb.Code_NOT_PERMITTED), nil
	}
	row.Status = c.Status
	return machine.Code(pb.Code_OK), m.putAccount(t, &row, at)
}

func (m *Machine) setCredential(t *machine.Tx, c *pb.SetCredential) (*pb.Result, error) {
	row, at, code, err := m.openAccount(t, c.Account)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	if c.Version != nil && *c.Version != row.Version {
		return machine.Code(pb.Code_CONFLICT), nil
	}
	key := m.HashKey(nil, tabCredential, row.ID, c.Credential.Id)
	old, found, err := t.Fetch(key, nil)
	if err != nil {
		return nil, err
	}
	if !found && c.Existing {
		return machine.Code(pb.Code_NO_SUCH), nil
	}
	if !found && !c.Only && row.Credentials >= MaxCredentials {
		return machine.Code(pb.Code_LIMIT), nil
	}
	if c.Only {
		if err := m.dropCredentials(t, &row, key, c.KeepLabeled); err != nil {
			return nil, err
		}
		old = machine.Absent
		found = false
	}
	if !found {
		row.Credentials++
	}
	if _, err := t.Put(key, old, credentialOf(c.Credential).encode(nil)); err != nil {
		return nil, err
	}
	return machine.Code(pb.Code_OK), m.putAccount(t, &row, at)
}

// dropCredentials removes an account's credentials. With keepLabeled, those with a label
// stay, except the one whose key is replaced.
func (m *Machine) dropCredentials(t *machine.Tx, row *AccountRow, replaced []byte, keepLabeled bool) error {
	return t.Scan(m.AccountKey(nil, tabCredential, row.ID), func(k, v []byte) (bool, error) {
		var c CredentialRow
		if keepLabeled && !bytes.Equal(k, replaced) {
			if err := c.decode(v); err != nil {
				return false, err
			}
			if len(c.Label) > 0 {
				return true, nil
			}
		}
		row.Credentials--
		return true, t.Delete(slices.Clone(k), t.Hash(k, v))
	})
}

func (m *Machine) removeCredential(t *machine.Tx, c *pb.RemoveCredential) (*pb.Result, error) {
	row, at, code, err := m.openAccount(t, c.Account)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	res, err := m.deleteRow(t, m.HashKey(nil, tabCredential, row.ID, c.Id))
	if err != nil || res.Code != pb.Code_OK {
		return res, err
	}
	row.Credentials--
	return res, m.putAccount(t, &row, at)
}

// shredAccount destroys a closing account's keys, credentials, addresses, records and
// shares. The row stays, because ids are never reused.
func (m *Machine) shredAccount(t *machine.Tx, c *pb.ShredAccount) (*pb.Result, error) {
	row, at, found, err := m.fetchAccount(t, c.Id)
	switch {
	case err != nil:
		return nil, err
	case !found:
		return machine.Code(pb.Code_NO_ACCOUNT), nil
	case row.Status < pb.AccountStatus_CLOSING:
		return machine.Code(pb.Code_NOT_PERMITTED), nil
	}
	p := m.AccountKey(nil, tabAccAddress, row.ID)
	var hashes [][]byte
	err = t.Scan(p, func(k, _ []byte) (bool, error) {
		hashes = append(hashes, bytes.Clone(k[len(p):]))
		return true, nil
	})
	if err != nil {
		return nil, err
	}
	for _, h := range hashes {
		if err := m.unbindAddress(t, row.ID, h); err != nil {
			return nil, err
		}
	}
	if err := m.dropRows(t, m.AccountKey(nil, tabCredential, row.ID)); err != nil {
		return nil, err
	}
	if err := m.dropRows(t, m.AccountKey(nil, tabRecord, row.ID)); err != nil {
		return nil, err
	}
	if err := m.dropShares(t, row.ID); err != nil {
		return nil, err
	}
	row.WrappedKeys = nil
	row.Credentials = 0
	row.Addresses = 0
	row.Main = mailstore.Hash{}
	row.Step = 0
	return machine.Code(pb.Code_OK), m.putAccount(t, &row, at)
}

// changeAccount changes an account's records, step, quota, addresses and status, all or none. It
// leaves the account's version alone if only records change.
func (m *Machine) changeAccount(t *machine.Tx, c *pb.ChangeAccount) (*pb.Result, error) {
	row, at, code, err := m.openAccount(t, c.Id)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	code, err = m.checkAccountChange(t, &row, c)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	for _, r := range c.Records {
		if err := m.writeRecord(t, row.ID, r); err != nil {
			return nil, err
		}
	}
	before := row.encode(nil)
	if c.Step != nil {
		row.Step = *c.Step
	}
	if c.QuotaBytes != nil {
		row.QuotaBytes = *c.QuotaBytes
	}
	if c.QuotaMessages != nil {
		row.QuotaMessages = *c.QuotaMessages
	}
	if c.Preserved != nil {
		row.Preserved = *c.Preserved
	}
	if err := m.changeAddresses(t, &row, c); err != nil {
		return nil, err
	}
	if c.Suspended != nil && row.Status != pb.AccountStatus_OPENING {
		row.Status = pb.AccountStatus_ACTIVE
		if *c.Suspended {
			row.Status = pb.AccountStatus_SUSPENDED
		}
	}
	if c.Erase {
		row.Status = pb.AccountStatus_CLOSING
	}
	if c.Add == nil && bytes.Equal(before, row.encode(nil)) {
		return machine.Code(pb.Code_OK), nil
	}
	return machine.Code(pb.Code_OK), m.putAccount(t, &row, at)
}

// checkAccountChange decides every condition of a change, before anything is written.
func (m *Machine) checkAccountChange(t *machine.Tx, row *AccountRow, c *pb.ChangeAccount) (pb.Code, error) {
	current, err := m.isChangeCurrent(t, row, c)
	if err != nil {
		return 0, err
	}
	if !current {
		return pb.Code_CONFLICT, nil
	}
	if c.Erase && (row.Preserved || c.GetPreserved()) {
		return pb.Code_NOT_PERMITTED, nil
	}
	return m.checkAddressChange(t, row, c)
}

// isChangeCurrent reports whether the account, its records and the cluster's records still have the
// versions that a change names.
func (m *Machine) isChangeCurrent(t *machine.Tx, row *AccountRow, c *pb.ChangeAccount) (bool, error) {
	if c.Version != nil && *c.Version != row.Version {
		return false, nil
	}
	for _, r := range c.Records {
		current, err := m.isRecordCurrent(t, row.ID, r)
		if err != nil {
			return false, err
		}
		if !current {
			return false, nil
		}
	}
	for _, s := range c.ClusterRecords {
		var record RecordRow
		if _, err := t.Get(m.IDKey(nil, tabClusterRecord, []byte(s.Name)), record.decode); err != nil {
			return false, err
		}
		if record.Version != s.Version {
			return false, nil
		}
	}
	return true, nil
}

// checkAddressChange checks the addresses that a change adds, makes the main one or removes. The
// first must be free, the others must be the account's, and the main address must stay.
func (m *Machine) checkAddressChange(t *machine.Tx, row *AccountRow, c *pb.ChangeAccount) (pb.Code, error) {
	if c.Add != nil {
		free, err := m.isAvailable(t, row.ID, c.Add.Hash, c.Traits)
		if err != nil {
			return 0, err
		}
		if !free {
			return pb.Code_EXISTS, nil
		}
		if row.Addresses >= MaxAddresses && len(c.Remove) == 0 {
			return pb.Code_LIMIT, nil
		}
	}
	for _, hash := range [][]byte{c.Main, c.Remove} {
		if len(hash) == 0 || bytes.Equal(hash, c.Add.GetHash()) {
			continue
		}
		owner, taken, err := m.findAddressOwner(t, hash)
		if err != nil {
			return 0, err
		}
		if !taken || owner != row.ID {
			return pb.Code_NO_SUCH, nil
		}
	}
	main := row.Main[:]
	if len(c.Main) > 0 {
		main = c.Main
	}
	if bytes.Equal(c.Remove, main) {
		return pb.Code_NOT_PERMITTED, nil
	}
	return pb.Code_OK, nil
}

func (m *Machine) changeAddresses(t *machine.Tx, row *AccountRow, c *pb.ChangeAccount) error {
	if c.Add != nil {
		if err := m.bindAddress(t, row.ID, c.Add, c.Traits); err != nil {
			return err
		}
		row.Addresses++
	}
	if len(c.Main) > 0 {
		row.Main = mailstore.Hash(c.Main)
		if err := m.makePublic(t, c.Main); err != nil {
			return err
		}
	}
	if len(c.Remove) > 0 {
		// The reservation comes first, so the address keeps its traits.
		if err := m.putReservation(t, row.ID, c.Remove, c.Reservation); err != nil {
			return err
		}
		if err := m.unbindAddress(t, row.ID, c.Remove); err != nil {
			return err
		}
		row.Addresses--
	}
	if !c.Erase {
		return nil
	}
	// The reservations begin now, so there is no gap when ShredAccount frees the addresses.
	prefix := m.AccountKey(nil, tabAccAddress, row.ID)
	return t.Scan(prefix, func(k, _ []byte) (bool, error) {
		return true, m.putReservation(t, row.ID, k[len(prefix):], c.Reservation)
	})
}
