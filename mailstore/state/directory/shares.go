package directory

import (
	"encoding/binary"
	"fmt"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// ShareRow records that an account may have mailboxes shared with another. The owner's
// mail group holds the actual rights.
type ShareRow struct {
	Owner, Grantee mailstore.AccountID
	// Version is the index of the entry that wrote it last: one that is removed
	// and comes again has another.
	Version uint64
}

func (r *ShareRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	return machine.PutUint(b, r.Version)
}

func (r *ShareRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.Version = d.Uint()
	return d.Done("share")
}

func pairKey(k *machine.Keys, b []byte, t byte, x, y mailstore.AccountID) []byte {
	return binary.BigEndian.AppendUint64(k.AccountKey(b, t, x), uint64(y))
}

// putShare records a share. It refuses accounts that are closing, because their shares are being
// removed.
func (m *Machine) putShare(t *machine.Tx, e *cluster.Entry, c *pb.PutShare) (*pb.Result, error) {
	for _, id := range []uint64{c.Owner, c.Grantee} {
		_, _, code, err := m.openAccount(t, id)
		if err != nil {
			return nil, err
		}
		if code != pb.Code_OK {
			return machine.Code(code), nil
		}
	}
	owner := mailstore.AccountID(c.Owner)
	grantee := mailstore.AccountID(c.Grantee)
	key := pairKey(&m.Keys, nil, tabShare, grantee, owner)
	at, found, err := t.Fetch(key, nil)
	if err != nil {
		return nil, err
	}
	if _, err := t.Put(key, at, (&ShareRow{Version: e.Index}).encode(nil)); err != nil {
		return nil, err
	}
	if !found {
		if _, err := t.Put(pairKey(&m.Keys, nil, tabShared, owner, grantee), machine.Absent, nil); err != nil {
			return nil, err
		}
	}
	return &pb.Result{Version: e.Index}, nil
}

func (m *Machine) removeShare(t *machine.Tx, c *pb.RemoveShare) (*pb.Result, error) {
	owner := mailstore.AccountID(c.Owner)
	grantee := mailstore.AccountID(c.Grantee)
	var row ShareRow
	_, found, err := t.Fetch(pairKey(&m.Keys, nil, tabShare, grantee, owner), row.decode)
	switch {
	case err != nil:
		return nil, err
	case !found:
		return machine.Code(pb.Code_NO_SUCH), nil
	case row.Version != c.Version:
		return &pb.Result{Code: pb.Code_CONFLICT, Version: row.Version}, nil
	}
	return machine.Code(pb.Code_OK), m.dropShare(t, owner, grantee)
}

// dropShare removes a share that is there.
func (m *Machine) dropShare(t *machine.Tx, owner, grantee mailstore.AccountID) error {
	key := pairKey(&m.Keys, nil, tabShare, grantee, owner)
	at, found, err := t.Fetch(key, nil)
	if err != nil {
		return err
	}
	if !found {
		return machine.Corrupt("share")
	}
	if err := t.Delete(key, at); err != nil {
		return err
	}
	key = pairKey(&m.Keys, nil, tabShared, owner, grantee)
	return t.Delete(key, t.Hash(key, nil))
}

// dropShares removes an account's shares as owner and as grantee.
func (m *Machine) dropShares(t *machine.Tx, id mailstore.AccountID) error {
	var rows []ShareRow
	p := m.AccountKey(nil, tabShare, id)
	err := t.Scan(p, func(k, _ []byte) (bool, error) {
		rows = append(rows, ShareRow{Owner: mailstore.AccountID(binary.BigEndian.Uint64(k[len(p):])), Grantee: id})
		return true, nil
	})
	if err != nil {
		return err
	}
	p = m.AccountKey(nil, tabShared, id)
	err = t.Scan(p, func(k, _ []byte) (bool, error) {
		rows = append(rows, ShareRow{Owner: id, Grantee: mailstore.AccountID(binary.BigEndian.Uint64(k[len(p):]))})
		return true, nil
	})
	if err != nil {
		return err
	}
	for i := range rows {
		if err := m.dropShare(t, rows[i].Owner, rows[i].Grantee); err != nil {
			return err
		}
	}
	return nil
}

// SharedWith returns the accounts that may share mailboxes with another, in the
// order of their ids.
func (r *Reader) SharedWith(grantee mailstore.AccountID) ([]ShareRow, error) {
	var out []ShareRow
	err := r.Scan(r.AccountKey(nil, tabShare, grantee), func(k, v []byte) error {
		if len(k) != 8 {
			return machine.Corrupt("share key")
		}
		row := ShareRow{Owner: mailstore.AccountID(binary.BigEndian.Uint64(k)), Grantee: grantee}
		err := row.decode(v)
		out = append(out, row)
		return err
	})
	return out, err
}

// SharesOf returns the accounts that one may share mailboxes with, in the order
// of their ids.
func (r *Reader) SharesOf(owner mailstore.AccountID) ([]ShareRow, error) {
	var out []ShareRow
	err := r.Scan(r.AccountKey(nil, tabShared, owner), func(k, _ []byte) error {
		if len(k) != 8 {
			return machine.Corrupt("share key")
		}
		row, found, err := r.Share(owner, mailstore.AccountID(binary.BigEndian.Uint64(k)))
		if err != nil {
			return err
		}
		if !found {
			return machine.Corrupt("share")
		}
		out = append(out, row)
		return nil
	})
	return out, err
}

// Share returns one share.
func (r *Reader) Share(owner, grantee mailstore.AccountID) (ShareRow, bool, error) {
	row := ShareRow{Owner: owner, Grantee: grantee}
	found, err := r.Get(pairKey(&r.Keys, nil, tabShare, grantee, owner), row.decode)
	return row, found, err
}

// checkShares checks rule 6.
func (c *checker) checkShares(r *Reader) error {
	n := 0
	err := c.Scan(c.TableKey(nil, tabShare), func(k, v []byte) error {
		if len(k) != 16 {
			return machine.Corrupt("share key")
		}
		n++
		var row ShareRow
		if err := row.decode(v); err != nil {
			c.Add(1, "share: %v", err)
		}
		grantee := mailstore.AccountID(binary.BigEndian.Uint64(k))
		owner := mailstore.AccountID(binary.BigEndian.Uint64(k[8:]))
		found, err := c.Get(pairKey(&c.Keys, nil, tabShared, owner, grantee), nil)
		if err != nil {
			return err
		}
		c.Want(6, found, "a share of account %s is not found by its owner", owner)
		for _, id := range []mailstore.AccountID{owner, grantee} {
			a, found, err := r.Account(id)
			if err != nil {
				return err
			}
			c.Want(6, found && len(a.WrappedKeys) > 0, "a share of account %s, which is not there", id)
		}
		return c.Context.Err()
	})
	if err != nil {
		return fmt.Errorf("shares: %w", err)
	}
	m, err := c.Count(c.TableKey(nil, tabShared))
	if err != nil {
		return err
	}
	c.Want(6, n == m, "%d shares, %d of owners", n, m)
	return nil
}
