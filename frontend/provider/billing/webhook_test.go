package billing_test

import (
	"context"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/commit"
)

func TestEventReplacesDamagedTimeOfLastEvent(t *testing.T) {
	s := newShop(t)
	testkit.NoError(t, commit.SetRecord(s.ctx, s.Commit, "billing/last-event", "damaged"))
	s.subscribe()
	if last := testkit.Must(s.ReadFigures(s.ctx)).LastEvent; s.Now().Sub(last) > time.Hour {
		t.Errorf("the last event was at %v", last)
	}
}

// Stripe may repeat an event only after an hour, and the account's erasure can be due before that.
func TestInterruptedPaymentPreventsErasure(t *testing.T) {
	s := newShop(t)
	b := s.signUp()
	s.pass(day - time.Minute)
	s.subscribe() // so that the next event need not renew the time of the last one
	var hasStruck atomic.Bool
	s.store.Solo(cluster.Directory).Before(func(cluster.Proposal) error {
		if hasStruck.Swap(true) {
			return nil
		}
		return context.DeadlineExceeded
	})
	paid := s.Now()
	event := b.prepay(paid, "small", "cs_1")
	if status := s.sendSigned(event); status != http.StatusServiceUnavailable {
		t.Fatalf("status %d", status)
	}
	s.pass(2 * time.Minute)
	want := s.describe(b.id)
	if !strings.HasPrefix(want, "active small") {
		t.Fatalf("the account is %q", want)
	}
	s.post(event)
	if got := s.describe(b.id); got != want {
		t.Errorf("Stripe's repetition changes the account from %q to %q", want, got)
	}
	s.wantStatus("", "")
}
