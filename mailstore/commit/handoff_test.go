package commit_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/storetest"
)

// mapDeadlineError simulates a proposal to a group without a majority.
func mapDeadlineError(cluster.Proposal) error { return cluster.ErrUnavailable }

// A message for several groups gets one reply (H1), also if one group's majority is cut off between
// RCPT and DATA.
func TestHandoff(t *testing.T) {
	for _, large := range []bool{false, true} {
		t.Run(fmt.Sprintf("large=%v", large), func(t *testing.T) {
			s := storetest.New(t)
			a, b := apart(t, s)
			s.Solo(b.Group()).Before(mapDeadlineError)
			m := message("m", 10)
			if large {
				m.Raw = append(m.Raw, noise(600<<10)...)
			}
			r := to(b)
			r.Prefix = []byte("Delivered-To: b\r\n")
			for i, err := range s.Commit.Deliver(ctx, commit.NewOp(), m, []commit.Recipient{to(a), r}) {
				if err != nil {
					t.Errorf("recipient %d: %v", i, err)
				}
			}
			wantList(t, a, "INBOX", "1 m")
			driver := s.Commit.NewDriver()
			driver.Step(ctx)
			s.Solo(b.Group()).Before(nil)
			wantList(t, b, "INBOX")
			driver.Step(ctx)
			driver.Step(ctx)
			wantList(t, b, "INBOX", "1 m")
			if got := octets(t, b, first(t, b, "INBOX").Content); got != string(r.Prefix)+string(m.Raw) {
				t.Errorf("octets differ: %.80q…", got)
			}
			if st := s.Commit.Stats(); st.Handoffs != 1 || st.HandoffsClosed != 1 || st.HandoffsLost != 0 {
				t.Errorf("stats %+v", st)
			}
		})
	}
}

func noise(n int) []byte {
	b := make([]byte, n)
	x := uint64(88172645463325252)
	for i := range b {
		x ^= x << 13
		x ^= x >> 7
		x ^= x << 17
		b[i] = byte(x)
	}
	return b
}

// The answer of one group is lost after it stored its part: the handoff then
// repeats it under the same operation id, and nobody has it twice.
func TestHandoffOfALostAnswer(t *testing.T) {
	s := storetest.New(t)
	a, b := apart(t, s)
	s.Solo(b.Group()).After(func(cluster.Proposal) error { return cluster.ErrUnavailable })
	for _, err := range s.Commit.Deliver(ctx, commit.NewOp(), message("m", 10), []commit.Recipient{to(a), to(b)}) {
		if err != nil {
			t.Error(err)
		}
	}
	s.Solo(b.Group()).After(nil)
	s.Commit.NewDriver().Step(ctx)
	wantList(t, a, "INBOX", "1 m")
	wantList(t, b, "INBOX", "1 m")
	if st := s.Commit.Stats(); st.HandoffsClosed != 1 {
		t.Errorf("stats %+v", st)
	}
}

// The group that answered goes away before it can keep the handoff: Deliver
// outlives its caller's deadline until the other group is back.
func TestHandoffWithoutAHome(t *testing.T) {
	s := storetest.New(t)
	a, b := apart(t, s)
	ga, gb := s.Solo(a.Group()), s.Solo(b.Group())
	gb.Before(mapDeadlineError)
	var tries atomic.Int32
	ga.Before(func(p cluster.Proposal) error {
		c, err := command.Decode(p.Command)
		if err != nil {
			return err
		}
		if c.GetOpenHandoff() == nil {
			return nil
		}
		if tries.Add(1) == 3 {
			gb.Before(nil)
		}
		return cluster.ErrUnavailable
	})
	// The caller's own deadline has passed by then.
	c, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	s.Solo(a.Group()).After(func(cluster.Proposal) error { <-c.Done(); return nil })
	for _, err := range s.Commit.Deliver(c, commit.NewOp(), message("m", 10), []commit.Recipient{to(a), to(b)}) {
		if err != nil {
			t.Error(err)
		}
	}
	ga.Before(nil)
	wantList(t, a, "INBOX", "1 m")
	wantList(t, b, "INBOX", "1 m")
	if tries.Load() < 3 {
		t.Errorf("%d tries", tries.Load())
	}
}

func TestHandoffGivesUp(t *testing.T) {
	s := storetest.NewWith(t, storetest.Options{HandoffTimeout: 100 * time.Millisecond})
	a, b := apart(t, s)
	s.Solo(b.Group()).Before(mapDeadlineError)
	s.Solo(a.Group()).Before(func(p cluster.Proposal) error {
		if c, err := command.Decode(p.Command); err != nil || c.GetOpenHandoff() != nil {
			return cluster.ErrUnavailable
		}
		return nil
	})
	errs := s.Commit.Deliver(ctx, commit.NewOp(), message("m", 10), []commit.Recipient{to(a), to(b)})
	if errs[0] != nil || !errors.Is(errs[1], cluster.ErrUnavailable) {
		t.Errorf("got %v", errs)
	}
}

// A server that is stopped waits for no handoff: its clients are gone, or the Writer is
// closed.
func TestHandoffEndsAtShutdown(t *testing.T) {
	for _, how := range []string{"caller", "writer"} {
		t.Run(how, func(t *testing.T) {
			s := storetest.New(t)
			a, b := apart(t, s)
			s.Solo(b.Group()).Before(mapDeadlineError)
			c, cancel := context.WithCancel(ctx)
			defer cancel()
			s.Solo(a.Group()).Before(func(p cluster.Proposal) error {
				cmd, err := command.Decode(p.Command)
				if err != nil || cmd.GetOpenHandoff() == nil {
					return err
				}
				if how == "writer" {
					s.Commit.Close()
				} else {
					cancel()
				}
				return cluster.ErrUnavailable
			})
			done := make(chan []error, 1)
			go func() {
				done <- s.Commit.Deliver(c, commit.NewOp(), message("m", 10), []commit.Recipient{to(a), to(b)})
			}()
			select {
			case errs := <-done:
				if errs[0] != nil || !errors.Is(errs[1], cluster.ErrUnavailable) {
					t.Errorf("got %v", errs)
				}
			case <-time.After(10 * time.Second):
				t.Fatal("still trying")
			}
		})
	}
}

// One part was handed off at the first offer, another could not be; at the
// second offer it is the other one's turn. It is kept for itself, not taken for
// the first.
func TestHandoffAtTheSecondOffer(t *testing.T) {
	s := storetest.NewWith(t, storetest.Options{HandoffTimeout: 200 * time.Millisecond})
	a, b := apart(t, s)
	c := s.Account("cilla@example.org", "pw")
	for i := 0; c.Group() == a.Group() || c.Group() == b.Group(); i++ {
		c = s.Account(fmt.Sprintf("cilla%d@example.org", i), "pw")
	}
	var refuse atomic.Uint32
	refuse.Store(uint32(c.Group()))
	s.Solo(a.Group()).Before(func(p cluster.Proposal) error {
		cmd, err := command.Decode(p.Command)
		if err != nil {
			return err
		}
		if h := cmd.GetOpenHandoff(); h != nil && h.Items[0].Group == refuse.Load() {
			return cluster.ErrUnavailable
		}
		return nil
	})
	s.Solo(b.Group()).Before(mapDeadlineError)
	s.Solo(c.Group()).Before(mapDeadlineError)
	op, r := commit.NewOp(), []commit.Recipient{to(a), to(b), to(c)}
	errs := s.Commit.Deliver(ctx, op, message("m", 10), r)
	if errs[0] != nil || errs[1] != nil || !errors.Is(errs[2], cluster.ErrUnavailable) {
		t.Fatalf("first offer: %v", errs)
	}
	refuse.Store(0)
	s.Solo(b.Group()).Before(nil)
	for i, err := range s.Commit.Deliver(ctx, op, message("m", 10), r) {
		if err != nil {
			t.Errorf("second offer, recipient %d: %v", i, err)
		}
	}
	s.Solo(c.Group()).Before(nil)
	driver := s.Commit.NewDriver()
	for driver.Step(ctx) {
	}
	for _, x := range []*lookup.Account{a, b, c} {
		wantList(t, x, "INBOX", "1 m")
	}
}

// A handoff whose account was closed meanwhile ends, and is counted.
func TestHandoffToAClosedAccount(t *testing.T) {
	s := storetest.New(t)
	a, b := apart(t, s)
	s.Solo(b.Group()).Before(mapDeadlineError)
	if errs := s.Commit.Deliver(ctx, commit.NewOp(), message("m", 10), []commit.Recipient{to(a), to(b)}); errs[1] != nil {
		t.Fatal(errs)
	}
	s.Solo(b.Group()).Before(nil)
	testkit.NoError(t, s.Commit.CloseAccount(ctx, b.ID()))
	d := s.Commit.NewDriver()
	for d.Step(ctx) {
	}
	if st := s.Commit.Stats(); st.HandoffsClosed != 1 || st.HandoffsLost != 1 {
		t.Errorf("stats %+v", st)
	}
}

// A group that lags in a rolling upgrade refuses a command it does not know yet. The
// message was acknowledged, so the handoff stays until the group catches up.
func TestHandoffOutlivesAnUpgrade(t *testing.T) {
	s := storetest.New(t)
	a, b := apart(t, s)
	s.Solo(b.Group()).Before(mapDeadlineError)
	if errs := s.Commit.Deliver(ctx, commit.NewOp(), message("m", 10), []commit.Recipient{to(a), to(b)}); errs[1] != nil {
		t.Fatal(errs)
	}
	s.Solo(b.Group()).Before(func(cluster.Proposal) error { return commit.ErrUnsupported })
	d := s.Commit.NewDriver()
	d.Step(ctx)
	d.Step(ctx)
	if st := s.Commit.Stats(); st.HandoffsClosed != 0 || st.HandoffsLost != 0 {
		t.Errorf("given up: %+v", st)
	}
	s.Solo(b.Group()).Before(nil)
	for d.Step(ctx) {
	}
	wantList(t, b, "INBOX", "1 m")
	if st := s.Commit.Stats(); st.HandoffsClosed != 1 || st.HandoffsLost != 0 {
		t.Errorf("stats %+v", st)
	}
}

// A handoff whose body no member has at this time holds up none of the others for
// the same group; one whose body is lost for good ends.
func TestHandoffWithoutBody(t *testing.T) {
	s := storetest.New(t)
	a, b := apart(t, s)
	for i := range byte(20) {
		id := slices.Repeat([]byte{0, i}, 16)
		c, err := command.Encode(&commandpb.Command{Op: &commandpb.Command_OpenHandoff{OpenHandoff: &commandpb.OpenHandoff{
			Id: id[:16], Body: id, BodySize: 9, Items: []*commandpb.OpenHandoff_Item{{Group: uint32(b.Group()), Op: id[:16], Command: []byte("x")}},
		}}})
		if err == nil {
			_, err = s.Solo(a.Group()).Propose(ctx, cluster.Proposal{Op: commit.NewOp(), Command: c})
		}
		testkit.NoError(t, err)
	}
	s.Solo(b.Group()).Before(mapDeadlineError)
	if errs := s.Commit.Deliver(ctx, commit.NewOp(), message("m", 10), []commit.Recipient{to(a), to(b)}); errs[1] != nil {
		t.Fatal(errs)
	}
	s.Solo(b.Group()).Before(nil)
	lost, err := command.Encode(&commandpb.Command{Op: &commandpb.Command_BodyLost{BodyLost: &commandpb.BodyLost{Body: make([]byte, 32)}}})
	if err == nil {
		_, err = s.Solo(a.Group()).Propose(ctx, cluster.Proposal{Op: commit.NewOp(), Command: lost})
	}
	testkit.NoError(t, err)
	s.Commit.NewDriver().Step(ctx)
	wantList(t, b, "INBOX", "1 m")
	if st := s.Commit.Stats(); st.HandoffsLost != 1 || st.HandoffsClosed != 2 {
		t.Errorf("%+v", st)
	}
}

// keep has a group keep deliveries of a body for another group.
func keep(t *testing.T, s *storetest.Stack, in, to cluster.GroupID, body cluster.BodyID, size, n int) {
	t.Helper()
	for i := range n {
		id := slices.Concat(make([]byte, 14), []byte{byte(i >> 8), byte(i)})
		c, err := command.Encode(&commandpb.Command{Op: &commandpb.Command_OpenHandoff{OpenHandoff: &commandpb.OpenHandoff{
			Id: id, Body: body[:], BodySize: uint32(size), Items: []*commandpb.OpenHandoff_Item{{Group: uint32(to), Op: id, Command: []byte("x")}},
		}}})
		if err == nil {
			_, err = s.Solo(in).Propose(ctx, cluster.Proposal{Op: commit.NewOp(), Command: c})
		}
		testkit.NoError(t, err)
	}
}

// However much is kept for a group that does not answer, others get theirs.
func TestHandoffPastASilentGroup(t *testing.T) {
	s := storetest.New(t)
	a, b := apart(t, s)
	silent := s.Mail()[slices.IndexFunc(s.Mail(), func(g cluster.GroupID) bool { return g != a.Group() && g != b.Group() })]
	data := []byte("nine bytes")
	id := cluster.BodyID(sha256.Sum256(data))
	testkit.NoError(t, s.Bodies.Put(ctx, a.Group(), id, data))
	keep(t, s, a.Group(), silent, id, len(data), 250)
	s.Solo(silent).Before(mapDeadlineError)
	s.Solo(b.Group()).Before(mapDeadlineError)
	if errs := s.Commit.Deliver(ctx, commit.NewOp(), message("m", 10), []commit.Recipient{to(a), to(b)}); errs[1] != nil {
		t.Fatal(errs)
	}
	s.Solo(b.Group()).Before(nil)
	s.Commit.NewDriver().Step(ctx)
	wantList(t, b, "INBOX", "1 m")
}

// A kept body that is damaged is not carried on: the group that got it could never
// agree on it.
func TestHandoffOfADamagedBody(t *testing.T) {
	s := storetest.New(t)
	a, b := apart(t, s)
	id := cluster.BodyID(sha256.Sum256([]byte("what it was")))
	if err := s.Bodies.Put(ctx, a.Group(), id, []byte("what it is ")); err != nil { // Put does not hash
		t.Fatal(err)
	}
	keep(t, s, a.Group(), b.Group(), id, 11, 1)
	s.Commit.NewDriver().Step(ctx)
	if s.Bodies.Has(b.Group(), id) {
		t.Error("the damaged body was stored in the other group")
	}
	if st := s.Commit.Stats(); st.HandoffsClosed != 0 {
		t.Error("given up")
	}
}

// The driver is killed between its steps, at each of them in turn.
func TestHandoffDriverInterrupted(t *testing.T) {
	for cut := 1; ; cut++ {
		s := storetest.New(t)
		a, b := apart(t, s)
		s.Solo(b.Group()).Before(mapDeadlineError)
		if errs := s.Commit.Deliver(ctx, commit.NewOp(), message("m", 10), []commit.Recipient{to(a), to(b)}); errs[1] != nil {
			t.Fatal(errs)
		}
		s.Solo(b.Group()).Before(nil)
		var n atomic.Int32
		for _, g := range s.Mail() {
			s.Solo(g).After(func(cluster.Proposal) error {
				if int(n.Add(1)) == cut {
					return cluster.ErrStopped
				}
				return nil
			})
		}
		d := s.Commit.NewDriver()
		for range 3 {
			d.Step(ctx)
		}
		wantList(t, a, "INBOX", "1 m")
		wantList(t, b, "INBOX", "1 m")
		left := 0
		for _, g := range s.Mail() {
			m, _ := s.MailState(g)
			r := m.Read()
			ids := 0
			testkit.NoError(t, r.Handoffs(func(*state.HandoffRow) error { ids++; return nil }))
			testkit.NoError(t, r.Close())
			left += ids
		}
		if left != 0 {
			t.Errorf("cut at %d: %d handoffs are left", cut, left)
		}
		if int(n.Load()) < cut {
			return
		}
	}
}
