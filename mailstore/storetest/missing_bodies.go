package storetest

import (
	"context"
	"sync/atomic"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/lookup"
)

// Away simulates bodies that are missing on this node but available on others. Use its
// Wrap for Options.Bodies.
type Away struct {
	lookup.Bodies
	OnFetch atomic.Pointer[func()] // is called when other nodes are asked
	away    atomic.Bool
	asked   atomic.Int32
	lost    atomic.Pointer[cluster.BodyID]
}

// Wrap puts the bodies of a stack under a.
func (a *Away) Wrap(b lookup.Bodies) lookup.Bodies {
	a.Bodies = b
	return a
}

// Set takes the bodies away, or brings them back.
func (a *Away) Set(away bool) { a.away.Store(away) }

// Lose takes one body from all nodes.
func (a *Away) Lose(id cluster.BodyID) { a.lost.Store(&id) }

func (a *Away) isLost(id cluster.BodyID) bool {
	lost := a.lost.Load()
	return lost != nil && *lost == id
}

// Asked is how often other nodes were asked.
func (a *Away) Asked() int { return int(a.asked.Load()) }

// Open implements lookup.Bodies.
func (a *Away) Open(g cluster.GroupID, id cluster.BodyID) (*body.Handle, error) {
	if a.away.Load() || a.isLost(id) {
		return nil, cluster.ErrNotHere
	}
	return a.Bodies.Open(g, id)
}

// Fetch implements lookup.Bodies.
func (a *Away) Fetch(_ context.Context, g cluster.GroupID, ref cluster.BodyRef) (*body.Handle, error) {
	a.asked.Add(1)
	if a.OnFetch.Load() != nil {
		(*a.OnFetch.Load())()
	}
	if a.isLost(ref.ID) {
		return nil, cluster.ErrNotHere
	}
	return a.Bodies.Open(g, ref.ID)
}
