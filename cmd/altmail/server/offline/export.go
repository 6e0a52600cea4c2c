package offline

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"slices"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/wire"
)

const (
	// A report carries this many bytes of the newest entries, and of their bodies. Survivors mostly
	// differ by less, and then need no export.
	reportEntryBytes = 4 << 20
	reportBodyBytes  = 8 << 20
	// frameBytes is the usual size of a frame of rows, entries or ids.
	frameBytes = 1 << 20
)

// Export writes a bundle with all that this node holds and the recipient lacks. Without a recipient,
// it writes the bundle of a report, which has only the newest entries and their bodies. The node can
// still run in its cluster afterwards.
func (r *Recovery) Export(out io.Writer, recipient *Survivor) (err error) {
	sealed, err := sealBundle(r.Ring, out)
	if err != nil {
		return err
	}
	o, err := openStores(r.Config, r.Ring, r.Was.Groups)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, o.close()) }()
	self := Survivor{
		Cluster: r.Was.Cluster,
		Node:    r.Was.Node,
		Name:    r.Was.Name,
		Root:    r.Ring.CurrentRoot(),
		Removed: r.Was.Removed,
	}
	for epoch := range r.Ring.Roots() {
		self.NewestRoot = max(self.NewestRoot, epoch)
	}
	for _, n := range r.Was.Peers {
		self.Members = append(self.Members, Peer{n.Name, n.Address})
	}
	if err := writeJSONFrame(sealed, frameNode, self); err != nil {
		return err
	}
	for _, g := range slices.Sorted(maps.Keys(o.machines)) {
		x := &exporter{stores: o, out: sealed, group: g}
		if recipient != nil {
			x.recipient = recipient.findReplica(g)
		}
		if err := group.Inspect(r.options(o, g), x.writeReplica); err != nil {
			return err
		}
	}
	if err := wire.Write(sealed, wire.KindEnd); err != nil {
		return err
	}
	return sealed.Close()
}

func writeJSONFrame(out io.Writer, kind wire.Kind, value any) error {
	payload, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return wire.Write(out, kind, payload)
}

// exporter writes the frames of one group.
type exporter struct {
	*stores
	out       io.Writer
	group     cluster.GroupID
	recipient *replica // nil for a report
	log       group.StoppedReplica
}

func describeReplica(log group.StoppedReplica) GroupReport {
	report := GroupReport{
		Group:     uint32(log.Group),
		Applied:   log.Applied,
		Index:     log.Index,
		Term:      log.Term,
		Heard:     log.Heard.UTC(),
		Changed:   log.Changed.UTC(),
		StateLost: log.First > log.Applied+1,
	}
	if log.Damaged != nil {
		report.Damaged = log.Damaged.Error()
	}
	return report
}

func (x *exporter) writeReplica(log group.StoppedReplica) error {
	x.log = log
	needed, err := x.listNeeded()
	if err != nil {
		return err
	}
	keys := x.bodies.ListKeys(x.group)
	held := make(bodySet, len(keys))
	for i := range keys {
		held[i] = shortenID(keys[i][:])
	}
	held = sortSet(held)
	report := describeReplica(log)
	report.Missing = len(needed.subtract(held))
	if err := writeJSONFrame(x.out, frameGroup, report); err != nil {
		return err
	}

	if x.recipient == nil {
		keys, err = x.writeLogEnd()
	} else {
		keys = slices.DeleteFunc(keys, func(k [16]byte) bool { return x.recipient.held.contains(shortenID(k[:])) })
		err = x.writeDifference(report)
	}
	if err != nil {
		return err
	}
	damaged, err := x.writeBodies(keys)
	if err != nil {
		return err
	}
	return writeInventory(x.out, held.subtract(damaged), needed)
}

// listNeeded returns the local bodies of the state, and those of the entries that follow it.
func (x *exporter) listNeeded() (needed bodySet, err error) {
	for ref, err := range x.states.Live(x.group)(cluster.BodyID{}) {
		if err != nil {
			return nil, err
		}
		needed = append(needed, shortenID(ref.ID[:]))
	}
	for i := max(x.log.First, x.log.Applied+1); i <= x.log.Index; i++ {
		e, err := x.log.ReadEntry(i)
		if err != nil {
			return nil, err
		}
		for _, ref := range e.Bodies {
			needed = append(needed, shortenID(ref.ID[:]))
		}
	}
	return sortSet(needed), nil
}

// writeLogEnd writes the entries that fit into a report, and returns those of their bodies that fit.
func (x *exporter) writeLogEnd() (keys [][16]byte, err error) {
	entryRoom := reportEntryBytes / len(x.machines)
	bodyRoom := reportBodyBytes / max(len(x.machines)-1, 1)
	from := x.log.Index + 1
	for from > x.log.First && entryRoom > 0 {
		from--
		e, err := x.log.ReadEntry(from)
		if err != nil {
			return nil, err
		}
		entryRoom -= len(wire.AppendEntry(nil, &e))
		for _, ref := range e.Bodies {
			if int(ref.Size) <= bodyRoom && x.bodies.Has(x.group, ref.ID) {
				bodyRoom -= int(ref.Size)
				keys = append(keys, [16]byte(ref.ID[:]))
			}
		}
	}
	return keys, x.writeEntries(from)
}

// writeDifference writes what brings the recipient's state to the end of this log, if that is newer.
func (x *exporter) writeDifference(own GroupReport) error {
	switch {
	case !own.locateEnd().isAfter(x.recipient.locateUsableEnd()):
		return nil
	case x.log.First <= x.recipient.Applied+1 || own.StateLost:
		// One entry overlaps, so that the recipient can recognize another history.
		return x.writeEntries(max(x.log.First, x.recipient.Applied))
	}
	if err := x.writeState(); err != nil {
		return err
	}
	return x.writeEntries(x.log.Applied + 1)
}

func (x *exporter) writeState() (err error) {
	view, err := x.machines[x.group].View()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, view.Close()) }()
	index, term := view.Index()
	head := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, index), term)
	if err := wire.Write(x.out, frameState, head); err != nil {
		return err
	}
	var block, after []byte
	for done := false; !done; {
		block, after, done, err = view.Read(after, frameBytes)
		if err != nil {
			return err
		}
		if err := wire.Write(x.out, frameRows, block); err != nil {
			return err
		}
	}
	digest := view.Digest()
	return wire.Write(x.out, frameDigest, digest[:])
}

// writeEntries writes the log from an index to its end.
func (x *exporter) writeEntries(from uint64) error {
	var payload []byte
	for i := from; i <= x.log.Index; i++ {
		e, err := x.log.ReadEntry(i)
		if err != nil {
			return err
		}
		payload = wire.AppendEntry(payload, &e)
		if len(payload) < frameBytes && i < x.log.Index {
			continue
		}
		if err := wire.Write(x.out, frameEntries, payload); err != nil {
			return err
		}
		payload = payload[:0]
	}
	return nil
}

// writeBodies writes the bodies that are intact, and returns the others.
func (x *exporter) writeBodies(keys [][16]byte) (damaged bodySet, err error) {
	for _, k := range keys {
		data, err := x.bodies.ReadByKey(x.group, k)
		if errors.Is(err, mailstore.ErrDamaged) {
			damaged = append(damaged, shortenID(k[:]))
			continue
		}
		if err != nil {
			return nil, err
		}
		if err := wire.Write(x.out, frameBody, data); err != nil {
			return nil, err
		}
	}
	return sortSet(damaged), nil
}

// writeInventory writes two sets that are mostly equal, and names each body once.
func writeInventory(out io.Writer, held, needed bodySet) error {
	spare := held.subtract(needed)
	if err := writeSet(out, frameUsed, held.subtract(spare)); err != nil {
		return err
	}
	if err := writeSet(out, frameSpare, spare); err != nil {
		return err
	}
	return writeSet(out, frameLacking, needed.subtract(held))
}

func writeSet(out io.Writer, kind wire.Kind, set bodySet) error {
	for piece := range slices.Chunk(set, frameBytes/8) {
		var payload []byte
		for _, id := range piece {
			payload = binary.BigEndian.AppendUint64(payload, id)
		}
		if err := wire.Write(out, kind, payload); err != nil {
			return err
		}
	}
	return nil
}
