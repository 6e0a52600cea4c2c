package machine

import (
	"encoding/binary"

	"altmail.se/altmail/cluster"
)

func (c *clockRow) encode(b []byte) []byte {
	b = append(b, RowVersion)
	b = PutUint(b, c.time)
	b = PutUint(b, c.commands)
	b = PutUint(b, c.forgotten)
	b = PutUint(b, c.firstOp)
	return PutUint(b, uint64(c.level))
}

func (c *clockRow) decode(v []byte) error {
	d := Decode(v)
	c.time = d.Uint()
	c.commands = d.Uint()
	c.forgotten = d.Uint()
	c.firstOp = d.Uint()
	c.level = d.Uint32()
	return d.Done("clock")
}

func (o *opRow) encode(b []byte) []byte {
	b = append(b, RowVersion)
	b = PutUint(b, o.index)
	return append(b, o.result...)
}

func (o *opRow) decode(v []byte) error {
	d := Decode(v)
	o.index = d.Uint()
	o.result = d.Rest
	if d.Bad {
		return Corrupt("operation")
	}
	return nil
}

func (o *opAgeRow) encode(b []byte) []byte {
	b = append(b, RowVersion)
	b = append(b, o.op[:]...)
	return PutUint(b, o.time)
}

func (o *opAgeRow) decode(v []byte) error {
	d := Decode(v)
	copy(o.op[:], d.Take(len(o.op)))
	o.time = d.Uint()
	return d.Done("operation age")
}

func (a *appliedRow) encode(b []byte) []byte {
	b = append(b, RowVersion)
	b = binary.BigEndian.AppendUint64(b, a.index)
	b = binary.BigEndian.AppendUint64(b, a.term)
	d := a.sum.digest()
	return append(b, d[:]...)
}

func (a *appliedRow) decode(v []byte) error {
	d := Decode(v)
	if f := d.Take(16); f != nil {
		a.index = binary.BigEndian.Uint64(f)
		a.term = binary.BigEndian.Uint64(f[8:])
	}
	if f := d.Take(16); f != nil {
		a.sum = Sum{binary.BigEndian.Uint64(f), binary.BigEndian.Uint64(f[8:])}
	}
	return d.Done("applied index")
}

// clockRow holds a group's time and its command and operation counters.
type clockRow struct {
	time      uint64 // greatest entry time, ms
	commands  uint64 // commands executed
	forgotten uint64 // time of the newest operation whose id was forgotten
	firstOp   uint64 // sequence of the oldest remembered operation
	level     uint32
}

// opRow remembers an operation: where it was executed and what it answered.
type opRow struct {
	index  uint64
	result []byte
}

// opAgeRow orders operations by age, so that they are forgotten in order.
type opAgeRow struct {
	op   cluster.OpID
	time uint64 // ms
}

// appliedRow holds the group's applied position. It is the only row outside the
// digest.
type appliedRow struct {
	index, term uint64
	sum         Sum
}
