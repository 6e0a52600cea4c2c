package auth

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/storetest"
)

const annaAddress, annaPassword = "anna@example.org", "pencil å"

// trio is three nodes on one store, which has Anna's account.
type trio struct {
	*storetest.Stack
	t       *testing.T
	anna    mailstore.AccountID
	nodes   [3]*Authenticator
	sharers [3]*Sharer
	errs    [3]error // for calls from and to each node
}

type trioPort struct {
	cluster.Peers
	c    *trio
	self int
}

func (trioPort) Handle(cluster.Method, cluster.Handler) {}

func (p trioPort) Call(ctx context.Context, to cluster.NodeID, _ cluster.Method, req ...[]byte) ([]byte, error) {
	i := to[0] - 1
	if err := errors.Join(p.c.errs[p.self], p.c.errs[i]); err != nil {
		return nil, err
	}
	return p.c.sharers[i].receivePasswords(ctx, node(p.self), req[0])
}

func newTrio(t *testing.T) *trio {
	c := &trio{Stack: storetest.NewWith(t, storetest.Options{GiveUp: time.Millisecond}), t: t}
	c.anna = c.AddAccount(annaAddress, annaPassword)
	for i := range c.nodes {
		c.restartNode(i)
	}
	c.exchangePasswords()
	return c
}

func (c *trio) restartNode(i int) {
	a, err := New(c.Lookup, 1, c.Commit.UpgradeCredential, slog.New(slog.DiscardHandler))
	testkit.NoError(c.t, err)
	c.nodes[i] = a
	others := []cluster.NodeID{node((i + 1) % 3), node((i + 2) % 3)}
	isAbsent := func(err error) bool { return errors.Is(err, cluster.ErrStopped) }
	c.sharers[i] = a.NewSharer(trioPort{c: c, self: i}, &storetest.Neighbors{Nodes: others}, isAbsent)
}

func (c *trio) exchangePasswords() {
	for _, s := range slices.Repeat(c.sharers[:], 2) {
		testkit.NoError(c.t, s.SendPasswords(c.t.Context()))
	}
}

// logIn logs Anna in at a node, and checks how many slow hashes that takes.
func (c *trio) logIn(i int, hashes uint64) *sasl.Identity {
	c.t.Helper()
	before := c.nodes[i].CacheStats().Misses
	id, err := c.nodes[i].Plain(c.t.Context(), annaAddress, annaPassword)
	testkit.NoError(c.t, err)
	if got := c.nodes[i].CacheStats().Misses - before; got != hashes {
		c.t.Errorf("node %d computed %d hashes, want %d", i, got, hashes)
	}
	c.exchangePasswords()
	return &id
}

// passTime ages all entries and runs the jobs. Only the first node has connections.
func (c *trio) passTime(d time.Duration, connected ...*sasl.Identity) {
	for _, a := range c.nodes {
		for _, v := range a.verified.entries {
			v.until = v.until.Add(-d)
		}
		testkit.NoError(c.t, a.ExpirePasswords(c.t.Context(), connected))
		connected = nil
	}
	c.exchangePasswords()
}

func (c *trio) expectNoEntries() {
	c.t.Helper()
	for i, a := range c.nodes {
		if a.verified.countEntries() > 0 {
			c.t.Errorf("node %d has a fast hash", i)
		}
	}
}

func TestOneHashServesAllNodes(t *testing.T) {
	c := newTrio(t)
	testkit.NoError(t, c.Commit.SetVerifier(t.Context(), c.anna, "{SHA256-CRYPT}$5$5VS2veVVzZZSo0Tg$z4uDjQX3wWQkgw2dAfxsHR6oOUrvG4Xraz5CfplW/I9"))
	c.errs[2] = cluster.ErrStopped
	id := c.logIn(0, 1)
	testkit.NoError(t, c.Commit.AddAddress(t.Context(), c.anna, "alias@example.org"))
	for range 10 {
		c.passTime(time.Hour, id)
	}

	// The third node gets the password although the first has failed long ago.
	c.errs = [3]error{cluster.ErrStopped}
	c.passTime(time.Hour)
	c.logIn(2, 0)

	c.errs[0] = nil
	for i := range c.nodes {
		c.restartNode(i)
		c.exchangePasswords()
		c.logIn(i, 0)
	}
	if _, err := c.nodes[1].Plain(t.Context(), annaAddress, "wrong"); !errors.Is(err, sasl.ErrCredentials) {
		t.Errorf("a wrong password: %v", err)
	}
	c.passTime(verifiedFor)
	c.expectNoEntries()
}

func TestSharedPasswordEnds(t *testing.T) {
	ctx := t.Context()
	for name, change := range map[string]func(*trio) error{
		"new password": func(c *trio) error { return c.Commit.SetPassword(ctx, c.anna, []byte("other")) },
		"suspension":   func(c *trio) error { return c.Commit.SuspendAccount(ctx, c.anna) },
		"closure":      func(c *trio) error { return c.Commit.CloseAccount(ctx, c.anna) },
		"lock": func(c *trio) error {
			_, _, err := c.Commit.LockAccount(ctx, c.anna, []byte(annaPassword))
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTrio(t)
			id := c.logIn(0, 1)
			late := encodeVerified(1, []verified{*c.nodes[1].verified.entries[c.anna]}, time.Now())
			testkit.NoError(t, change(c))
			if name == "lock" {
				c.logIn(1, 1)
				c.logIn(2, 1)
			} else if _, err := c.nodes[1].Plain(ctx, annaAddress, annaPassword); err == nil {
				t.Error("the password still logs in")
			}
			c.passTime(0, id)
			_, err := c.sharers[1].receivePasswords(ctx, node(0), late)
			testkit.NoError(t, err)
			c.expectNoEntries()
		})
	}
}

// Behind a full queue, strangers from any number of addresses can test only a few passwords.
func TestProbesOfSharedPassword(t *testing.T) {
	c := newTrio(t)
	c.logIn(0, 1)
	login, err := c.Lookup.Login(t.Context(), annaAddress)
	testkit.NoError(t, err)
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	probe := func(rank Rank, password string) error {
		_, _, err := c.nodes[1].checkPassword(WithRank(gone, rank), login, []byte(password))
		return err
	}
	for i := range freeFailures {
		testkit.NoError(t, probe(Stranger, annaPassword))
		if err := probe(Stranger, fmt.Sprint(i)); !errors.Is(err, ErrBusy) {
			t.Fatal(err)
		}
	}
	if err := probe(Stranger, annaPassword); !errors.Is(err, ErrBusy) {
		t.Errorf("a further probe: %v", err)
	}
	testkit.NoError(t, probe(Known, annaPassword))
	_, err = c.nodes[1].Plain(WithRank(t.Context(), Stranger), annaAddress, annaPassword)
	testkit.NoError(t, err)
	if hashes := c.nodes[1].CacheStats().Misses; hashes > 0 {
		t.Errorf("%d hashes", hashes)
	}
}

func TestLoginOutlastsElection(t *testing.T) {
	c := newTrio(t)
	c.nodes[0].ExpectsLeader = func() bool { return true }
	c.Unavailable(true)
	done := make(chan error, 1)
	go func() {
		_, err := c.nodes[0].Plain(t.Context(), annaAddress, annaPassword)
		done <- err
	}()
	testkit.WaitUntil(t, time.Minute, "a failed read index", func() bool { return c.Lookup.Stats().FailedSyncs > 0 })
	c.Unavailable(false)
	testkit.NoError(t, <-done)
}

func encodeSample(now time.Time) []byte {
	v := verified{account: 7, credential: [16]byte{1, 2}, salt: [16]byte{3, 4}, until: now.Add(time.Hour)}
	v.tag = v.hashPassword([]byte(annaPassword))
	return encodeVerified(9, []verified{v}, now)
}

func TestVerifiedGolden(t *testing.T) {
	testkit.CheckGolden(t, "testdata/verified.hex", hex.EncodeToString(encodeSample(time.Now()))+"\n")
}

func FuzzVerified(f *testing.F) {
	now := time.Now()
	f.Add(encodeSample(now))
	f.Fuzz(func(t *testing.T, b []byte) {
		process, batch, err := parseVerified(b, now)
		if err != nil {
			return
		}
		isCapped := slices.ContainsFunc(batch, func(v verified) bool { return v.until.Sub(now) == verifiedFor })
		if again := encodeVerified(process, batch, now); !isCapped && !bytes.Equal(again, b) {
			t.Errorf("%x became %x", b, again)
		}
	})
}
