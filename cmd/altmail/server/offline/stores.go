// Package offline works on the stores of a stopped node: it checks them, recovers a
// cluster from them, and fills them from a backup. The caller holds the lock of the
// data directory.
package offline

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/cluster/host/disk"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/node"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/crypto/cryptfs"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/message/fulltext"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/search"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/states"
	"altmail.se/altmail/mailstore/upkeep"
)

// stores are the stores of a node that does not run. Its lock is held.
type stores struct {
	states   *states.Set
	machines map[cluster.GroupID]cluster.Machine
	journal  *journal.Journal
	bodies   *body.Store
	failed   error // the first disk failure
	// abort, if it is set, is called when the state database fails (RestoreOptions.Abort).
	abort  func(error)
	opened []func() error
}

// openStores opens the stores and the states of the groups, but not their logs. A
// caller that needs a log must open it before the journal is settled.
func openStores(cfg *config.Config, ring *keyring.Ring, groups []cluster.GroupID) (*stores, error) {
	return openStoresWithAbort(cfg, ring, groups, nil)
}

// openStoresWithAbort is openStores for a caller that sets stores.abort.
func openStoresWithAbort(
	cfg *config.Config, ring *keyring.Ring, groups []cluster.GroupID, abort func(error),
) (*stores, error) {
	o := &stores{states: states.New(new(directory.Machine)), machines: map[cluster.GroupID]cluster.Machine{}, abort: abort}
	if err := o.openStates(cfg, ring, groups); err != nil {
		return nil, errors.Join(err, o.close())
	}
	if err := o.openBodies(cfg); err != nil {
		return nil, errors.Join(err, o.close())
	}
	return o, nil
}

// noteFailure keeps a disk failure for close.
func (o *stores) noteFailure(err error) { o.failed = errors.Join(o.failed, err) }

func (o *stores) openStates(cfg *config.Config, ring *keyring.Ring, groups []cluster.GroupID) error {
	options := machine.Options{CacheBytes: int64(cfg.Store.Cache), Fatal: o.noteFailure, VerifyUpTo: math.MaxInt64}
	if o.abort != nil {
		options.Fatal = o.abort
	}
	db, err := machine.Open(cryptfs.New(vfs.Default, ring.Files()), cfg.StateDir(), options)
	if machine.IsDamage(err) {
		return fmt.Errorf("%w; start the node to fetch a copy from another node, or restore a backup", err)
	}
	if err != nil {
		return err
	}
	o.opened = append(o.opened, db.Close)
	for _, g := range groups {
		m, err := o.states.Open(db, g)
		if err != nil {
			return err
		}
		o.opened = append(o.opened, m.Close)
		o.machines[g] = m
	}
	return nil
}

// openBodies opens the journal and the body store.
func (o *stores) openBodies(cfg *config.Config) error {
	var err error
	o.journal, err = journal.Open(vfs.Default, node.JournalDir(cfg.DataDir), journal.Options{Fatal: o.noteFailure})
	if errors.Is(err, journal.ErrDamaged) {
		return fmt.Errorf("%w; start the node once, so that it moves the journal aside", err)
	}
	if err != nil {
		return err
	}
	o.opened = append(o.opened, o.journal.Close)
	noMembers := func(cluster.GroupID) []cluster.NodeID { return nil }
	o.bodies, err = body.Open(vfs.Default, cfg.BodyDir(), o.journal, body.Options{
		Fatal:   o.noteFailure,
		Live:    o.states,
		Members: noMembers,
	})
	if err != nil {
		return err
	}
	o.opened = append(o.opened, o.bodies.Close)
	return nil
}

// close closes the stores in reverse order and returns any disk failure since they
// were opened.
func (o *stores) close() (err error) {
	for _, f := range slices.Backward(o.opened) {
		err = errors.Join(err, f())
	}
	o.opened = nil
	return errors.Join(err, o.failed)
}

// describeGroup returns the options with which package group opens a stopped replica.
func (o *stores) describeGroup(cfg *config.Config, ring *keyring.Ring, id member.Identity, g cluster.GroupID) group.Options {
	return group.Options{
		Group:       g,
		Node:        id.Node,
		Incarnation: id.Incarnations[g],
		Dir:         node.GroupDir(cfg.DataDir, g),
		Machine:     o.machines[g],
		Gate:        o.bodies,
		Keys:        ring.Logs(),
		Journal:     o.journal,
	}
}

// listMail returns the states of the mail groups.
func (o *stores) listMail() (all []*state.Mail) {
	for g := range o.machines {
		if m, ok := o.states.Mail(g); ok {
			all = append(all, m)
		}
	}
	return all
}

// bootstrapGroups makes this node the only voter of every group, as the first node of a new
// incarnation. No group has a log yet.
func (o *stores) bootstrapGroups(cfg *config.Config, ring *keyring.Ring, next *member.Refounded) error {
	for id, m := range o.machines {
		err := group.Found(group.Options{
			Group:       id,
			Node:        next.Self.ID,
			Incarnation: next.ID.Incarnations[id],
			Dir:         node.GroupDir(cfg.DataDir, id),
			Machine:     m,
			Gate:        o.bodies,
			Keys:        ring.Logs(),
			Journal:     o.journal,
		})
		if err != nil {
			return err
		}
	}
	return disk.SyncDir(disk.Private, cfg.GroupsDir())
}

// Check checks the stores of a stopped node. With read, it also reads every body.
func Check(ctx context.Context, cfg *config.Config, ring *keyring.Ring, groups []cluster.GroupID, read bool) (_ *upkeep.Report, err error) {
	o, err := openStores(cfg, ring, groups)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, o.close()) }()
	out, err := upkeep.CheckStates(ctx, o.states, &upkeep.BodyCheck{Bodies: o.bodies, Live: o.states, Read: read})
	if err != nil {
		return nil, err
	}
	if err := upkeep.CountOffloaded(o.states, ring, out); err != nil {
		return nil, err
	}
	index, err := search.Open(cryptfs.New(vfs.Default, ring.Files()), cfg.SearchDir(), search.Options{Text: fulltext.Version})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, index.Close()) }()
	return out, upkeep.CheckIndex(ctx, o.states, index, ring, nil, read, out)
}

// missingBodies lists the bodies that a group's state refers to and that are not here.
func (o *stores) missingBodies(g cluster.GroupID) (lost []cluster.BodyID, err error) {
	for ref, err := range o.states.Live(g)(cluster.BodyID{}) {
		if err != nil {
			return nil, err
		}
		if !o.bodies.Has(g, ref.ID) {
			lost = append(lost, ref.ID)
		}
	}
	return lost, nil
}
