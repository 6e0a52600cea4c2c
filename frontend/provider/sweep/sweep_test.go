package sweep

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// The sweep visits the accounts in no fixed order, so the fault hits whichever comes first.
func TestOneAccountStopsNoOther(t *testing.T) {
	for name, fault := range map[string]func() error{
		"error":       func() error { return errors.New("seeded") },
		"unavailable": func() error { return cluster.ErrUnavailable },
		"panic":       func() error { panic("seeded") },
		"timeout": func() error {
			time.Sleep(callTimeout + time.Second)
			return cluster.ErrUnavailable
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newShop(t)
				s.pass(0)
				for _, address := range []string{anna, bo, "postmaster@example.org"} {
					s.SetTerms(address, provision.TermsChange{PaidUntil: s.formatDate(0)})
				}
				var hasStruck atomic.Bool
				s.Store.Solo(cluster.Directory).Before(func(cluster.Proposal) error {
					if hasStruck.Swap(true) {
						return nil
					}
					return fault()
				})
				_, err := s.sweeper.Step(s.ctx)
				if err == nil || s.countReminded() != 2 {
					t.Fatalf("%d of 3 accounts have a reminder, and the error is %v", s.countReminded(), err)
				}
				result, err := s.sweeper.Step(s.ctx)
				if err != nil || result.Idle == (s.countReminded() == 3) {
					t.Fatalf("got %+v, %v, with %d reminders", result, err, s.countReminded())
				}
				s.AdvanceTime(sweepRetry)
				s.Is(dropValue(s.sweeper.Step(s.ctx)), nil)
				if s.countReminded() != 3 {
					t.Error("the account that failed is not tried again")
				}
			})
		})
	}
}

func (s *shop) countReminded() (n uint32) {
	for _, id := range []mailstore.AccountID{s.Anna, s.Bo, s.Root} {
		inbox, err := s.Store.Open(id).Mailbox(lookup.Inbox)
		s.Is(err, nil)
		n += inbox.Exists
	}
	return n
}
