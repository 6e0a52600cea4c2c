package directory

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"

	"altmail.se/altmail/cluster"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

const (
	// DefaultAuditDays is the default retention of audit records.
	DefaultAuditDays = 400
	// MaxAuditRecords limits the log. Beyond it the oldest records are dropped early and
	// counted.
	MaxAuditRecords = 200_000
	// auditExpire is the most old records dropped per new record.
	auditExpire = 4

	auditDay = 24 * 60 * 60 * 1000 // ms
)

// AuditHash is the hash of a record and, through it, of all before it.
type AuditHash [sha256.Size]byte

// AuditRow is a record of the audit log.
type AuditRow struct {
	Seq  uint64         // from 1; gaps occur only before a mark
	Time uint64         // ms, of the entry
	Node cluster.NodeID // the node that received the request
	Hash AuditHash
	// Sealed is the proposer's sealed event. It is empty in a mark, which the state adds
	// when the cluster resumes from an older state. The records after that state are
	// lost, and their numbers are not reused.
	Sealed []byte
}

func (r *AuditRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, r.Time)
	b = append(b, r.Node[:]...)
	b = append(b, r.Hash[:]...)
	return append(b, r.Sealed...)
}

func (r *AuditRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.Time = d.Uint()
	copy(r.Node[:], d.Take(len(r.Node)))
	copy(r.Hash[:], d.Take(len(r.Hash)))
	r.Sealed = d.Rest
	if d.Bad {
		return machine.Corrupt("audit record")
	}
	return nil
}

// Follow returns the record's hash, given that of the previous record.
func (r *AuditRow) Follow(before AuditHash) (h AuditHash) {
	s := sha256.New()
	s.Write([]byte("altmail audit 1"))
	s.Write(before[:])
	var b [16]byte
	binary.BigEndian.PutUint64(b[:], r.Seq)
	binary.BigEndian.PutUint64(b[8:], r.Time)
	s.Write(b[:])
	s.Write(r.Node[:])
	s.Write(r.Sealed)
	s.Sum(h[:0])
	return h
}

// AuditHead holds the start and end of the retained audit log.
type AuditHead struct {
	Seq  uint64 // of the newest record, or 0 if there never was one
	Hash AuditHash
	// Base is the newest record that was dropped, and BaseHash its hash: the
	// checkpoint that the oldest one kept follows from.
	Base     uint64
	BaseHash AuditHash
	Records  uint64 // kept
	Early    uint64 // dropped before their time, for lack of room
	Days     uint32 // how long records are kept; 0 means DefaultAuditDays
}

func (h *AuditHead) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, h.Seq)
	b = append(b, h.Hash[:]...)
	b = machine.PutUint(b, h.Base)
	b = append(b, h.BaseHash[:]...)
	b = machine.PutUint(b, h.Records)
	b = machine.PutUint(b, h.Early)
	return machine.PutUint(b, uint64(h.Days))
}

func (h *AuditHead) decode(v []byte) error {
	d := machine.Decode(v)
	h.Seq = d.Uint()
	copy(h.Hash[:], d.Take(len(h.Hash)))
	h.Base = d.Uint()
	copy(h.BaseHash[:], d.Take(len(h.BaseHash)))
	h.Records = d.Uint()
	h.Early = d.Uint()
	h.Days = d.Uint32()
	return d.Done("end of the audit log")
}

// Keep returns how long records are kept, in ms.
func (h *AuditHead) Keep() uint64 {
	if h.Days == 0 {
		return DefaultAuditDays * auditDay
	}
	return uint64(h.Days) * auditDay
}

// mustDropOldest reports whether the oldest record must be dropped at machine time now, and
// whether that is early. The newest record is never dropped.
func (h *AuditHead) mustDropOldest(r *AuditRow, now uint64) (drop, early bool) {
	isOld := r.Time+h.Keep() < now
	tooMany := h.Records > MaxAuditRecords
	drop = r.Seq != h.Seq && (isOld || tooMany)
	return drop, !isOld
}

// executeAudited executes the wrapped command and adds the record if the command changed
// something.
func (m *Machine) executeAudited(t *machine.Tx, e *cluster.Entry, c *pb.Audit) (*pb.Result, error) {
	res := machine.Code(pb.Code_OK)
	if c.Command != nil {
		var err error
		res, err = m.dispatchCommand(t, e, c.Command)
		if err != nil || res.Code != pb.Code_OK {
			return res, err
		}
	}
	seq, err := m.addAuditRecord(t, 0, cluster.NodeID(c.Node), c.Sealed)
	if err != nil {
		return nil, err
	}
	if c.Command == nil {
		res.Version = seq
	}
	return res, nil
}

// addAuditRecord adds a record after skipping some numbers, and drops old ones.
func (m *Machine) addAuditRecord(t *machine.Tx, skip uint64, node cluster.NodeID, sealed []byte) (uint64, error) {
	h, at, err := m.readAuditHead(t)
	if err != nil {
		return 0, err
	}
	row := AuditRow{Seq: h.Seq + 1 + skip, Time: m.EntryTime(), Node: node, Sealed: sealed}
	row.Hash = row.Follow(h.Hash)
	if _, err := t.Put(m.NumberKey(nil, tabAudit, row.Seq), machine.Absent, row.encode(nil)); err != nil {
		return 0, err
	}
	h.Seq = row.Seq
	h.Hash = row.Hash
	h.Records++
	if _, err := m.dropAudit(t, &h, auditExpire); err != nil {
		return 0, err
	}
	_, err = t.Put(m.TableKey(nil, tabAuditHead), at, h.encode(nil))
	return row.Seq, err
}

func (m *Machine) readAuditHead(t *machine.Tx) (h AuditHead, at machine.Sum, err error) {
	at, _, err = t.Fetch(m.TableKey(nil, tabAuditHead), h.decode)
	return h, at, err
}

// dropAudit drops up to limit records that are too old or too many, never the
// newest one, and reports whether there are more such.
func (m *Machine) dropAudit(t *machine.Tx, h *AuditHead, limit int) (more bool, err error) {
	it, err := t.Iter(m.NumberKey(nil, tabAudit, h.Base+1), machine.Upper(m.TableKey(nil, tabAudit)))
	if err != nil {
		return false, err
	}
	err = machine.ScanIter(it, func(k, v []byte) (bool, error) {
		row := AuditRow{Seq: binary.BigEndian.Uint64(k[machine.PrefixLen+1:])}
		if err := row.decode(v); err != nil {
			return false, err
		}
		drop, early := h.mustDropOldest(&row, m.EntryTime())
		if !drop {
			return false, nil
		}
		limit--
		if limit < 0 {
			more = true
			return false, nil
		}
		if early {
			h.Early++
		}
		h.Base = row.Seq
		h.BaseHash = row.Hash
		h.Records--
		return true, t.Delete(bytes.Clone(k), t.Hash(k, v))
	})
	return more, err
}

// keepAudit sets the retention. Records that are now too old are dropped as new ones
// arrive, and by Purge.
func (m *Machine) keepAudit(t *machine.Tx, c *pb.KeepAudit) (*pb.Result, error) {
	h, at, err := m.readAuditHead(t)
	if err != nil {
		return nil, err
	}
	h.Days = c.Days
	_, err = t.Put(m.TableKey(nil, tabAuditHead), at, h.encode(nil))
	return machine.Code(pb.Code_OK), err
}

// purgeOld forgets old operations, and drops ended reservations and old records of the audit log.
func (m *Machine) purgeOld(t *machine.Tx, limit int) (*pb.Result, error) {
	more, err := m.Forget(t, limit)
	if err != nil {
		return nil, err
	}
	reservations, err := m.purgeReservations(t, limit)
	if err != nil {
		return nil, err
	}
	more = more || reservations
	h, at, err := m.readAuditHead(t)
	if err != nil {
		return nil, err
	}
	if h.Records == 0 {
		return &pb.Result{More: more}, nil
	}
	again, err := m.dropAudit(t, &h, limit)
	if err != nil {
		return nil, err
	}
	_, err = t.Put(m.TableKey(nil, tabAuditHead), at, h.encode(nil))
	return &pb.Result{More: more || again}, err
}

// AuditHead returns where the audit log ends.
func (r *Reader) AuditHead() (h AuditHead, err error) {
	_, err = r.Get(r.TableKey(nil, tabAuditHead), h.decode)
	return h, err
}

// NeedsPurge reports whether reservations or records of the audit log are left for Purge.
func (r *Reader) NeedsPurge() (old bool, err error) {
	old, err = r.hasEndedReservation()
	if err != nil || old {
		return old, err
	}
	h, err := r.AuditHead()
	if err != nil || h.Records < 2 {
		return false, err
	}
	now, err := r.Time()
	if err != nil {
		return false, err
	}
	err = r.Audit(h.Base, func(row *AuditRow, bad error) error {
		if bad == nil {
			old, _ = h.mustDropOldest(row, now)
		}
		return errStopScan
	})
	if errors.Is(err, errStopScan) {
		return old, nil
	}
	return false, err
}

// AuditHeadIn returns where the audit log ended in a view of the directory.
func AuditHeadIn(v machine.RowView) (h AuditHead, err error) {
	// The walk begins just before the head's key, which is the table's byte alone.
	err = v.Rows([]byte{tabAuditHead - 1, 0xff}, func(key, row []byte) (bool, error) {
		if len(key) == 1 && key[0] == tabAuditHead {
			return false, h.decode(row)
		}
		return len(key) > 0 && key[0] < tabAuditHead, nil
	})
	return h, err
}

// Audit calls fn in order for each record numbered above after. For a damaged record
// it passes only the number and an error.
func (r *Reader) Audit(after uint64, fn func(*AuditRow, error) error) error {
	it, err := r.Iter(r.NumberKey(nil, tabAudit, after+1), machine.Upper(r.TableKey(nil, tabAudit)))
	if err != nil {
		return err
	}
	return machine.ScanIter(it, func(key, v []byte) (bool, error) {
		k := key[machine.PrefixLen+1:]
		if len(k) != 8 {
			return false, machine.Corrupt("audit key")
		}
		row := AuditRow{Seq: binary.BigEndian.Uint64(k)}
		if bad := row.decode(bytes.Clone(v)); bad != nil {
			return true, fn(&AuditRow{Seq: row.Seq}, bad)
		}
		return true, fn(&row, nil)
	})
}

// AuditFault is a place where the audit log was altered or damaged.
type AuditFault struct {
	Seq  uint64 // the record, or the first one that is missing
	What string
}

func (f AuditFault) String() string { return fmt.Sprintf("record %d %s", f.Seq, f.What) }

// VerifyAudit reads the whole audit log, follows its chain from the checkpoint
// to the end, and calls fn for each record that can be read. It returns at most
// machine.MaxProblems faults.
func (r *Reader) VerifyAudit(fn func(*AuditRow) error) (faults []AuditFault, err error) {
	head, err := r.AuditHead()
	if err != nil {
		return nil, err
	}
	chain := auditChain{head: head, lastSeq: head.Base, lastHash: head.BaseHash, isHashKnown: true}
	err = r.Audit(0, func(row *AuditRow, bad error) error {
		chain.records++
		if bad != nil {
			chain.skipUnreadable(row.Seq)
			return nil
		}
		if row.Seq <= head.Base {
			chain.addFault(row.Seq, "is there although it was dropped")
			return nil
		}
		chain.followRecord(row)
		return fn(row)
	})
	if err != nil {
		return chain.faults, err
	}
	chain.checkEnd()
	return chain.faults, nil
}

// auditChain is the state of a walk along the audit log, in which each record's hash must follow
// from that of the record before it.
type auditChain struct {
	head        AuditHead
	lastSeq     uint64
	lastHash    AuditHash
	isHashKnown bool   // false if the record lastSeq could not be read
	records     uint64 // seen so far
	faults      []AuditFault
}

func (c *auditChain) addFault(seq uint64, format string, args ...any) {
	if len(c.faults) < machine.MaxProblems {
		c.faults = append(c.faults, AuditFault{seq, fmt.Sprintf(format, args...)})
	}
}

// skipUnreadable moves past a damaged record. The hash of the next one then cannot be checked.
func (c *auditChain) skipUnreadable(seq uint64) {
	c.addFault(seq, "can not be read")
	c.lastSeq = seq
	c.isHashKnown = false
}

// followRecord checks that a record follows the last one, and moves on to it.
func (c *auditChain) followRecord(row *AuditRow) {
	expected := c.lastSeq + 1
	isMark := len(row.Sealed) == 0 // only a mark may skip numbers
	hasGap := row.Seq != expected && !isMark
	switch {
	case hasGap && row.Seq == expected+1:
		c.addFault(expected, "is missing")
	case hasGap:
		c.addFault(expected, "is missing, and all to %d", row.Seq-1)
	case c.isHashKnown && row.Follow(c.lastHash) != row.Hash:
		c.addFault(row.Seq, "does not follow from record %d: one of the two was changed", c.lastSeq)
	}
	c.lastSeq = row.Seq
	c.lastHash = row.Hash
	c.isHashKnown = true
}

// checkEnd checks that the walk has ended where the head says.
func (c *auditChain) checkEnd() {
	switch {
	case c.lastSeq < c.head.Seq:
		c.addFault(c.lastSeq+1, "is missing, and all to %d, the newest", c.head.Seq)
	case c.lastSeq > c.head.Seq:
		c.addFault(c.lastSeq, "is beyond the end of the log, which is %d", c.head.Seq)
	case c.isHashKnown && c.lastHash != c.head.Hash:
		c.addFault(c.lastSeq, "is not the one that the log ended with")
	}
	if len(c.faults) == 0 && c.records != c.head.Records {
		c.addFault(c.lastSeq, "is the newest of %d, not of %d", c.records, c.head.Records)
	}
}

// checkAudit checks rule 7.
func (c *checker) checkAudit(r *Reader) error {
	faults, err := r.VerifyAudit(func(*AuditRow) error { return c.Context.Err() })
	for _, f := range faults {
		c.Add(7, "audit log: %s", f)
	}
	return err
}
