package queue

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/queue/domaintable"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

const text = "From: anna@example.org\r\nSubject: hello\r\n\r\nThe text.\r\n"

// world is a store with several runners, which stand for nodes.
type world struct {
	*testing.T
	s       *storetest.Stack
	anna    *lookup.Account
	runners []*Runner
	routes  *RouteTable

	mu        sync.Mutex
	delivered []string // "node address", in order
}

// peer decides a transaction. It calls deliver to send the final dot.
type peer func(node byte, m *smtpclient.Message, deliver func() smtpclient.Outcome) smtpclient.Outcome

func accepting(_ byte, _ *smtpclient.Message, deliver func() smtpclient.Outcome) smtpclient.Outcome {
	return deliver()
}

func answer(m *smtpclient.Message, status smtpclient.Status, code string) smtpclient.Outcome {
	return smtpclient.Outcome{Results: slices.Repeat([]smtpclient.Result{{Status: status, Code: code, Reply: "reply " + code}}, len(m.To))}
}

type client struct {
	w    *world
	node byte
	peer peer
}

func (c client) Check(context.Context) smtpclient.Health { return smtpclient.Health{CanSend: true} }

func (c client) Resolve(_ context.Context, domain string) (*smtpclient.Destination, *smtpclient.Result) {
	if domain == "null.example" {
		return nil, &smtpclient.Result{Status: smtpclient.Failed, Code: "5.1.10"}
	}
	return &smtpclient.Destination{Key: domain}, nil
}

func (c client) UseRelay(_ string, relay smtpclient.Relay) (*smtpclient.Destination, *smtpclient.Result) {
	return &smtpclient.Destination{Key: relay.Host}, nil
}

func (c client) Send(ctx context.Context, _ *smtpclient.Destination, m *smtpclient.Message) smtpclient.Outcome {
	return c.peer(c.node, m, func() smtpclient.Outcome {
		r, err := m.Open()
		if err == nil {
			var got []byte
			if got, err = io.ReadAll(r); string(got) != text {
				c.w.Errorf("the message is %q, %v", got, err)
			}
			err = errors.Join(err, r.Close(), m.RequestPermit(ctx))
		}
		if err != nil {
			return answer(m, smtpclient.Deferred, "4.3.0")
		}
		c.w.mu.Lock()
		defer c.w.mu.Unlock()
		for _, to := range m.To {
			c.w.delivered = append(c.w.delivered, fmt.Sprint(c.node, " ", to.Address))
		}
		return answer(m, smtpclient.Delivered, "2.0.0")
	})
}

func newWorld(t *testing.T) *world {
	return newWorldOn(t, storetest.NewWith(t, storetest.Options{GiveUp: time.Millisecond}))
}

func newWorldOn(t *testing.T, s *storetest.Stack) *world {
	routes := NewRouteTable(domaintable.Store{Lookup: s.Lookup, Commit: s.Commit, Ring: s.Ring})
	return &world{T: t, s: s, routes: routes, anna: s.Account("anna@example.org", "secret")}
}

// configure returns the settings of a node. No timer but a node's turn expires during a test.
func (w *world) configure(node byte, p peer) Config {
	return Config{
		Lookup: w.s.Lookup, Commit: w.s.Commit, Client: client{w, node, p}, Groups: w.s, Self: cluster.NodeID{node}, Host: "mx.example.org",
		ReplyTimeout: 10 * time.Minute, Retry: []time.Duration{time.Hour}, Lifetime: 100 * time.Hour, Log: slog.New(slog.DiscardHandler),
		Receipts: w.openReceipts(filepath.Join(w.TempDir(), "receipts")),
		Routes:   w.routes, OthersUp: func() []cluster.NodeID { return nil },
	}
}

func (w *world) openReceipts(path string) *ReceiptFile {
	f, err := OpenReceipts(path)
	testkit.NoError(w, err)
	w.Cleanup(func() { testkit.NoError(w, f.Close()) })
	return f
}

// start runs nodes 1 to n.
func (w *world) start(n byte, p peer, tune func(*Config)) {
	for node := byte(1); node <= n; node++ {
		cfg := w.configure(node, p)
		if tune != nil {
			tune(&cfg)
		}
		w.runners = append(w.runners, New(cfg))
	}
	for _, g := range w.s.Mail() {
		m, _ := w.s.MailState(g)
		m.OnQueue = func(g cluster.GroupID, changed []mailstore.Schedule) {
			for _, r := range w.runners {
				r.Changed(g, changed)
			}
		}
	}
	var running sync.WaitGroup
	for _, r := range w.runners {
		running.Go(func() { r.Run(w.Context(), time.Minute) })
	}
	w.Cleanup(running.Wait)
}

// send queues a message as if a node had accepted it.
func (w *world) send(a *lookup.Account, node byte, from string, to ...mailstore.Addressee) {
	w.Helper()
	m, err := ingest.Message([]byte(text))
	testkit.NoError(w, err)
	out := &commit.Outgoing{Account: a.ID(), Node: cluster.NodeID{node}, Envelope: mailstore.Envelope{From: from, To: to}}
	_, _, err = w.s.Commit.Send(w.Context(), commit.NewOp(), &m, out, nil)
	testkit.NoError(w, err)
}

func (w *world) sendTo(node byte, address string) {
	w.Helper()
	w.send(w.anna, node, "anna@example.org", mailstore.Addressee{Address: address})
}

func (w *world) entries() (all []*lookup.Entry) {
	testkit.NoError(w, w.s.Lookup.Queue(w.Context(), lookup.QueueFilter{}, func(e *lookup.Entry) error { all = append(all, e); return nil }))
	return all
}

// drained waits for an empty queue and returns the deliveries.
func (w *world) drained() []string {
	w.Helper()
	testkit.WaitUntil(w, 2*time.Minute, "an empty queue", func() bool { return len(w.entries()) == 0 })
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.delivered)
}

// notices returns the Action and Status fields of the messages in anna's INBOX.
func (w *world) notices() (all []string) {
	for _, raw := range w.readNotices() {
		var fields []string
		for line := range strings.Lines(raw) {
			if name, value, _ := strings.Cut(line, ":"); name == "Action" || name == "Status" {
				fields = append(fields, strings.TrimSpace(value))
			}
		}
		all = append(all, strings.Join(fields, " "))
	}
	return all
}

// readNotices returns the messages in Anna's INBOX.
func (w *world) readNotices() (all []string) {
	v := w.anna.Read()
	defer v.Close()
	box, err := v.MailboxByName("INBOX")
	testkit.NoError(w, err)
	testkit.NoError(w, v.Messages(box.ID, mailstore.UIDSet{{First: 1, Last: 1<<32 - 1}}, func(m *mailstore.Message) error {
		c, err := v.Content(m.Content)
		testkit.NoError(w, err)
		b, err := v.OpenBody(w.Context(), c)
		testkit.NoError(w, err)
		raw, err := b.AppendRange(nil, 0, b.Size())
		all = append(all, string(raw))
		return errors.Join(err, b.Close())
	}))
	return all
}

func (w *world) equal(got []string, want ...string) {
	w.Helper()
	if !slices.Equal(got, want) {
		w.Errorf("got %q, want %q", got, want)
	}
}

// Node 9 is gone, so all three nodes compete for its entries.
func TestCompetingNodesSendOnce(t *testing.T) {
	w := newWorld(t)
	w.start(3, accepting, func(c *Config) { c.ReplyTimeout = time.Minute })
	var want []string
	for i := range 100 {
		want = append(want, fmt.Sprintf("u%02d@example.net", i))
		w.sendTo(9, want[i])
	}
	got := w.drained()
	for i := range got {
		got[i] = got[i][2:]
	}
	slices.Sort(got)
	w.equal(got, want...)
}

func TestNotices(t *testing.T) {
	refuseBo := func(_ byte, m *smtpclient.Message, deliver func() smtpclient.Outcome) smtpclient.Outcome {
		o := deliver()
		o.Results[0] = smtpclient.Result{Status: smtpclient.Failed, Code: "5.1.1"}
		return o
	}
	for name, c := range map[string]struct {
		from, domain string
		notify, want []string
	}{
		"default":     {"anna@example.org", "example.net", nil, []string{"failed 5.1.1"}},
		"never":       {"anna@example.org", "example.net", []string{"NEVER"}, nil},
		"both":        {"anna@example.org", "example.net", []string{"SUCCESS", "FAILURE"}, []string{"failed 5.1.1 relayed 2.0.0"}},
		"null sender": {"", "example.net", nil, nil},
		"null MX":     {"anna@example.org", "null.example", nil, []string{"failed 5.1.10 failed 5.1.10"}},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.start(1, refuseBo, nil)
			w.send(w.anna, 1, c.from, mailstore.Addressee{Address: "bo@" + c.domain, Notify: c.notify}, mailstore.Addressee{Address: "cia@" + c.domain, Notify: c.notify})
			w.drained()
			w.equal(w.notices(), c.want...)
		})
	}
}

func TestOneDelayNoticeThenBounce(t *testing.T) {
	w := newWorld(t)
	w.start(1, func(_ byte, m *smtpclient.Message, _ func() smtpclient.Outcome) smtpclient.Outcome {
		return answer(m, smtpclient.Deferred, "4.2.0")
	}, func(c *Config) { c.Retry, c.DelayNotice = []time.Duration{time.Millisecond}, time.Millisecond })
	w.sendTo(1, "bo@example.net")
	testkit.WaitUntil(w, 2*time.Minute, "five attempts", func() bool { return w.entries()[0].Attempts > 5 })
	w.s.Advance(101 * time.Hour)
	w.drained()
	w.equal(w.notices(), "delayed 4.2.0", "failed 4.2.0")
}

func TestNodeWithoutRoutePassesItsTurn(t *testing.T) {
	w := newWorld(t)
	w.start(2, func(node byte, m *smtpclient.Message, deliver func() smtpclient.Outcome) smtpclient.Outcome {
		if node == 2 {
			return deliver()
		}
		o := answer(m, smtpclient.Deferred, "4.4.1")
		o.Down = true
		return o
	}, func(c *Config) { c.ReplyTimeout = time.Minute })
	w.sendTo(1, "bo@example.net")
	w.equal(w.drained(), "2 bo@example.net")
}

func TestDeadDestinationIsNotTriedForEachEntry(t *testing.T) {
	w := newWorld(t)
	var tries atomic.Int32
	var alive atomic.Bool
	for range 100 {
		w.sendTo(1, "bo@dead.example")
	}
	w.start(1, func(_ byte, m *smtpclient.Message, deliver func() smtpclient.Outcome) smtpclient.Outcome {
		if alive.Load() || m.To[0].Address == "bo@example.net" {
			return deliver()
		}
		tries.Add(1)
		o := answer(m, smtpclient.Deferred, "4.4.1")
		o.Down = true
		return o
	}, nil)
	r := w.runners[0]
	testkit.WaitUntil(w, 2*time.Minute, "the failure", func() bool { return r.Stats().Down == 1 })
	w.sendTo(1, "bo@example.net")
	testkit.WaitUntil(w, 2*time.Minute, "other mail", func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.stats.results[mailstore.Delivered].Load() == 1 && r.running == 0
	})
	if n := tries.Load(); n > firstWindow {
		t.Errorf("%d tries", n)
	}
	alive.Store(true)
	_, _, err := w.s.Commit.ChangeQueue(t.Context(), commit.QueueTry, lookup.QueueFilter{})
	testkit.NoError(t, err)
	if n := len(w.drained()); n != 101 {
		t.Errorf("%d deliveries", n)
	}
}

func TestEntriesOfDeadDestinationExpire(t *testing.T) {
	w := newWorld(t)
	for range 20 {
		w.sendTo(1, "bo@dead.example")
	}
	w.start(1, func(_ byte, m *smtpclient.Message, _ func() smtpclient.Outcome) smtpclient.Outcome {
		o := answer(m, smtpclient.Deferred, "4.4.1")
		o.Down = true
		return o
	}, func(c *Config) { c.ReplyTimeout, c.Lifetime = 20*time.Second, 200*time.Millisecond })
	w.drained()
	w.equal(w.notices(), slices.Repeat([]string{"failed 4.4.1"}, 20)...)
}

func TestResultSurvivesLossOfMajority(t *testing.T) {
	w := newWorld(t)
	var refusals atomic.Int32
	w.start(1, func(_ byte, _ *smtpclient.Message, deliver func() smtpclient.Outcome) smtpclient.Outcome {
		o := deliver()
		w.s.Solo(w.anna.Group()).Before(func(cluster.Proposal) error {
			if refusals.Add(1) < 3 {
				return cluster.ErrUnavailable
			}
			return nil
		})
		return o
	}, func(c *Config) { c.ReplyTimeout = time.Minute })
	w.sendTo(1, "bo@example.net")
	w.equal(w.drained(), "1 bo@example.net")
}

func TestAccountsTakeTurns(t *testing.T) {
	d := New(Config{}).findDestination("example.net")
	for i, account := range []mailstore.AccountID{1, 1, 1, 1, 2, 2, 3} {
		d.add(&item{Schedule: mailstore.Schedule{Account: account, Created: uint64(i)}}, account != 3)
	}
	var order []uint64
	for len(d.lanes) > 0 {
		it := d.nextItem(nil)
		d.remove(it)
		order = append(order, it.Created)
	}
	if want := []uint64{0, 4, 6, 1, 5, 2, 3}; !slices.Equal(order, want) {
		t.Errorf("order %v, want %v", order, want)
	}
}

func TestRetrySchedule(t *testing.T) {
	const minute, hour = time.Minute, time.Hour
	r := New(Config{Retry: []time.Duration{6 * minute, 14 * minute, 30 * minute, 70 * minute, 2 * hour}, DelayNotice: 4 * hour, Lifetime: 120 * hour})
	var ages []time.Duration
	for age := time.Duration(0); age < 120*hour; {
		age += r.retryAfter(age, age >= 4*hour)
		ages = append(ages, age)
	}
	if want := []time.Duration{6 * minute, 20 * minute, 50 * minute, 2 * hour, 4 * hour}; !slices.Equal(ages[:5], want) || ages[len(ages)-1] != 120*hour {
		t.Errorf("attempts at %v", ages)
	}
}
