package directory

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// errStopScan is what a callback returns to end a scan early. It never leaves this package.
var errStopScan = errors.New("stop the scan")

// Reader is a consistent, short-lived view of the directory. Close it soon. Only one goroutine
// may use it at a time. The caller may keep what it returns.
type Reader struct{ machine.Snapshot }

// Read opens a reader of the currently applied state.
func (m *Machine) Read() *Reader {
	return &Reader{m.Snapshot()}
}

// Nodes returns every member in the order of their ids.
func (r *Reader) Nodes() ([]NodeRow, error) {
	var out []NodeRow
	err := r.Scan(r.TableKey(nil, tabNode), func(k, v []byte) error {
		if len(k) != 16 {
			return machine.Corrupt("node key")
		}
		n := NodeRow{ID: cluster.NodeID(k)}
		err := n.decode(bytes.Clone(v))
		out = append(out, n)
		return err
	})
	return out, err
}

// Node returns one member.
func (r *Reader) Node(id cluster.NodeID) (NodeRow, bool, error) {
	n := NodeRow{ID: id}
	found, err := r.Get(r.IDKey(nil, tabNode, id[:]), func(v []byte) error { return n.decode(bytes.Clone(v)) })
	return n, found, err
}

// Token returns a join token.
func (r *Reader) Token(id [16]byte) (TokenRow, bool, error) {
	t := TokenRow{ID: id}
	found, err := r.Get(r.IDKey(nil, tabToken, id[:]), func(v []byte) error { return t.decode(bytes.Clone(v)) })
	return t, found, err
}

// Tokens returns the join tokens in the order of their ids. Some may have expired.
func (r *Reader) Tokens() ([]TokenRow, error) {
	var out []TokenRow
	err := r.Scan(r.TableKey(nil, tabToken), func(k, v []byte) error {
		if len(k) != 16 {
			return machine.Corrupt("token key")
		}
		t := TokenRow{ID: [16]byte(k)}
		err := t.decode(bytes.Clone(v))
		out = append(out, t)
		return err
	})
	return out, err
}

// Domains returns the domains mail is taken for.
func (r *Reader) Domains() ([]Domain, error) {
	var out []Domain
	err := r.Scan(r.TableKey(nil, tabDomain), func(k, v []byte) error {
		if len(k) != 16 {
			return machine.Corrupt("domain key")
		}
		out = append(out, Domain{Hash: mailstore.Hash(k), Sealed: bytes.Clone(v)})
		return nil
	})
	return out, err
}

// Domain reports whether mail is taken for the domain with this hash.
func (r *Reader) Domain(h mailstore.Hash) (Domain, bool, error) {
	row := Domain{Hash: h}
	found, err := r.Get(r.IDKey(nil, tabDomain, h[:]), func(v []byte) error {
		row.Sealed = bytes.Clone(v)
		return nil
	})
	return row, found, err
}

// Account returns one account, closed ones included.
func (r *Reader) Account(a mailstore.AccountID) (AccountRow, bool, error) {
	row := AccountRow{ID: a}
	found, err := r.Get(r.AccountKey(nil, tabDirAccount, a), func(v []byte) error { return row.decode(bytes.Clone(v)) })
	return row, found, err
}

// Accounts calls fn for each account, closed ones included, in the order of
// their ids.
func (r *Reader) Accounts(fn func(*AccountRow) error) error {
	return r.Scan(r.TableKey(nil, tabDirAccount), func(k, v []byte) error {
		if len(k) != 8 {
			return machine.Corrupt("account key")
		}
		row := AccountRow{ID: mailstore.AccountID(binary.BigEndian.Uint64(k))}
		if err := row.decode(bytes.Clone(v)); err != nil {
			return err
		}
		return fn(&row)
	})
}

// ListAccountIDs returns the first ids above a given one, closed accounts included, up to a limit.
func (r *Reader) ListAccountIDs(after mailstore.AccountID, limit int) ([]mailstore.AccountID, error) {
	var ids []mailstore.AccountID
	first := append(r.AccountKey(nil, tabDirAccount, after), 0)
	err := r.ScanFrom(r.TableKey(nil, tabDirAccount), first, func(k, _ []byte) error {
		if len(k) != 8 {
			return machine.Corrupt("account key")
		}
		if len(ids) == limit {
			return errStopScan
		}
		ids = append(ids, mailstore.AccountID(binary.BigEndian.Uint64(k)))
		return nil
	})
	if err != nil && !errors.Is(err, errStopScan) {
		return nil, err
	}
	return ids, nil
}

// AddressByHash returns the row of an address, which names its account.
func (r *Reader) AddressByHash(h mailstore.Hash) (AddressRow, bool, error) {
	row := AddressRow{Hash: h}
	found, err := r.Get(r.IDKey(nil, tabAddress, h[:]), func(v []byte) error { return row.decode(bytes.Clone(v)) })
	return row, found, err
}

// Addresses returns an account's addresses in the order of their hashes.
func (r *Reader) Addresses(a mailstore.AccountID) ([]AddressRow, error) {
	var out []AddressRow
	err := r.Scan(r.AccountKey(nil, tabAccAddress, a), func(k, _ []byte) error {
		if len(k) != 16 {
			return machine.Corrupt("address key")
		}
		row, found, err := r.AddressByHash(mailstore.Hash(k))
		if err != nil {
			return err
		}
		if !found {
			return machine.Corrupt("address of an account")
		}
		out = append(out, row)
		return nil
	})
	return out, err
}

// Credentials returns an account's credentials in the order of their ids.
func (r *Reader) Credentials(a mailstore.AccountID) ([]CredentialRow, error) {
	var out []CredentialRow
	err := r.Scan(r.AccountKey(nil, tabCredential, a), func(k, v []byte) error {
		if len(k) != 16 {
			return machine.Corrupt("credential key")
		}
		row := CredentialRow{ID: [16]byte(k)}
		err := row.decode(bytes.Clone(v))
		out = append(out, row)
		return err
	})
	return out, err
}

// ClusterRecord returns a named record of the cluster.
func (r *Reader) ClusterRecord(name string) (RecordRow, bool, error) {
	row := RecordRow{Name: name}
	found, err := r.Get(r.IDKey(nil, tabClusterRecord, []byte(name)), func(v []byte) error {
		return row.decode(bytes.Clone(v))
	})
	return row, found, err
}

// ClusterRecords calls fn for each record of the cluster whose name begins with prefix, in the
// order of their names.
func (r *Reader) ClusterRecords(prefix string, fn func(*RecordRow) error) error {
	return r.Scan(r.IDKey(nil, tabClusterRecord, []byte(prefix)), func(k, v []byte) error {
		row := RecordRow{Name: prefix + string(k)}
		if err := row.decode(bytes.Clone(v)); err != nil {
			return err
		}
		return fn(&row)
	})
}

// Check reads the entire directory and returns violations of these rules:
//
//  1. every row is in a known table and can be decoded;
//  2. the digest of all rows is the running digest;
//  3. node names and nodes match one to one;
//  4. addresses and accounts' address lists match one to one, every one
//     belongs to an account that is not shredded, and counts are right; reservations match
//     their two indexes;
//  5. credentials and records belong to accounts, and counts are right;
//  6. shares and owners' lists of them match one to one, and both accounts are
//     there;
//  7. the audit log is a whole chain from its checkpoint to its end;
//  7. one root key at most is current, one is handed out, and nothing is sealed
//     under a destroyed one;
//  14. remembered operations and their ages match one to one.
func (m *Machine) Check(ctx context.Context) ([]machine.Problem, error) {
	r := m.Read()
	c := &checker{m.Checker(ctx, &r.Snapshot)}
	return c.Run(
		func() error { return c.checkNodes(r) },
		func() error { return c.checkAccounts(r) },
		func() error { return c.checkRecords(r) },
		func() error { return c.checkReservations(r) },
		func() error { return c.checkTraits(r) },
		func() error { return c.checkShares(r) },
		func() error { return c.checkAudit(r) },
		func() error { return c.checkRoots(r) },
	)
}

// checker checks the rules of the directory.
type checker struct{ *machine.Checker }

func (c *checker) checkNodes(r *Reader) error {
	nodes, err := r.Nodes()
	if err != nil {
		return err
	}
	for _, n := range nodes {
		found, err := c.Get(c.IDKey(nil, tabNodeName, []byte(n.Name)), func(v []byte) error {
			c.Want(3, string(v) == string(n.ID[:]), "node %s: its name leads to another", n.ID)
			return nil
		})
		if err != nil {
			return err
		}
		c.Want(3, found, "node %s is not found by its name", n.ID)
	}
	names, err := c.Count(c.TableKey(nil, tabNodeName))
	if err != nil {
		return err
	}
	c.Want(3, names == len(nodes), "%d node names for %d nodes", names, len(nodes))
	return nil
}

func (c *checker) checkAccounts(r *Reader) error {
	addresses, credentials := 0, 0
	err := r.Accounts(func(a *AccountRow) error {
		as, err := r.Addresses(a.ID)
		if err != nil {
			return err
		}
		cs, err := r.Credentials(a.ID)
		if err != nil {
			return err
		}
		for _, ad := range as {
			c.Want(4, ad.Account == a.ID, "account %s: an address of another account", a.ID)
		}
		addresses += len(as)
		credentials += len(cs)
		c.Want(4, int(a.Addresses) == len(as), "account %s: %d addresses, has %d", a.ID, a.Addresses, len(as))
		c.Want(5, int(a.Credentials) == len(cs), "account %s: %d credentials, has %d", a.ID, a.Credentials, len(cs))
		mayBeShredded := a.Status >= pb.AccountStatus_CLOSING && len(as) == 0
		c.Want(4, len(a.WrappedKeys) > 0 || mayBeShredded, "account %s has no keys", a.ID)
		return c.Context.Err()
	})
	if err != nil {
		return err
	}
	counts := []struct {
		table      byte
		rule, want int
	}{
		{tabAddress, 4, addresses},
		{tabAccAddress, 4, addresses},
		{tabCredential, 5, credentials},
	}
	for _, tab := range counts {
		n, err := c.Count(c.TableKey(nil, tab.table))
		if err != nil {
			return err
		}
		c.Want(tab.rule, n == tab.want, "table %#x has %d rows, accounts have %d", tab.table, n, tab.want)
	}
	return nil
}
