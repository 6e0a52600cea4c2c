package directory

import (
	"bytes"
	"slices"
	"sync/atomic"

	"altmail.se/altmail/cluster"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// MaxCredentials and MaxAddresses bound what one account has in the directory.
const (
	MaxCredentials = 100
	MaxAddresses   = 1000
)

// Machine is the machine of group 0: nodes, accounts, addresses, credentials
// and policy. It implements cluster.Machine.
type Machine struct {
	machine.Machine

	// OnChange is called on the apply goroutine after a change becomes visible to
	// readers. It must not block. Set it before the first Apply.
	OnChange func(index uint64)

	index   uint64
	changed bool
	quiet   atomic.Pointer[quietRange]
}

// quietRange is a range of indexes whose states differ only in what PutRecord has written.
type quietRange struct{ first, last uint64 }

var _ cluster.Machine = (*Machine)(nil)

// Open opens the machine of group 0.
func Open(db *machine.DB) (*Machine, error) {
	d := &Machine{}
	if err := d.Open(db); err != nil {
		return nil, err
	}
	return d, nil
}

// Open makes m the open machine of group 0. It must be new or closed, and nobody may be using it.
func (m *Machine) Open(db *machine.DB) error {
	*m = Machine{}
	m.Track(AccountTables...)
	m.Track(DomainTables...)
	return m.Init(db, cluster.Directory, m, tables)
}

// Flush implements machine.Executor.
func (m *Machine) Flush(*machine.Tx) error { return nil }

// Committing implements machine.Executor.
func (m *Machine) Committing(index uint64) {
	first := index
	if !m.changed {
		first = m.LastChange()
	}
	m.index = index
	m.quiet.Store(&quietRange{first, index})
}

// LastChange returns an applied index since which no command but PutRecord has changed the state.
// It equals the applied index if no earlier one is known, as after an install.
func (m *Machine) LastChange() uint64 {
	applied, _ := m.Applied()
	q := m.quiet.Load()
	if q != nil && q.first <= applied && applied <= q.last {
		return q.first
	}
	return applied
}

// Committed implements machine.Executor.
func (m *Machine) Committed() {
	if m.changed && m.OnChange != nil {
		m.OnChange(m.index)
	}
	m.changed = false
}

// Reset implements machine.Executor.
func (m *Machine) Reset() {
	m.changed = false
	m.quiet.Store(nil)
	if m.OnChange != nil {
		index, _ := m.Applied()
		m.OnChange(index)
	}
}

// Execute implements machine.Executor.
func (m *Machine) Execute(t *machine.Tx, e *cluster.Entry, c *pb.Command) (*pb.Result, error) {
	res, err := m.dispatchCommand(t, e, c)
	if err != nil {
		return res, err
	}
	// Logins write records, and nobody waits for one.
	if res.Code == pb.Code_OK && c.GetPutRecord() == nil {
		m.changed = true
	}
	return res, nil
}

func (m *Machine) dispatchCommand(t *machine.Tx, e *cluster.Entry, c *pb.Command) (*pb.Result, error) {
	lost, err := m.isSealedForNobody(t, c)
	if err != nil {
		return nil, err
	}
	if lost {
		return machine.Code(pb.Code_CONFLICT), nil
	}
	switch o := c.Op.(type) {
	case *pb.Command_PutNode:
		return m.putNode(t, o.PutNode)
	case *pb.Command_RemoveNode:
		return m.removeNode(t, o.RemoveNode)
	case *pb.Command_PutToken:
		return m.putToken(t, o.PutToken)
	case *pb.Command_RemoveToken:
		return m.removeToken(t, o.RemoveToken)
	case *pb.Command_UseToken:
		return m.useToken(t, o.UseToken)
	case *pb.Command_PutDomain:
		return m.putRow(t, m.IDKey(nil, tabDomain, o.PutDomain.Domain.Hash), o.PutDomain.Domain.Sealed)
	case *pb.Command_RemoveDomain:
		return m.deleteRow(t, m.IDKey(nil, tabDomain, o.RemoveDomain.Hash))
	case *pb.Command_PutGroup:
		return m.putGroup(t, o.PutGroup)
	case *pb.Command_PutClusterRecord:
		return m.putClusterRecord(t, o.PutClusterRecord)
	case *pb.Command_PutRecord:
		return m.putRecord(t, o.PutRecord)
	case *pb.Command_AddAccount:
		return m.addAccount(t, o.AddAccount)
	case *pb.Command_SetAccountStatus:
		return m.setStatus(t, o.SetAccountStatus)
	case *pb.Command_SetCredential:
		return m.setCredential(t, o.SetCredential)
	case *pb.Command_RemoveCredential:
		return m.removeCredential(t, o.RemoveCredential)
	case *pb.Command_ChangeAccount:
		return m.changeAccount(t, o.ChangeAccount)
	case *pb.Command_ReleaseReservation:
		return machine.Code(pb.Code_OK), m.dropReservation(t, o.ReleaseReservation.Hash)
	case *pb.Command_ShredAccount:
		return m.shredAccount(t, o.ShredAccount)
	case *pb.Command_PutShare:
		return m.putShare(t, e, o.PutShare)
	case *pb.Command_RemoveShare:
		return m.removeShare(t, o.RemoveShare)
	case *pb.Command_BeginRoot:
		return m.beginRoot(t, o.BeginRoot)
	case *pb.Command_UseRoot:
		return m.useRoot(t, o.UseRoot)
	case *pb.Command_Reseal:
		return m.resealValues(t, o.Reseal)
	case *pb.Command_DropRoot:
		return m.dropRoot(t, o.DropRoot)
	case *pb.Command_Jump:
		// Of the directory's counters, only the numbers of audit records are
		// remembered elsewhere.
		_, err := m.addAuditRecord(t, uint64(o.Jump.Uids), cluster.NodeID{}, nil)
		return machine.Code(pb.Code_OK), err
	case *pb.Command_Purge:
		return m.purgeOld(t, int(o.Purge.Limit))
	case *pb.Command_Audit:
		return m.executeAudited(t, e, o.Audit)
	case *pb.Command_KeepAudit:
		return m.keepAudit(t, o.KeepAudit)
	default:
		return machine.Code(pb.Code_INVALID), nil
	}
}

// putRow writes a row whether or not there is one.
func (m *Machine) putRow(t *machine.Tx, key, value []byte) (*pb.Result, error) {
	old, _, err := t.Fetch(key, nil)
	if err != nil {
		return nil, err
	}
	_, err = t.Put(key, old, value)
	return machine.Code(pb.Code_OK), err
}

// deleteRow removes a row that must be there.
func (m *Machine) deleteRow(t *machine.Tx, key []byte) (*pb.Result, error) {
	old, found, err := t.Fetch(key, nil)
	if err != nil {
		return nil, err
	}
	if !found {
		return machine.Code(pb.Code_NO_SUCH), nil
	}
	return machine.Code(pb.Code_OK), t.Delete(key, old)
}

func (m *Machine) putNode(t *machine.Tx, c *pb.PutNode) (*pb.Result, error) {
	key := m.IDKey(nil, tabNode, c.Id)
	var old NodeRow
	at, found, err := t.Fetch(key, func(v []byte) error { return old.decode(bytes.Clone(v)) })
	if err != nil {
		return nil, err
	}
	nameKey := m.IDKey(nil, tabNodeName, []byte(c.Name))
	var holder []byte
	_, taken, err := t.Fetch(nameKey, func(v []byte) error {
		holder = bytes.Clone(v)
		return nil
	})
	if err != nil {
		return nil, err
	}
	if taken && !bytes.Equal(holder, c.Id) {
		return machine.Code(pb.Code_EXISTS), nil
	}
	if c.ExpectNew && found {
		return machine.Code(pb.Code_EXISTS), nil
	}
	if !c.ExpectNew && !found { // an update must not bring back an evicted node
		return machine.Code(pb.Code_NO_SUCH), nil
	}
	if found && old.Name != c.Name {
		k := m.IDKey(nil, tabNodeName, []byte(old.Name))
		if err := t.Delete(k, t.Hash(k, c.Id)); err != nil {
			return nil, err
		}
	}
	if !taken {
		if _, err := t.Put(nameKey, machine.Absent, c.Id); err != nil {
			return nil, err
		}
	}
	// Members admit each other by this row before any group can hold an election, so it
	// must survive a power loss without help from other nodes.
	t.Sync = true
	n := NodeRow{Name: c.Name, Address: c.Address, PublicKey: c.PublicKey, Level: c.Level, Leaving: c.Leaving, Site: c.Site}
	_, err = t.Put(key, at, n.encode(nil))
	return machine.Code(pb.Code_OK), err
}

func (m *Machine) removeNode(t *machine.Tx, c *pb.RemoveNode) (*pb.Result, error) {
	key := m.IDKey(nil, tabNode, c.Id)
	var n NodeRow
	at, found, err := t.Fetch(key, func(v []byte) error { return n.decode(bytes.Clone(v)) })
	if err != nil {
		return nil, err
	}
	if !found {
		return machine.Code(pb.Code_NO_SUCH), nil
	}
	nameKey := m.IDKey(nil, tabNodeName, []byte(n.Name))
	if err := t.Delete(nameKey, t.Hash(nameKey, c.Id)); err != nil {
		return nil, err
	}
	if c.Stolen {
		// With the node's state and root key, a thief can forge a proof for any token, so the eviction
		// voids the tokens (H6).
		if err := m.dropRows(t, m.TableKey(nil, tabToken)); err != nil {
			return nil, err
		}
		if err := m.markRootsStolen(t); err != nil {
			return nil, err
		}
	} else if err := m.dropTokensOf(t, n.PublicKey); err != nil {
		return nil, err
	}
	return machine.Code(pb.Code_OK), t.Delete(key, at)
}

// dropTokensOf removes the tokens bound to a node's key: with one that has not
// expired an evicted node could join again and be given the keys (H6).
func (m *Machine) dropTokensOf(t *machine.Tx, publicKey []byte) error {
	return t.Scan(m.TableKey(nil, tabToken), func(k, v []byte) (bool, error) {
		var row TokenRow
		if err := row.decode(v); err != nil {
			return false, err
		}
		if len(row.PublicKey) == 0 || !bytes.Equal(row.PublicKey, publicKey) {
			return true, nil
		}
		return true, t.Delete(slices.Clone(k), t.Hash(k, v))
	})
}

func (m *Machine) putToken(t *machine.Tx, c *pb.PutToken) (*pb.Result, error) {
	key := m.IDKey(nil, tabToken, c.Id)
	_, found, err := t.Fetch(key, nil)
	if err != nil {
		return nil, err
	}
	if found {
		return machine.Code(pb.Code_EXISTS), nil
	}
	if err := m.dropStaleTokens(t); err != nil {
		return nil, err
	}
	_, err = t.Put(key, machine.Absent, (&TokenRow{Verifier: c.Verifier, Expires: c.Expires}).encode(nil))
	return machine.Code(pb.Code_OK), err
}

func (m *Machine) removeToken(t *machine.Tx, c *pb.RemoveToken) (*pb.Result, error) {
	return m.deleteRow(t, m.IDKey(nil, tabToken, c.Id))
}

// dropStaleTokens removes expired tokens, which bounds the table.
func (m *Machine) dropStaleTokens(t *machine.Tx) error {
	return t.Scan(m.TableKey(nil, tabToken), func(k, v []byte) (bool, error) {
		var row TokenRow
		if err := row.decode(v); err != nil {
			return false, err
		}
		if row.Expires >= m.EntryTime() {
			return true, nil
		}
		return true, t.Delete(slices.Clone(k), t.Hash(k, v))
	})
}

// useToken binds a token to the first public key that uses it. The same key
// may repeat that until the token expires; another is refused (H19).
func (m *Machine) useToken(t *machine.Tx, c *pb.UseToken) (*pb.Result, error) {
	key := m.IDKey(nil, tabToken, c.Id)
	var row TokenRow
	at, found, err := t.Fetch(key, func(v []byte) error { return row.decode(bytes.Clone(v)) })
	switch {
	case err != nil:
		return nil, err
	case !found:
		return machine.Code(pb.Code_NO_SUCH), nil
	case row.Expires < m.EntryTime():
		return machine.Code(pb.Code_EXPIRED), nil
	case len(row.PublicKey) > 0 && !bytes.Equal(row.PublicKey, c.PublicKey):
		return machine.Code(pb.Code_NOT_PERMITTED), nil
	}
	row.PublicKey = c.PublicKey
	_, err = t.Put(key, at, row.encode(nil))
	return machine.Code(pb.Code_OK), err
}

func (m *Machine) putClusterRecord(t *machine.Tx, c *pb.PutClusterRecord) (*pb.Result, error) {
	key := m.IDKey(nil, tabClusterRecord, []byte(c.Name))
	var row RecordRow
	at, _, err := t.Fetch(key, func(v []byte) error { return row.decode(bytes.Clone(v)) })
	if err != nil {
		return nil, err
	}
	if c.Expect != nil && *c.Expect != row.Version {
		return &pb.Result{Code: pb.Code_CONFLICT, Version: row.Version}, nil
	}
	row.Version++
	row.Value = c.Value
	_, err = t.Put(key, at, row.encode(nil))
	return &pb.Result{Version: row.Version}, err
}

func (m *Machine) dropRows(t *machine.Tx, prefix []byte) error {
	return t.Scan(prefix, func(k, v []byte) (bool, error) {
		return true, t.Delete(slices.Clone(k), t.Hash(k, v))
	})
}
