package directory

import (
	"bytes"
	"encoding/binary"
	"slices"

	"altmail.se/altmail/cluster"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

func (m *Machine) groupKey(g uint32) []byte {
	return binary.BigEndian.AppendUint32(m.TableKey(nil, tabGroup), g)
}

func (m *Machine) putGroup(t *machine.Tx, c *pb.PutGroup) (*pb.Result, error) {
	key := m.groupKey(c.Group)
	old, found, err := t.Fetch(key, nil)
	if err != nil {
		return nil, err
	}
	if found && c.ExpectNew {
		return machine.Code(pb.Code_EXISTS), nil
	}
	// A voter that has gone meanwhile could leave the group without a majority.
	for _, id := range c.Voters {
		var n NodeRow
		_, member, err := t.Fetch(m.IDKey(nil, tabNode, id), func(v []byte) error { return n.decode(bytes.Clone(v)) })
		if err != nil {
			return nil, err
		}
		if !member || n.Leaving {
			return machine.Code(pb.Code_CONFLICT), nil
		}
	}
	_, err = t.Put(key, old, slices.Concat(c.Voters...))
	return machine.Code(pb.Code_OK), err
}

func (m *Machine) isForming(t *machine.Tx, g uint32) (forming bool, err error) {
	_, _, err = t.Fetch(m.groupKey(g), func(v []byte) error {
		forming = len(v) > 0
		return nil
	})
	return forming, err
}

// Groups returns the mail groups that are ready for accounts, in order.
func (r *Reader) Groups() (ready []cluster.GroupID, err error) {
	err = r.scanGroups(func(g cluster.GroupID, voters []cluster.NodeID) {
		if voters == nil {
			ready = append(ready, g)
		}
	})
	return ready, err
}

// FormingGroups returns the mail groups that are being added, with the voters of their first
// configuration.
func (r *Reader) FormingGroups() (map[cluster.GroupID][]cluster.NodeID, error) {
	forming := map[cluster.GroupID][]cluster.NodeID{}
	err := r.scanGroups(func(g cluster.GroupID, voters []cluster.NodeID) {
		if voters != nil {
			forming[g] = voters
		}
	})
	return forming, err
}

func (r *Reader) scanGroups(fn func(g cluster.GroupID, voters []cluster.NodeID)) error {
	const idLen = len(cluster.NodeID{})
	return r.Scan(r.TableKey(nil, tabGroup), func(k, v []byte) error {
		if len(k) != 4 || len(v)%idLen != 0 {
			return machine.Corrupt("group row")
		}
		var voters []cluster.NodeID
		for id := range slices.Chunk(v, idLen) {
			voters = append(voters, cluster.NodeID(id))
		}
		fn(cluster.GroupID(binary.BigEndian.Uint32(k)), voters)
		return nil
	})
}
