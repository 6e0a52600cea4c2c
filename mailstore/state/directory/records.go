package directory

import (
	"bytes"
	"encoding/binary"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// putRecord writes a record if it still has the version that the proposer read. It leaves the
// account's version alone, so a record ends no cached login. An empty record
// keeps its row, because its version must not repeat.
func (m *Machine) putRecord(t *machine.Tx, c *pb.PutRecord) (*pb.Result, error) {
	account, _, code, err := m.openAccount(t, c.Account)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	current, err := m.isRecordCurrent(t, account.ID, c)
	if err != nil {
		return nil, err
	}
	if !current {
		return machine.Code(pb.Code_CONFLICT), nil
	}
	return machine.Code(pb.Code_OK), m.writeRecord(t, account.ID, c)
}

func (m *Machine) isRecordCurrent(t *machine.Tx, a mailstore.AccountID, c *pb.PutRecord) (bool, error) {
	var row RecordRow
	_, err := t.Get(append(m.AccountKey(nil, tabRecord, a), c.Name...), row.decode)
	return row.Version == c.Version, err
}

func (m *Machine) writeRecord(t *machine.Tx, a mailstore.AccountID, c *pb.PutRecord) error {
	key := append(m.AccountKey(nil, tabRecord, a), c.Name...)
	var row RecordRow
	at, _, err := t.Fetch(key, row.decode)
	if err != nil {
		return err
	}
	row.Version++
	row.Value = c.Value
	_, err = t.Put(key, at, row.encode(nil))
	return err
}

// Record returns a named record of an account. One that was never written has version 0.
func (r *Reader) Record(a mailstore.AccountID, name string) (RecordRow, error) {
	row := RecordRow{Name: name}
	_, err := r.Get(append(r.AccountKey(nil, tabRecord, a), name...), func(v []byte) error {
		return row.decode(bytes.Clone(v))
	})
	return row, err
}

// Records returns those of an account's records whose names begin with prefix.
func (r *Reader) Records(a mailstore.AccountID, prefix string) ([]RecordRow, error) {
	var rows []RecordRow
	err := r.Scan(append(r.AccountKey(nil, tabRecord, a), prefix...), func(k, v []byte) error {
		row := RecordRow{Name: prefix + string(k)}
		if err := row.decode(bytes.Clone(v)); err != nil {
			return err
		}
		rows = append(rows, row)
		return nil
	})
	return rows, err
}

func (c *checker) checkRecords(r *Reader) error {
	return c.Scan(c.TableKey(nil, tabRecord), func(k, v []byte) error {
		if len(k) <= 8 {
			return machine.Corrupt("record key")
		}
		a, _, err := r.Account(mailstore.AccountID(binary.BigEndian.Uint64(k)))
		if err != nil {
			return err
		}
		c.Want(5, len(a.WrappedKeys) > 0, "account %s is gone and has the record %q", a.ID, k[8:])
		return new(RecordRow).decode(v)
	})
}
