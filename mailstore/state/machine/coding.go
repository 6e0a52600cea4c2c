package machine

import (
	"encoding/binary"
	"errors"
	"fmt"

	"altmail.se/altmail/mailstore"
)

// ErrCorrupt means that a row is invalid.
var ErrCorrupt = errors.New("damaged row in the state")

// Corrupt returns an ErrCorrupt that names the invalid row.
func Corrupt(what string) error { return fmt.Errorf("%w: %s", ErrCorrupt, what) }

// RowVersion begins every row that has more than one field. Rows of another
// version are written only above the feature level that introduces it.
const RowVersion = 1

// Decoder reads the fields of a row. The first failure sticks.
type Decoder struct {
	Rest []byte
	Bad  bool
}

// Decode returns a decoder for the fields after a row's version.
func Decode(b []byte) Decoder {
	d := Decoder{Rest: b}
	if d.Byte() != RowVersion {
		d.Bad = true
	}
	return d
}

// Fail marks the row as invalid.
func (d *Decoder) Fail() {
	d.Bad = true
	d.Rest = nil
}

// Byte reads one byte.
func (d *Decoder) Byte() byte {
	if len(d.Rest) < 1 {
		d.Fail()
		return 0
	}
	c := d.Rest[0]
	d.Rest = d.Rest[1:]
	return c
}

// Uint reads a varint in its only, shortest form: equal rows must be equal
// bytes, or digests would differ.
func (d *Decoder) Uint() uint64 {
	v, n := binary.Uvarint(d.Rest)
	if n <= 0 || (n > 1 && d.Rest[n-1] == 0) {
		d.Fail()
		return 0
	}
	d.Rest = d.Rest[n:]
	return v
}

// Uint32 reads a varint of at most 32 bits.
func (d *Decoder) Uint32() uint32 {
	v := d.Uint()
	if v > 1<<32-1 {
		d.Fail()
		return 0
	}
	return uint32(v)
}

// Int reads a zigzag varint.
func (d *Decoder) Int() int64 {
	u := d.Uint()
	return int64(u>>1) ^ -int64(u&1)
}

// Bool reads a byte that is 0 or 1.
func (d *Decoder) Bool() bool {
	c := d.Byte()
	if c > 1 {
		d.Fail()
	}
	return c == 1
}

// Take reads n bytes, which alias the row.
func (d *Decoder) Take(n int) []byte {
	if n < 0 || n > len(d.Rest) {
		d.Fail()
		return nil
	}
	v := d.Rest[:n:n]
	d.Rest = d.Rest[n:]
	return v
}

// Bytes reads a length and that many bytes, which alias the row.
func (d *Decoder) Bytes() []byte {
	n := d.Uint()
	if n > uint64(len(d.Rest)) {
		d.Fail()
		return nil
	}
	return d.Take(int(n))
}

// Hash reads a hash.
func (d *Decoder) Hash() (h mailstore.Hash) {
	copy(h[:], d.Take(len(h)))
	return h
}

// ContentID reads a content id.
func (d *Decoder) ContentID() (c mailstore.ContentID) {
	copy(c[:], d.Take(len(c)))
	return c
}

// Done returns an error if a field was invalid or bytes are left.
func (d *Decoder) Done(what string) error {
	if d.Bad || len(d.Rest) != 0 {
		return Corrupt(what)
	}
	return nil
}

// PutUint appends a varint.
func PutUint(b []byte, v uint64) []byte { return binary.AppendUvarint(b, v) }

// PutInt appends a zigzag varint.
func PutInt(b []byte, v int64) []byte { return binary.AppendUvarint(b, uint64(v)<<1^uint64(v>>63)) }

// PutBool appends 0 or 1.
func PutBool(b []byte, v bool) []byte {
	if v {
		return append(b, 1)
	}
	return append(b, 0)
}

// PutBytes appends the length of v and v.
func PutBytes(b, v []byte) []byte { return append(PutUint(b, uint64(len(v))), v...) }
