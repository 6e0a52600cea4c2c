package state

import (
	"encoding/binary"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/machine"
)

// maxLessons is the number of lessons that a group keeps. A new one replaces the oldest.
const maxLessons = 1 << 16

func encodeLesson(b []byte, l mailstore.Lesson) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, uint64(l.Account))
	b = append(b, l.Content[:]...)
	return machine.PutBool(b, l.Junk)
}

// decodeLesson decodes a row. number is the key without its table.
func decodeLesson(number, v []byte) (l mailstore.Lesson, err error) {
	if len(number) != 8 {
		return l, machine.Corrupt("lesson key")
	}
	d := machine.Decode(v)
	l.Number = binary.BigEndian.Uint64(number)
	l.Account = mailstore.AccountID(d.Uint())
	l.Content = mailstore.ContentID(d.Hash())
	l.Junk = d.Bool()
	return l, d.Done("lesson")
}

// recordLessons records a lesson for each message that is copied or moved into Junk, or out of
// Junk to another mailbox than Trash.
func (m *Mail) recordLessons(t *machine.Tx, a mailstore.AccountID, from, to mailstore.SpecialUse, rs []row) error {
	junk := to&mailstore.UseJunk != 0
	wasJunk := from&mailstore.UseJunk != 0
	if junk == wasJunk {
		return nil
	}
	if wasJunk && to&mailstore.UseTrash != 0 {
		return nil
	}

	table := m.TableKey(nil, tabLesson)
	it, err := t.Iter(table, machine.Upper(table))
	if err != nil {
		return err
	}
	var last mailstore.Lesson
	err = machine.ReadLast(it, func(k, v []byte) (err error) {
		last, err = decodeLesson(k[len(table):], v)
		return err
	})
	if err != nil {
		return err
	}

	for i := range rs {
		number := last.Number + 1 + uint64(i)
		t.Value = encodeLesson(t.Value[:0], mailstore.Lesson{Account: a, Content: rs[i].Content, Junk: junk})
		if _, err := t.Put(m.NumberKey(nil, tabLesson, number), machine.Absent, t.Value); err != nil {
			return err
		}
		if number <= maxLessons {
			continue
		}
		key := m.NumberKey(nil, tabLesson, number-maxLessons)
		old, _, err := t.Fetch(key, nil)
		if err != nil {
			return err
		}
		if err := t.Delete(key, old); err != nil {
			return err
		}
	}
	return nil
}

// ScanLessons calls fn for the lessons with a number above after, in their order.
func (r *Reader) ScanLessons(after uint64, fn func(mailstore.Lesson)) error {
	it, err := r.Iter(append(r.NumberKey(nil, tabLesson, after), 0), machine.Upper(r.TableKey(nil, tabLesson)))
	if err != nil {
		return err
	}
	return machine.ScanIter(it, func(k, v []byte) (more bool, err error) {
		l, err := decodeLesson(k[machine.PrefixLen+1:], v)
		if err != nil {
			return false, err
		}
		fn(l)
		return true, nil
	})
}

// Known reports whether an entry of the queue or its history names a recipient of the account's own mail.
func (r *Reader) Known(a mailstore.AccountID, recipient mailstore.Hash) (bool, error) {
	var k knownRow
	_, err := r.Get(r.HashKey(nil, tabKnown, a, recipient[:]), k.decode)
	return k.entries > 0, err
}

// checkLessons checks rule 20.
func (c *checker) checkLessons() error {
	var last, n uint64
	err := c.Scan(c.TableKey(nil, tabLesson), func(k, v []byte) error {
		l, err := decodeLesson(k, v)
		if err != nil {
			return err
		}
		c.Want(20, n == 0 || l.Number == last+1, "lesson %d follows lesson %d", l.Number, last)
		last = l.Number
		n++
		return nil
	})
	if err != nil {
		return err
	}
	c.Want(20, n == min(last, maxLessons), "%d lessons are kept of %d", n, last)
	return nil
}
