package group

import (
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/snapshot"
)

// Found creates a group from an existing state, such as a restored backup. This node is the only
// voter, and the log continues after the state's applied index. The directory must not be in use or
// contain log entries. The caller has started a new cluster incarnation and advanced every
// counter (R23).
//
// Stream, Router and Fatal of the options are not used. It may be run again
// after a crash.
func Found(o Options) error {
	self := ServerName(o.Node, o.Incarnation)
	return createLogAfterState(o, raft.Server{Suffrage: raft.Voter, ID: raft.ServerID(self), Address: raft.ServerAddress(self)})
}

// Rejoin creates the log of a new incarnation that keeps the state of the former one. A state holds only
// committed entries, so it is as good as an installed one. The replica knows no members until a leader
// adds it. The options are those of Found. Open the group afterwards, without Create.
func Rejoin(o Options) error { return createLogAfterState(o) }

// createLogAfterState creates an empty log, and a marker at the state's applied index.
func createLogAfterState(o Options, servers ...raft.Server) (err error) {
	o.Create, o.Bootstrap = true, false
	if err := o.checkLocal(); err != nil {
		return err
	}
	var broken error
	o.Fatal = func(err error) { broken = err }
	g := newGroup(o)
	defer g.cancel()
	index, term, err := o.Machine.Sync()
	if err != nil {
		return fmt.Errorf("group %s: create the log: %w", o.Group, err)
	}
	if index == 0 || term == 0 {
		return fmt.Errorf("group %s: create the log: %w: the state is empty", o.Group, cluster.ErrRefused)
	}
	if err := g.openFiles(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, broken, g.store.Close()) }()
	last, err := g.store.LastIndex()
	if err != nil {
		return err
	}
	marker, hasMarker := g.snaps.Newest()
	if last != 0 || (hasMarker && marker.Index != index) {
		return fmt.Errorf("group %s: create the log: %w: it has a history of its own", o.Group, cluster.ErrRefused)
	}
	// An entry of this group must never be of an older term than the state.
	if err := g.store.RaiseTerm(term); err != nil {
		return err
	}
	return g.snaps.Put(snapshot.Marker{
		Index:              index,
		Term:               term,
		ConfigurationIndex: index,
		Floor:              term,
		Taken:              time.Now(),
		Configuration:      raft.Configuration{Servers: servers},
	})
}

// Bootstrap creates the log of a new group with its first configuration: the voters, each
// under incarnation 1. It does not start raft, so the replica cannot have voted yet. Every
// voter may call it once, with the same list in the same order; all then hold the same first
// entry, and any majority of them elects a leader. Open the group afterwards, without Create.
//
// The directory must be empty. Stream, Router and Fatal of the options are not used.
func Bootstrap(o Options, voters []cluster.NodeID) (err error) {
	o.Create = true
	if err := o.checkLocal(); err != nil {
		return err
	}
	var broken error
	o.Fatal = func(err error) { broken = err }
	g := newGroup(o)
	defer g.cancel()
	if err := g.openFiles(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.store.Close(), broken) }()
	var ids []raft.ServerID
	for _, node := range voters {
		ids = append(ids, raft.ServerID(ServerName(node, 1)))
	}
	return g.bootstrap(ids...)
}
