package state

import (
	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// openHandoff keeps commands for other groups, and a reference to their body, until closeHandoff.
func (m *Mail) openHandoff(t *machine.Tx, c *pb.OpenHandoff) (*pb.Result, error) {
	key := m.IDKey(nil, tabHandoff, c.Id)
	found, err := t.Get(key, nil)
	if err != nil {
		return nil, err
	}
	if found {
		return machine.Code(pb.Code_EXISTS), nil
	}
	h := HandoffRow{Time: m.EntryTime(), Body: cluster.BodyRef{ID: mailstore.BodyID(c.Body), Size: c.BodySize}}
	for _, it := range c.Items {
		h.Items = append(h.Items, HandoffItem{
			Group:   cluster.GroupID(it.Group),
			Op:      cluster.OpID(it.Op),
			Command: it.Command,
		})
	}
	if err := m.refBody(t, h.Body.ID, h.Body.Size); err != nil {
		return nil, err
	}
	_, err = t.Put(key, machine.Absent, h.encode(nil))
	return machine.Code(pb.Code_OK), err
}

// closeHandoff removes a handoff and releases its body.
func (m *Mail) closeHandoff(t *machine.Tx, c *pb.CloseHandoff) (*pb.Result, error) {
	key := m.IDKey(nil, tabHandoff, c.Id)
	var h HandoffRow
	old, found, err := t.Fetch(key, h.decode)
	if err != nil {
		return nil, err
	}
	if !found {
		return machine.Code(pb.Code_NO_SUCH), nil
	}
	if err := t.Delete(key, old); err != nil {
		return nil, err
	}
	return machine.Code(pb.Code_OK), m.unrefBody(t, h.Body.ID)
}
