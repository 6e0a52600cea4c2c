package storetest

import (
	"context"
	"log/slog"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/offload/offloadtest"
)

// EraseWithin is the stack's value of store.erase_within.
const EraseWithin = 7 * 24 * time.Hour

// OffloadConfig returns the configuration of Stack.Offload.
func (s *Stack) OffloadConfig() offload.Config {
	return offload.Config{
		Store:       s.Bodies,
		Groups:      s,
		Directory:   s.dir,
		States:      s.States,
		VerifyState: func(context.Context, cluster.GroupID) error { return nil },
		EraseWithin: func() time.Duration { return EraseWithin },
		Now:         s.Now,
		Log:         slog.New(slog.DiscardHandler),
	}
}

// AttachBucket attaches a new store, for bodies of any age and size. Nothing is uploaded until
// Offload.Step or OffloadAll.
func (s *Stack) AttachBucket() *offloadtest.Store {
	s.t.Helper()
	store := offloadtest.NewStore(s.t)
	testkit.NoError(s.t, s.Offload.Attach(s.t.Context(), offload.Change{
		Address: store.Address,
		Keys:    offloadtest.Keys,
		After:   new(time.Duration),
		MinSize: new(uint64(1)),
	}))
	return store
}

// PassHours runs the work of offloading once an hour, on the stack's clock, and then frees the
// bodies that no node needs.
func (s *Stack) PassHours(hours int) {
	s.t.Helper()
	for range hours {
		s.Advance(time.Hour + time.Second)
		s.Offload.Step(s.t.Context())
	}
	for g, m := range s.States.ListMail() {
		_, _, err := m.Sync()
		testkit.NoError(s.t, err)
		testkit.NoError(s.t, s.Bodies.Reconcile(s.t.Context(), g, m.BodiesAfter))
		_, err = s.Bodies.Reclaim(s.t.Context(), g)
		testkit.NoError(s.t, err)
	}
}

// OffloadAll offloads and frees the bodies that are due. It advances the clock by two hours.
func (s *Stack) OffloadAll() {
	s.t.Helper()
	s.PassHours(2)
}
