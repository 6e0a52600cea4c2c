package machine

import (
	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
)

// isExpired reports whether an operation first tried at machine time first may have been executed
// and forgotten since. Whatever was executed after the newest forgotten operation is still
// remembered, so an unknown operation that began later was never executed. Apply refuses a command
// whose id may have expired (R13), with half the window as a further margin.
func (m *Machine) isExpired(first uint64) bool {
	if m.clock.forgotten > 0 && first <= m.clock.forgotten {
		return true
	}
	return first > 0 && first+opWindow/2 < m.clock.time
}

// isDue reports whether the operation that a command must follow, if any, has ended with OK.
func (m *Machine) isDue(t *Tx, c *pb.Command) (bool, error) {
	if len(c.After) == 0 {
		return true, nil
	}
	succeeded := false
	_, err := t.Get(m.IDKey(nil, tabOp, c.After), func(v []byte) error {
		var o opRow
		if err := o.decode(v); err != nil {
			return err
		}
		res, err := command.DecodeResult(o.result)
		if err != nil {
			return err
		}
		succeeded = res.Code == pb.Code_OK
		return nil
	})
	return succeeded, err
}

// recordOperation remembers the result of an operation, and its age.
func (m *Machine) recordOperation(t *Tx, e *cluster.Entry, result []byte) error {
	t.Key = m.IDKey(t.Key[:0], tabOp, e.Op[:])
	t.Value = (&opRow{e.Index, result}).encode(t.Value[:0])
	if _, err := t.Put(t.Key, Absent, t.Value); err != nil {
		return err
	}
	if m.clock.firstOp == 0 {
		m.clock.firstOp = m.clock.commands
	}
	t.Key = m.NumberKey(t.Key[:0], tabOpAge, m.clock.commands)
	t.Value = (&opAgeRow{e.Op, m.clock.time}).encode(t.Value[:0])
	_, err := t.Put(t.Key, Absent, t.Value)
	return err
}

// Forget drops up to limit operations that are old both by time and by count,
// and reports whether there are more such.
func (m *Machine) Forget(t *Tx, limit int) (more bool, err error) {
	c := &m.clock
	for n := 0; c.firstOp != 0 && c.firstOp+opCommands <= c.commands; n++ {
		if m.head != 0 && m.head+opWindow > c.time {
			return false, nil
		}
		if n == limit {
			return true, nil
		}
		key := m.NumberKey(nil, tabOpAge, c.firstOp)
		var row opAgeRow
		s, found, err := t.Fetch(key, row.decode)
		if err != nil {
			return false, err
		}
		if !found { // a command without an operation id
			c.firstOp++
			continue
		}
		m.head = row.time
		if row.time+opWindow > c.time {
			return false, nil
		}
		if err := t.Delete(key, s); err != nil {
			return false, err
		}
		if err := m.forgetOp(t, row.op); err != nil {
			return false, err
		}
		c.forgotten = max(c.forgotten, row.time)
		c.firstOp++
		m.head = 0
	}
	return false, nil
}

// FindHead reads the time of the oldest remembered operation, unless it is cached.
func (m *Machine) FindHead(t *Tx) error {
	if m.head != 0 || m.clock.firstOp == 0 {
		return nil
	}
	var row opAgeRow
	_, err := t.Get(m.NumberKey(nil, tabOpAge, m.clock.firstOp), row.decode)
	m.head = row.time
	return err
}

func (m *Machine) forgetOp(t *Tx, op cluster.OpID) error {
	key := m.IDKey(nil, tabOp, op[:])
	s, found, err := t.Fetch(key, nil)
	if err != nil {
		return err
	}
	if !found {
		return Corrupt("operation age without operation")
	}
	return t.Delete(key, s)
}
