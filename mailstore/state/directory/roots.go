package directory

import (
	"bytes"
	"encoding/binary"
	"slices"

	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// RootState is the lifecycle stage of a root key. Frozen.
type RootState byte

// The states, in the order a key goes through them.
const (
	RootSpreading RootState = 1 // members fetch it; nothing is sealed under it
	RootCurrent   RootState = 2
	RootRetiring  RootState = 3 // its values are being resealed
	RootDestroyed RootState = 4 // nothing needs it: members drop it
)

// RootRow is what the directory knows of a root key; the key is in the
// members' keyrings alone.
type RootRow struct {
	Epoch   uint32
	State   RootState
	Mark    [16]byte // identifies the key
	Created uint64   // ms
	Since   uint64   // ms; when it became current, 0 before
	// Stolen is set if a stolen node had the key. It must be replaced, and accounts
	// resealed from it get new keys for new mail.
	Stolen bool
}

func (r *RootRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, uint64(r.State))
	b = append(b, r.Mark[:]...)
	b = machine.PutUint(b, r.Created)
	b = machine.PutUint(b, r.Since)
	return machine.PutBool(b, r.Stolen)
}

func (r *RootRow) decode(v []byte) error {
	d := machine.Decode(v)
	s := d.Uint()
	if s < uint64(RootSpreading) || s > uint64(RootDestroyed) {
		d.Fail()
	}
	r.State = RootState(s)
	r.Mark = d.Hash()
	r.Created = d.Uint()
	r.Since = d.Uint()
	r.Stolen = d.Bool()
	return d.Done("root key")
}

// sealedEpoch returns the key epoch in a value sealed by crypto/keyring, or 0 if v is
// not such a value.
func sealedEpoch(v []byte) uint32 {
	if len(v) < 5 || v[0] != 1 {
		return 0
	}
	return binary.BigEndian.Uint32(v[1:])
}

func rootKey(k *machine.Keys, epoch uint32) []byte {
	return binary.BigEndian.AppendUint32(k.TableKey(nil, tabRoot), epoch)
}

// isSealedForNobody reports whether a command carries a value sealed under a destroyed
// root key. Its proposer was behind, and the value could never be opened.
func (m *Machine) isSealedForNobody(t *machine.Tx, c *pb.Command) (bool, error) {
	var sealed []byte
	switch o := c.Op.(type) {
	case *pb.Command_Reseal:
		for _, it := range o.Reseal.Items {
			lost, err := m.usesDestroyedRoot(t, it.Sealed)
			if err != nil || lost {
				return lost, err
			}
		}
	case *pb.Command_AddAccount:
		sealed = o.AddAccount.WrappedKeys
	case *pb.Command_PutDomain:
		sealed = o.PutDomain.Domain.Sealed
	case *pb.Command_PutToken:
		sealed = o.PutToken.Verifier
	case *pb.Command_PutClusterRecord:
		sealed = o.PutClusterRecord.Value
	}
	return m.usesDestroyedRoot(t, sealed)
}

// usesDestroyedRoot reports whether a value is sealed under a root key that is destroyed.
func (m *Machine) usesDestroyedRoot(t *machine.Tx, sealed []byte) (bool, error) {
	e := sealedEpoch(sealed)
	if e == 0 {
		return false, nil
	}
	var row RootRow
	found, err := t.Get(rootKey(&m.Keys, e), row.decode)
	return found && row.State == RootDestroyed, err
}

// readRoots reads the root keys for change, in the order of their epochs.
func (m *Machine) readRoots(t *machine.Tx) (rows []RootRow, at []machine.Sum, err error) {
	err = t.Scan(m.TableKey(nil, tabRoot), func(k, v []byte) (bool, error) {
		row := RootRow{Epoch: binary.BigEndian.Uint32(k[machine.PrefixLen+1:])}
		if err := row.decode(v); err != nil {
			return false, err
		}
		rows = append(rows, row)
		at = append(at, t.Hash(k, v))
		return true, nil
	})
	return rows, at, err
}

func (m *Machine) putRoot(t *machine.Tx, row *RootRow, old machine.Sum) error {
	_, err := t.Put(rootKey(&m.Keys, row.Epoch), old, row.encode(nil))
	return err
}

// beginRoot records a new root key, which the members then fetch. Repeating it is no error.
func (m *Machine) beginRoot(t *machine.Tx, c *pb.BeginRoot) (*pb.Result, error) {
	rows, at, err := m.readRoots(t)
	if err != nil {
		return nil, err
	}
	next := RootRow{Epoch: c.Epoch, State: RootSpreading, Mark: [16]byte(c.Mark), Created: c.Created}
	if next.Created == 0 {
		next.Created = m.EntryTime()
	}
	if i := slices.IndexFunc(rows, func(r RootRow) bool { return r.Epoch == c.Epoch }); i >= 0 {
		if rows[i].Mark == next.Mark {
			return machine.Code(pb.Code_OK), nil
		}
		return machine.Code(pb.Code_EXISTS), nil
	}
	isFirst := len(rows) == 0
	if c.Current != isFirst { // the first key, and no other, is current from the start
		return machine.Code(pb.Code_CONFLICT), nil
	}
	if !isFirst && c.Epoch < rows[len(rows)-1].Epoch {
		return machine.Code(pb.Code_CONFLICT), nil
	}
	if c.Current {
		next.State = RootCurrent
		next.Since = next.Created
	}
	for i := range rows {
		if rows[i].State != RootSpreading {
			continue
		}
		if rows[i].Epoch != c.Instead {
			return machine.Code(pb.Code_CONFLICT), nil
		}
		// Nothing was ever sealed under it.
		rows[i].State = RootDestroyed
		if err := m.putRoot(t, &rows[i], at[i]); err != nil {
			return nil, err
		}
	}
	return machine.Code(pb.Code_OK), m.putRoot(t, &next, machine.Absent)
}

// markRootsStolen marks every root key as stolen.
func (m *Machine) markRootsStolen(t *machine.Tx) error {
	rows, at, err := m.readRoots(t)
	if err != nil {
		return err
	}
	for i := range rows {
		if rows[i].State == RootDestroyed || rows[i].Stolen {
			continue
		}
		rows[i].Stolen = true
		if err := m.putRoot(t, &rows[i], at[i]); err != nil {
			return err
		}
	}
	return nil
}

// useRoot makes a root key current, and retires the one that was.
func (m *Machine) useRoot(t *machine.Tx, c *pb.UseRoot) (*pb.Result, error) {
	rows, at, err := m.readRoots(t)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(rows, func(r RootRow) bool { return r.Epoch == c.Epoch })
	switch {
	case i < 0:
		return machine.Code(pb.Code_NO_SUCH), nil
	case rows[i].State == RootCurrent:
		return machine.Code(pb.Code_OK), nil
	case rows[i].State != RootSpreading:
		return machine.Code(pb.Code_CONFLICT), nil
	}
	for j := range rows {
		switch {
		case j == i:
			rows[j].State = RootCurrent
			rows[j].Since = m.EntryTime()
		case rows[j].State == RootCurrent:
			rows[j].State = RootRetiring
		default:
			continue
		}
		if err := m.putRoot(t, &rows[j], at[j]); err != nil {
			return nil, err
		}
	}
	return machine.Code(pb.Code_OK), nil
}

// dropRoot marks a retired root key as destroyed. It checks every sealed value itself, because the
// proposer's view may be stale and destroying a key too early loses mail.
func (m *Machine) dropRoot(t *machine.Tx, c *pb.DropRoot) (*pb.Result, error) {
	row := RootRow{Epoch: c.Epoch}
	at, found, err := t.Fetch(rootKey(&m.Keys, c.Epoch), row.decode)
	switch {
	case err != nil:
		return nil, err
	case !found:
		return machine.Code(pb.Code_NO_SUCH), nil
	case row.State == RootDestroyed:
		return machine.Code(pb.Code_OK), nil
	case row.State != RootRetiring:
		return machine.Code(pb.Code_CONFLICT), nil
	}
	used := false
	err = scanSealed(m.Keys, t.Scan, func(s Sealed) (bool, error) {
		used = sealedEpoch(s.Value) == c.Epoch
		return !used, nil
	})
	if err != nil {
		return nil, err
	}
	if used {
		return machine.Code(pb.Code_CONFLICT), nil
	}
	// Members destroy the key after applying this, so a crash must not bring back an
	// earlier state that needs it.
	t.Sync = true
	row.State = RootDestroyed
	return machine.Code(pb.Code_OK), m.putRoot(t, &row, at)
}

// resealValues replaces the values that are unchanged since the proposer read them.
// Resealing an account's keys does not count as a change of the account.
func (m *Machine) resealValues(t *machine.Tx, c *pb.Reseal) (*pb.Result, error) {
	n := uint64(0)
	for _, it := range c.Items {
		row, key := sealedRow(m.Keys, it.What, it.Key)
		if row == nil {
			return machine.Code(pb.Code_INVALID), nil
		}
		at, found, err := t.Fetch(key, func(v []byte) error { return row.decode(bytes.Clone(v)) })
		if err != nil {
			return nil, err
		}
		if !found || !bytes.Equal(*row.sealedField(), it.Old) {
			continue
		}
		*row.sealedField() = it.Sealed
		if _, err := t.Put(key, at, row.encode(nil)); err != nil {
			return nil, err
		}
		n++
	}
	return &pb.Result{Version: n}, nil
}

// Sealed is a value of the directory under a root key.
type Sealed struct {
	What  pb.Reseal_What
	Key   []byte // as Reseal names it
	Value []byte
}

// Epoch returns the root key's epoch that the value names.
func (s Sealed) Epoch() uint32 { return sealedEpoch(s.Value) }

// sealer is a row with a value under a root key.
type sealer interface {
	encode([]byte) []byte
	decode([]byte) error
	sealedField() *[]byte
}

func (r *AccountRow) sealedField() *[]byte { return &r.WrappedKeys }

func (r *TokenRow) sealedField() *[]byte { return &r.Verifier }

func (r *RecordRow) sealedField() *[]byte { return &r.Value }

// domainRow is the row of a domain, which holds only its sealed name.
type domainRow struct{ name []byte }

func (r *domainRow) encode(b []byte) []byte { return append(b, r.name...) }

func (r *domainRow) decode(v []byte) error {
	r.name = v
	return nil
}

func (r *domainRow) sealedField() *[]byte { return &r.name }

// sealedTables are all places of the directory with values under a root key.
var sealedTables = []struct {
	what  pb.Reseal_What
	table byte
	row   func() sealer
}{
	{pb.Reseal_ACCOUNT, tabDirAccount, func() sealer { return &AccountRow{} }},
	{pb.Reseal_DOMAIN, tabDomain, func() sealer { return &domainRow{} }},
	{pb.Reseal_TOKEN, tabToken, func() sealer { return &TokenRow{} }},
	{pb.Reseal_CLUSTER_RECORD, tabClusterRecord, func() sealer { return &RecordRow{} }},
}

func sealedRow(k machine.Keys, what pb.Reseal_What, id []byte) (sealer, []byte) {
	for _, s := range sealedTables {
		if s.what == what {
			return s.row(), k.IDKey(nil, s.table, id)
		}
	}
	return nil, nil
}

// scanFunc has the signature of machine.Tx.Scan.
type scanFunc func(prefix []byte, fn func(k, v []byte) (bool, error)) error

// scanSealed calls fn for each value under a root key until it returns false.
// Key and value are valid only during the call.
func scanSealed(k machine.Keys, scan scanFunc, fn func(Sealed) (bool, error)) error {
	more := true
	for _, s := range sealedTables {
		row := s.row()
		err := scan(k.TableKey(nil, s.table), func(key, v []byte) (bool, error) {
			err := row.decode(v)
			if err != nil {
				return false, err
			}
			value := *row.sealedField()
			if len(value) == 0 {
				return true, nil
			}
			more, err = fn(Sealed{s.what, key[machine.PrefixLen+1:], value})
			return more, err
		})
		if err != nil || !more {
			return err
		}
	}
	return nil
}

// Roots returns the root keys in the order of their epochs.
func (r *Reader) Roots() ([]RootRow, error) {
	var out []RootRow
	err := r.Scan(r.TableKey(nil, tabRoot), func(k, v []byte) error {
		if len(k) != 4 {
			return machine.Corrupt("root key's epoch")
		}
		out = append(out, RootRow{Epoch: binary.BigEndian.Uint32(k)})
		return out[len(out)-1].decode(v)
	})
	return out, err
}

// Sealed calls fn for each value under a root key until it returns false. Key
// and value are only good during the call.
func (r *Reader) Sealed(fn func(Sealed) (bool, error)) error {
	return scanSealed(r.Keys, r.scanWholeKeys, fn)
}

// scanWholeKeys is the scanFunc of a reader.
func (r *Reader) scanWholeKeys(prefix []byte, fn func(k, v []byte) (bool, error)) error {
	it, err := r.Iter(prefix, machine.Upper(prefix))
	if err != nil {
		return err
	}
	return machine.ScanIter(it, func(k, v []byte) (bool, error) { return fn(bytes.Clone(k), v) })
}

func (c *checker) checkRoots(r *Reader) error {
	rows, err := r.Roots()
	if err != nil {
		return err
	}
	count := map[RootState]int{}
	destroyed := map[uint32]bool{}
	for _, row := range rows {
		count[row.State]++
		destroyed[row.Epoch] = row.State == RootDestroyed
	}
	c.Want(7, len(rows) == 0 || count[RootCurrent] == 1, "%d current root keys", count[RootCurrent])
	c.Want(7, count[RootSpreading] <= 1, "%d root keys are handed out", count[RootSpreading])
	return r.Sealed(func(s Sealed) (bool, error) {
		c.Want(7, !destroyed[s.Epoch()],
			"a value (%s) is sealed under root key %d, which is destroyed", s.What, s.Epoch())
		return true, c.Context.Err()
	})
}
