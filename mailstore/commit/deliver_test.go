package commit_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/storetest"
)

func TestDeliver(t *testing.T) {
	s := storetest.New(t)
	a := s.Account("anna@example.org", "pw")
	sub := s.Feed.Subscribe(a.ID())
	defer sub.Close()
	if _, err := s.Commit.Create(ctx, a, "Lists/Go", 0); err != nil {
		t.Fatal(err)
	}
	sub.Take()
	date := time.Date(2026, 1, 2, 3, 4, 5, 0, time.FixedZone("", 5400))
	m := message("one", 5000)
	r := to(a)
	r.Mailbox, r.Prefix = "Lists/Go", []byte("Return-Path: <x@example.org>\r\n")
	r.Placement = commit.Placement{Flags: mailstore.FlagSeen, Keywords: []string{"$Label1", "$label1", "Junk"}, InternalDate: date}
	missing := to(a)
	missing.Mailbox = "No/Such"
	for i, err := range s.Commit.Deliver(ctx, commit.NewOp(), m, []commit.Recipient{r, missing}) {
		if err != nil {
			t.Errorf("recipient %d: %v", i, err)
		}
	}
	wantList(t, a, "Lists/Go", "1 one 00001 [$Label1 Junk]")
	wantList(t, a, "INBOX", "1 one")
	msg := first(t, a, "Lists/Go")
	if !msg.InternalDate.Equal(date) || msg.InternalDate.Format(time.RFC3339) != date.Format(time.RFC3339) {
		t.Errorf("internal date %v, want %v", msg.InternalDate, date)
	}
	if got := octets(t, a, msg.Content); got != "Return-Path: <x@example.org>\r\n"+string(m.Raw) {
		t.Errorf("octets differ: %.80q…", got)
	}
	if got := octets(t, a, first(t, a, "INBOX").Content); got != string(m.Raw) {
		t.Errorf("octets differ: %.80q…", got)
	}
	if int(msg.Size) != len(m.Raw)+len(r.Prefix) {
		t.Errorf("size %d", msg.Size)
	}
	if evs := sub.Take(); len(evs) != 2 {
		t.Errorf("events %v", evs)
	}
	quota, err := a.Quota()
	testkit.NoError(t, err)
	if quota.UsedMessages != 2 || quota.UsedBytes != uint64(2*len(m.Raw)+len(r.Prefix)) {
		t.Errorf("quota %+v", quota)
	}
}

func TestDeliverBadRecipients(t *testing.T) {
	s := storetest.New(t)
	a := s.Account("anna@example.org", "pw")
	gone := s.Account("gone@example.org", "pw")
	testkit.NoError(t, s.Commit.CloseAccount(ctx, gone.ID()))
	bad := to(a)
	bad.Keywords = []string{"not an atom"}
	errs := s.Commit.Deliver(ctx, commit.NewOp(), message("m", 10), []commit.Recipient{
		{Account: 12345}, to(a), {Account: gone.ID(), Group: gone.Group()}, bad,
	})
	for i, want := range []error{mailstore.ErrNoAccount, nil, mailstore.ErrNoAccount, mailstore.ErrBadName} {
		if !errors.Is(errs[i], want) {
			t.Errorf("recipient %d: %v, want %v", i, errs[i], want)
		}
	}
	wantList(t, a, "INBOX", "1 m")
	m := message("m", 10)
	m.HeaderLen = len(m.Raw) + 1
	if err := s.Commit.Deliver(ctx, commit.NewOp(), m, []commit.Recipient{to(a)})[0]; err == nil {
		t.Error("a header longer than its message is stored")
	}
}

// An account closed between RCPT and DATA fails only that recipient, even if the local directory is
// stale.
func TestDeliverClosedInGroup(t *testing.T) {
	s := storetest.New(t)
	a, b := s.Account("anna@example.org", "pw"), s.Account("berit@example.org", "pw")
	// The mail group has closed it; the directory has not come to it.
	s.Solo(cluster.Directory).After(func(cluster.Proposal) error { return nil })
	boom := errors.New("cut")
	n := 0
	s.Solo(cluster.Directory).Before(func(cluster.Proposal) error {
		if n++; n > 1 {
			return boom
		}
		return nil
	})
	if err := s.Commit.CloseAccount(ctx, b.ID()); !errors.Is(err, boom) {
		t.Fatal(err)
	}
	errs := s.Commit.Deliver(ctx, commit.NewOp(), message("m", 10), []commit.Recipient{to(a), to(b)})
	if errs[0] != nil || !errors.Is(errs[1], mailstore.ErrNoAccount) {
		t.Errorf("got %v", errs)
	}
}

// A message with many references has many hashes per recipient.
func TestDeliverLateInThreadToMany(t *testing.T) {
	s := storetest.New(t)
	a := s.Account("anna@example.org", "pw")
	m := message("m", 10)
	m.Summary = make([]byte, 250)
	rand.NewChaCha8([32]byte{}).Read(m.Summary)
	for i := range 50 {
		m.References = append(m.References, fmt.Sprintf("%d@example.org", i))
	}
	for i, err := range s.Commit.Deliver(ctx, commit.NewOp(), m, slices.Repeat([]commit.Recipient{to(a)}, 500)) {
		if err != nil {
			t.Fatalf("recipient %d: %v", i, err)
		}
	}
}

func TestDeliverTwiceWithOneOp(t *testing.T) {
	s := storetest.New(t)
	a, b := apart(t, s)
	op := commit.NewOp()
	for range 3 {
		for _, err := range s.Commit.Deliver(ctx, op, message("m", 10), []commit.Recipient{to(a), to(b)}) {
			testkit.NoError(t, err)
		}
	}
	wantList(t, a, "INBOX", "1 m")
	wantList(t, b, "INBOX", "1 m")
}

func TestDeliverUnavailable(t *testing.T) {
	s := storetest.New(t)
	a, b := apart(t, s)
	s.Unavailable(true)
	for _, err := range s.Commit.Deliver(short(t), commit.NewOp(), message("m", 10), []commit.Recipient{to(a), to(b)}) {
		if !errors.Is(err, cluster.ErrUnavailable) {
			t.Errorf("got %v", err)
		}
	}
	s.Unavailable(false)
	wantList(t, a, "INBOX")
	wantList(t, b, "INBOX")
}

func TestDeliverToMany(t *testing.T) {
	s := storetest.New(t)
	var rcpts []commit.Recipient
	for i := range 12 {
		rcpts = append(rcpts, to(s.Account(fmt.Sprintf("a%d@example.org", i), "pw")))
	}
	m := message("big summary", 100)
	m.Summary = noise(100 << 10) // so that a part holds two recipients
	var all []commit.Recipient
	for range 5 {
		all = append(all, rcpts...)
	}
	for i, err := range s.Commit.Deliver(ctx, commit.NewOp(), m, all) {
		if err != nil {
			t.Errorf("recipient %d: %v", i, err)
		}
	}
	for i := range rcpts {
		if got := mailbox(t, s.Open(rcpts[i].Account), "INBOX"); got.Exists != 5 {
			t.Errorf("account %d has %d messages", i, got.Exists)
		}
	}
}

func TestDeliverConcurrently(t *testing.T) {
	s := storetest.New(t)
	a, b := apart(t, s)
	const writers, each = 4, 20
	var wg sync.WaitGroup
	for w := range writers {
		wg.Go(func() {
			for i := range each {
				m := message(fmt.Sprintf("w%d-%d", w, i), 200)
				for _, err := range s.Commit.Deliver(ctx, commit.NewOp(), m, []commit.Recipient{to(a), to(b)}) {
					if err != nil {
						t.Error(err)
					}
				}
			}
		})
	}
	done := make(chan struct{})
	go func() { wg.Wait(); close(done) }()
	// The changes that a concurrent session sees must add up to the mailbox.
	known := map[mailstore.UID]bool{}
	var since mailstore.ModSeq
	sub := s.Feed.Subscribe(a.ID())
	defer sub.Close()
	inbox := mailbox(t, a, "INBOX").ID
	look := func() {
		v := a.Read()
		defer v.Close()
		ch, err := v.Changes(inbox, since)
		if err != nil {
			t.Error(err)
			return
		}
		for _, m := range ch.Messages {
			known[m.UID] = true
		}
		since = ch.HighestModSeq
	}
	for running := true; running; {
		select {
		case <-sub.C():
			sub.Take()
			look()
		case <-done:
			running = false
		}
	}
	look()
	if len(known) != writers*each {
		t.Errorf("the session knows %d messages", len(known))
	}
	for _, acc := range []mailstore.AccountID{a.ID(), b.ID()} {
		l := listing(t, s.Open(acc), "INBOX")
		var names []string
		for _, line := range l {
			_, name, _ := strings.Cut(line, " ")
			names = append(names, name)
		}
		slices.Sort(names)
		if len(slices.Compact(names)) != writers*each {
			t.Errorf("%d different messages", len(names))
		}
	}
}

// A cancelled caller gets an answer at once.
func TestDeliverCancelled(t *testing.T) {
	s := storetest.New(t)
	a := s.Account("anna@example.org", "pw")
	c, cancel := context.WithCancel(ctx)
	s.Solo(a.Group()).Unavailable(true)
	done := make(chan error, 1)
	go func() { done <- s.Commit.Deliver(c, commit.NewOp(), message("m", 10), []commit.Recipient{to(a)})[0] }()
	cancel()
	select {
	case err := <-done:
		if !errors.Is(err, cluster.ErrUnavailable) {
			t.Error(err)
		}
	case <-time.After(2 * time.Second):
		t.Fatal("no answer")
	}
}

func BenchmarkDeliver(b *testing.B) {
	for _, writers := range []int{1, 8} {
		b.Run(fmt.Sprintf("7KB/writers=%d", writers), func(b *testing.B) {
			s := storetest.New(b)
			a := s.Account("anna@example.org", "pw")
			m := message("subject", 7<<10)
			m.Summary = make([]byte, 450)
			rcpt := []commit.Recipient{to(a)}
			b.ReportAllocs()
			b.SetBytes(int64(len(m.Raw)))
			b.SetParallelism(writers)
			b.RunParallel(func(pb *testing.PB) {
				for pb.Next() {
					if err := s.Commit.Deliver(ctx, commit.NewOp(), m, rcpt)[0]; err != nil {
						b.Error(err)
					}
				}
			})
		})
	}
}
