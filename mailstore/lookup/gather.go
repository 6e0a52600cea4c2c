package lookup

import (
	"errors"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state"
)

// Gathered holds the sealed contents of some messages. They are read in one pass under
// a view and decrypted after it is closed. Open may be called concurrently.
type Gathered struct {
	a     *Account
	rows  []gathered
	arena []byte
}

// gathered is a content; its wrapped key and its summary follow each other in
// the arena.
type gathered struct {
	id      mailstore.ContentID
	body    cluster.BodyRef
	size    uint32
	off     uint32
	wrapped uint32 // length
	sealed  uint32 // length
	how     gatheredHow
}

type gatheredHow uint8

const (
	gatherGone gatheredHow = iota // the zero value: no such content
	gatherHere
	gatherLate // over the size limit; read when it is opened
)

// maxGathered bounds the bytes of one Gathered. Ordinary summaries take a KiB; those
// of huge headers are read one at a time instead.
const maxGathered = 2 << 20

// Gather reads the contents with these ids, in any order, into g, whose memory
// it uses again.
func (v *View) Gather(g *Gathered, ids []mailstore.ContentID) error {
	g.a = v.a
	g.arena = g.arena[:0]
	if cap(g.rows) < len(ids) {
		g.rows = make([]gathered, len(ids))
	}
	g.rows = g.rows[:len(ids)]
	clear(g.rows)
	if _, err := v.readAccountRow(); err != nil {
		return err
	}
	return v.r.Contents(v.a.id, ids, func(i int, row *state.ContentRow) error {
		r := &g.rows[i]
		r.id = row.ID
		if len(g.arena)+len(row.WrappedKey)+len(row.Summary) > maxGathered {
			r.how = gatherLate
			return nil
		}
		r.body = row.Body
		r.size = row.Size
		r.how = gatherHere
		r.off = uint32(len(g.arena))
		r.wrapped = uint32(len(row.WrappedKey))
		r.sealed = uint32(len(row.Summary))
		g.arena = append(g.arena, row.WrappedKey...)
		g.arena = append(g.arena, row.Summary...)
		return nil
	})
}

// Open decrypts the i-th content into c, reusing c's memory. ok is false if the
// content is gone.
func (g *Gathered) Open(i int, c *Content) (ok bool, err error) {
	r := &g.rows[i]
	switch r.how {
	case gatherGone:
		return false, nil
	case gatherLate:
		v := g.a.Read()
		defer v.Close()
		late, err := v.Content(r.id)
		if errors.Is(err, mailstore.ErrExpunged) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
		*c = *late
		return true, nil
	}
	wrapped := g.arena[r.off : r.off+r.wrapped]
	sealed := g.arena[r.off+r.wrapped : r.off+r.wrapped+r.sealed]
	return true, c.open(g.a.keys, r.id, r.body, r.size, wrapped, sealed)
}
