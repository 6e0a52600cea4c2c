package commit_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/storetest"
)

// slowBodies simulates disks that write 2 MiB a second. It does not sleep; a write
// that would miss its deadline is not performed.
type slowBodies struct{ commit.Bodies }

func (b slowBodies) Put(ctx context.Context, g cluster.GroupID, id cluster.BodyID, data []byte) error {
	takes := time.Duration(len(data)) * time.Second / (2 << 20)
	if end, ok := cluster.FindDeadline(ctx); ok && time.Until(end) < takes {
		return context.DeadlineExceeded
	}
	return b.Bodies.Put(ctx, g, id, data)
}

// TestLargeMessage: a large message gets enough time to be stored; otherwise every
// retry would fail too. A missing majority is reported as quickly as for a small one.
func TestLargeMessage(t *testing.T) {
	testkit.MarkSlow(t)
	s := storetest.NewWith(t, storetest.Options{GiveUp: time.Hour})
	a := s.Account("anna@example.org", "pw")
	writer := commit.New(commit.Config{
		Groups: s, Bodies: slowBodies{s.Bodies}, Lookup: s.Lookup, Ring: s.Ring, Directory: s.Directory(), States: s.States, Now: s.Now,
	})
	defer writer.Close()
	m := message("large", 0)
	noise := make([]byte, 20<<20)
	rand.NewChaCha8([32]byte{}).Read(noise) //nolint:errcheck // it never fails
	m.Raw = append(m.Raw, noise...)
	if err := writer.Deliver(ctx, commit.NewOp(), m, []commit.Recipient{to(a)})[0]; err != nil {
		t.Errorf("delivered: %v", err)
	}
	if _, err := writer.Append(ctx, a, mailstore.MailboxID(1), []commit.AppendMessage{{Message: *m}}, 0); err != nil {
		t.Errorf("appended: %v", err)
	}
	s.Unavailable(true)
	defer s.Unavailable(false)
	began := time.Now()
	err := writer.Deliver(ctx, commit.NewOp(), m, []commit.Recipient{to(a)})[0]
	if took := time.Since(began); !errors.Is(err, cluster.ErrUnavailable) || took > 20*time.Second {
		t.Errorf("without a majority: %v after %v", err, took)
	}
}
