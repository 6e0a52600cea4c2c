package state

import (
	"bytes"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// OffloadRow says whether a group accepts Offload, and sums up its offloaded bodies.
type OffloadRow struct {
	Generation uint64 // copied from the directory by SetOffload; apply reads only its own group (R15)
	Open       bool
	// Recalls counts the Recall commands. A body's other objects became garbage while it was
	// offloaded, so an upload from before a Recall must not count afterwards.
	Recalls       uint64
	Bodies, Bytes uint64
	// LastExcerpt is the number of the latest excerpt. Bodies leave by account and age, so these
	// numbers put the excerpts of one list close together, and new ones at the end of their table.
	LastExcerpt uint64
}

func (o *OffloadRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, o.Generation)
	b = machine.PutBool(b, o.Open)
	b = machine.PutUint(b, o.Recalls)
	b = machine.PutUint(b, o.Bodies)
	b = machine.PutUint(b, o.Bytes)
	return machine.PutUint(b, o.LastExcerpt)
}

func (o *OffloadRow) decode(v []byte) error {
	d := machine.Decode(v)
	*o = OffloadRow{Generation: d.Uint(), Open: d.Bool(), Recalls: d.Uint(), Bodies: d.Uint(), Bytes: d.Uint()}
	o.LastExcerpt = d.Uint()
	return d.Done("offload")
}

func (o *OffloadRow) removeBody(size uint32) {
	o.Bodies--
	o.Bytes -= uint64(size)
}

// Offload returns the group's row, which is zero if the group never had a bucket.
func (r *Reader) Offload() (row OffloadRow, err error) {
	_, err = r.Get(r.TableKey(nil, tabOffload), row.decode)
	return row, err
}

// editOffload applies edit to the group's row, and writes the row if it changed.
func (m *Mail) editOffload(t *machine.Tx, edit func(*OffloadRow) error) error {
	var row OffloadRow
	key := m.TableKey(nil, tabOffload)
	old, _, err := t.Fetch(key, row.decode)
	if err != nil {
		return err
	}
	before := row
	if err := edit(&row); err != nil {
		return err
	}
	if row == before {
		return nil
	}
	_, err = t.Put(key, old, row.encode(nil))
	return err
}

// editBody applies edit to a body's row, if there is one, and writes the row if it changed.
// It keeps the sums of o, and deletes the excerpt of a body that is no longer offloaded.
func (m *Mail) editBody(t *machine.Tx, o *OffloadRow, id []byte, edit func(*bodyRow)) (found bool, err error) {
	var row bodyRow
	key := m.IDKey(nil, tabBody, id)
	old, found, err := t.Fetch(key, row.decode)
	if err != nil || !found {
		return false, err
	}
	before := row
	edit(&row)
	if row == before {
		return true, nil
	}
	if before.suffix != 0 {
		o.removeBody(row.size)
		if err := m.deleteExcerpt(t, before.excerpt); err != nil {
			return false, err
		}
	}
	if row.suffix != 0 {
		o.Bodies++
		o.Bytes += uint64(row.size)
		m.dead = append(m.dead, cluster.BodyID(id))
	}
	_, err = t.Put(key, old, row.encode(nil))
	return true, err
}

// setOffload opens or closes the group for Offload, if the command has a newer generation.
func (m *Mail) setOffload(t *machine.Tx, c *pb.SetOffload) (*pb.Result, error) {
	res := machine.Code(pb.Code_CONFLICT)
	return res, m.editOffload(t, func(o *OffloadRow) error {
		if c.Generation > o.Generation {
			o.Generation = c.Generation
			o.Open = c.Open
			res.Code = pb.Code_OK
		}
		return nil
	})
}

// offloadBodies gives bodies their suffix. A content row that still exists proves that the body's
// row has existed since the upload, so no sweep took the object for garbage. Apply refuses an
// outdated upload (O4).
func (m *Mail) offloadBodies(t *machine.Tx, c *pb.Offload) (*pb.Result, error) {
	res := machine.Code(pb.Code_OK)
	return res, m.editOffload(t, func(o *OffloadRow) error {
		if !o.Open || o.Generation != c.Generation || o.Recalls != c.Recalls {
			res.Code = pb.Code_CONFLICT
			return nil
		}
		for _, it := range c.Items {
			if err := m.offloadBody(t, o, it); err != nil {
				return err
			}
		}
		return nil
	})
}

// offloadBody gives a local body its suffix and its excerpt, if the item's content still refers to it.
func (m *Mail) offloadBody(t *machine.Tx, o *OffloadRow, it *pb.Offload_Item) error {
	var content ContentRow
	found, err := t.Get(m.HashKey(nil, tabContent, mailstore.AccountID(it.Account), it.Content), content.decode)
	if err != nil {
		return err
	}
	if !found || content.Body.ID != cluster.BodyID(it.Body) {
		return nil
	}
	var excerpt uint64
	_, err = m.editBody(t, o, it.Body, func(b *bodyRow) {
		if b.suffix != 0 || b.lost {
			return
		}
		if len(it.Excerpt) > 0 {
			o.LastExcerpt++
			excerpt = o.LastExcerpt
		}
		b.suffix = it.Suffix
		b.excerpt = excerpt
	})
	if err != nil || excerpt == 0 {
		return err
	}
	_, err = t.Put(m.NumberKey(nil, tabExcerpt, excerpt), machine.Absent, it.Excerpt)
	return err
}

// deleteExcerpt deletes the excerpt with a number. The number 0 stands for none.
func (m *Mail) deleteExcerpt(t *machine.Tx, number uint64) error {
	if number == 0 {
		return nil
	}
	key := m.NumberKey(nil, tabExcerpt, number)
	old, found, err := t.Fetch(key, nil)
	if err != nil {
		return err
	}
	if !found {
		return machine.Corrupt("offloaded body without its excerpt")
	}
	return t.Delete(key, old)
}

// Excerpt returns the beginning of an offloaded body as it is sealed, so that a list of messages
// needs no bucket (O12). It returns nil if the applied state has none, as for a body that is not
// offloaded.
func (m *Mail) Excerpt(id cluster.BodyID) (excerpt []byte, err error) {
	var row bodyRow
	_, err = m.db.Get(m.IDKey(nil, tabBody, id[:]), row.decode)
	if err != nil || row.excerpt == 0 {
		return nil, err
	}
	// No number is used twice, so the row belongs to this body, or has been deleted meanwhile.
	_, err = m.db.Get(m.NumberKey(nil, tabExcerpt, row.excerpt), func(v []byte) error {
		excerpt = bytes.Clone(v)
		return nil
	})
	return excerpt, err
}

// recallBodies makes offloaded or lost bodies local again.
func (m *Mail) recallBodies(t *machine.Tx, c *pb.Recall) (*pb.Result, error) {
	return machine.Code(pb.Code_OK), m.editOffload(t, func(o *OffloadRow) error {
		o.Recalls++
		makeLocal := func(b *bodyRow) {
			b.suffix = 0
			b.lost = false
		}
		for _, id := range c.Bodies {
			if _, err := m.editBody(t, o, id, makeLocal); err != nil {
				return err
			}
		}
		return nil
	})
}

// markBodyLost records that no member has a body, so that nodes stop waiting for it. One lost body
// must not stop replication (R9). Its messages stay.
func (m *Mail) markBodyLost(t *machine.Tx, c *pb.BodyLost) (*pb.Result, error) {
	res := machine.Code(pb.Code_OK)
	return res, m.editOffload(t, func(o *OffloadRow) error {
		found, err := m.editBody(t, o, c.Body, func(b *bodyRow) {
			if c.Suffix != 0 && c.Suffix != b.suffix {
				res.Code = pb.Code_CONFLICT
			} else {
				b.suffix = 0
				b.lost = true
			}
		})
		if err != nil {
			return err
		}
		if !found {
			res.Code = pb.Code_NO_SUCH
		}
		return nil
	})
}
