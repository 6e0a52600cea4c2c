package group

import (
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/logstore"
	"altmail.se/altmail/cluster/snapshot"
)

// Recovered is the result of Recover.
type Recovered struct {
	Index, Term uint64 // the marker: the group goes on after it
	// Unproven is the number of entries at the end of the log that were treated as
	// committed without proof.
	Unproven uint64
}

// Recover gives a new configuration to a group that has permanently lost its majority. The
// directory must not be in use. The whole local log counts as committed: it is applied, made
// durable, and replaced by a marker at its end or at the state's applied index, whichever is
// higher, so that no index is reused (R4). Acknowledged entries that never reached this node are
// lost. The caller must report that, start a new cluster incarnation and advance every counter
// before it serves (R23).
//
// Stream, Router and Fatal of the options are not used. It may be run again
// after a crash.
func Recover(o Options, members []Member) (rec Recovered, err error) {
	var conf raft.Configuration
	voters := 0
	for _, m := range members {
		s := raft.Server{Suffrage: raft.Nonvoter, ID: raft.ServerID(ServerName(m.Node, m.Incarnation))}
		s.Address = raft.ServerAddress(s.ID)
		if m.Voter {
			s.Suffrage = raft.Voter
			voters++
		}
		conf.Servers = append(conf.Servers, s)
	}
	if voters == 0 {
		return rec, fmt.Errorf("group %s: recover: %w: no voter", o.Group, cluster.ErrRefused)
	}
	err = withStoppedGroup(o, func(g *Group) error {
		rec, err = g.recoverWith(conf)
		return err
	})
	return rec, err
}

// recoverWith applies the whole log and replaces it by a marker with the configuration.
func (g *Group) recoverWith(conf raft.Configuration) (Recovered, error) {
	o := &g.o
	rec, err := g.applyRestOfLog(conf)
	if err != nil {
		return rec, err
	}
	if rec.Index == 0 {
		return rec, fmt.Errorf("group %s: recover: %w: there is nothing here", o.Group, cluster.ErrRefused)
	}

	durable, _, err := o.Machine.Sync()
	if err != nil {
		return rec, fmt.Errorf("group %s: recover: %w", o.Group, err)
	}
	if durable < rec.Index {
		return rec, fmt.Errorf("group %s: recover: the state is durable at %d of %d", o.Group, durable, rec.Index)
	}

	marker := snapshot.Marker{
		Index:              rec.Index,
		Term:               rec.Term,
		Configuration:      conf,
		ConfigurationIndex: rec.Index,
		Floor:              g.store.Term(),
		Taken:              time.Now(),
	}
	if err := g.snaps.Put(marker); err != nil {
		return rec, err
	}
	return rec, g.store.Empty()
}

// applyRestOfLog applies every entry after the state's applied index, committed or not.
func (g *Group) applyRestOfLog(conf raft.Configuration) (Recovered, error) {
	const batchSize = 256
	last, err := g.store.LastIndex()
	if err != nil {
		return Recovered{}, err
	}
	applied, term := g.o.Machine.Applied()
	rec := Recovered{Index: applied, Term: term}
	var batch []*raft.Log
	for i := applied + 1; i <= last; i++ {
		entry := new(raft.Log)
		if err := g.store.GetLog(i, entry); err != nil {
			return rec, err
		}
		rec.Index, rec.Term = entry.Index, entry.Term
		rec.Unproven++

		isForMachine := entry.Type == raft.LogCommand || entry.Type == raft.LogConfiguration
		if !isForMachine && i < last {
			continue
		}
		if !isForMachine {
			// The state must reach the end of the log, so the new configuration takes this place.
			entry.Type, entry.Data = raft.LogConfiguration, raft.EncodeConfiguration(conf)
		}
		batch = append(batch, entry)
		if len(batch) == batchSize || i == last {
			if err := g.fsm.applyEntries(batch, nil); err != nil {
				return rec, err
			}
			batch = batch[:0]
		}
	}
	return rec, nil
}

// StoppedReplica describes a stopped node's replica of a group.
type StoppedReplica struct {
	Group   cluster.GroupID
	Applied uint64 // index of the state on the disk
	// Index and Term are those of the newest entry: of two copies, the one with
	// the higher term, then the higher index, has more.
	Index, Term uint64
	// Heard is the time of the newest entry. A leader logs one per minute, so this is
	// the last contact with a leader, to within a minute.
	Heard time.Time
	// Changed is the time of the newest command in the log, or zero if the log has only
	// internal entries.
	Changed time.Time
	// Damaged is the reason why the log is unusable. Only the state remains then.
	Damaged error
	// First is the index of the oldest entry in the log, or Index+1 if there is none.
	First uint64

	store *logstore.Store
}

// ReadEntry returns an entry between First and Index. It works only during Inspect.
func (r StoppedReplica) ReadEntry(index uint64) (cluster.Entry, error) {
	var l raft.Log
	if err := r.store.GetLog(index, &l); err != nil {
		return cluster.Entry{}, fmt.Errorf("group %s: entry %d: %w", r.Group, index, err)
	}
	return entryOf(&l)
}

// Inspect calls visit with this node's replica of a group that lost its majority. The directory
// must not be in use. It takes the same options as Recover and changes no more than a
// normal start.
func Inspect(o Options, visit func(StoppedReplica) error) (err error) {
	o.Create, o.Bootstrap = false, false
	if err := o.checkLocal(); err != nil {
		return err
	}
	var broken error
	o.Fatal = func(err error) { broken = err }
	replica := StoppedReplica{Group: o.Group}
	replica.Applied, replica.Term = o.Machine.Applied()
	replica.Index = replica.Applied
	replica.First = replica.Index + 1
	if ms := o.Machine.Time(); ms > 0 {
		replica.Heard = time.UnixMilli(int64(ms))
	}
	g := newGroup(o)
	defer g.cancel()
	err = g.openDisk()
	if Lost(err) {
		replica.Damaged = err
		return visit(replica)
	}
	if err != nil {
		return err
	}
	defer func() {
		g.pins.releaseUnlogged(g.pins.takeAll())
		err = errors.Join(err, broken, g.store.Close())
	}()
	if err := g.readLogEnd(&replica); err != nil {
		return err
	}
	return visit(replica)
}

// readLogEnd reads the log backwards, as far as the newest command, and notes in replica what it
// finds.
func (g *Group) readLogEnd(replica *StoppedReplica) error {
	first, err := g.store.FirstIndex()
	if err != nil {
		return err
	}
	last, err := g.store.LastIndex()
	if err != nil {
		return err
	}
	if last == 0 {
		return nil
	}

	replica.First, replica.store = first, g.store
	for i := last; i >= first; i-- {
		var l raft.Log
		if err := g.store.GetLog(i, &l); err != nil {
			return err
		}
		if i == last {
			replica.Index, replica.Term = l.Index, l.Term
		}
		if l.Type != raft.LogCommand {
			continue
		}
		e, err := decodeEntry(l.Data)
		if err != nil {
			return fmt.Errorf("group %s: entry %d: %w", g.o.Group, i, err)
		}
		at := time.UnixMilli(int64(e.Time))
		if at.After(replica.Heard) {
			replica.Heard = at
		}
		if e.Kind == cluster.KindCommand {
			replica.Changed = at
			return nil
		}
	}
	return nil
}

// Lost reports whether err means that a group's log is missing or damaged.
func Lost(err error) bool {
	return errors.Is(err, logstore.ErrMissing) || errors.Is(err, ErrDamaged)
}
