// Package soak runs three distant nodes for hours, under a steady load and with the actions and
// faults of the provider run. It checks that no acknowledged mail is lost, that each cache keeps its
// bound, and that a node's other use of memory, goroutines, descriptors and disk levels off. See
// bench/README.md.
package soak

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"altmail.se/altmail/bench/faults/provider"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/bench/lab/receiver"
)

const (
	// patience is the deadline of each client.
	patience = 90 * time.Second
	// drainTime is how long the queue may take to empty. An entry for which a killed node had a permit
	// waits until the permit expires.
	drainTime = 5 * time.Minute
)

// Options describe a soak test.
type Options struct {
	provider.Options
	Duration time.Duration
	// Users are always busy. The Dormant accounts get mail and log in only a few times.
	Users, Dormant int
}

// Run runs a soak test. It returns what it has measured also if a rule was broken.
func Run(ctx context.Context, o Options) (*Result, error) {
	t := &test{
		Options:   o,
		ctx:       ctx,
		stopped:   make(chan struct{}),
		latencies: map[string][]float64{},
		result:    &Result{Seed: o.Seed, Users: o.Users, Dormant: o.Dormant, RTT: o.RTT.String(), Done: map[string]int{}},
	}
	var err error
	t.relay, err = receiver.Start(receiver.Config{OnMessage: t.recordRelayed})
	if err != nil {
		return nil, err
	}
	t.stopUsers = sync.OnceFunc(func() {
		close(t.stopped)
		t.workers.Wait()
	})
	t.result.Actions, err = provider.Soak(ctx, o.Options, o.Duration, t)
	t.stopUsers()
	return t.result, errors.Join(err, t.relay.Close(), t.result.checkCaches(), t.result.checkGrowth())
}

// test is a running soak test. It implements provider.Load.
type test struct {
	Options
	ctx     context.Context
	relay   *receiver.Server // takes the cluster's mail for the outside
	relayed sync.Map         // has the subject of each such message as a key

	users, dormant []*user
	// witness gets the mail that shows whether a node accepts any. Only the provider run uses it.
	witness *user

	workers   sync.WaitGroup // the users and the sampler
	stopped   chan struct{}
	stopUsers func()
	working   sync.RWMutex // each operation of a user holds it for reading

	mu        sync.Mutex // guards the fields below
	nodes     []*lab.Node
	spared    *lab.Node
	violation error                // the first broken rule
	latencies map[string][]float64 // milliseconds of each operation since the last sample, by its name
	failed    int                  // operations with a temporary error since the last sample
	result    *Result
}

func (t *test) recordRelayed(m receiver.Message) error {
	t.relayed.Store(client.Header(m.Raw, "Subject"), true)
	return nil
}

func (t *test) wasRelayed(subject string) bool {
	_, ok := t.relayed.Load(subject)
	return ok
}

// Start implements provider.Load.
func (t *test) Start(c *lab.Cluster) error {
	t.nodes = slices.Clone(c.Nodes)
	for _, setting := range [][2]string{
		{"outbound.smarthost_tls", "none"},
		{"outbound.smarthost", t.relay.Addr},
		{"outbound.recipients_per_day", "0"},
		{"outbound.retry", `["5s"]`},
	} {
		_, err := c.Pipe(t.ctx, c.Nodes[0], "", "config", "set", setting[0], setting[1])
		if err != nil {
			return err
		}
	}
	for i := range t.Users {
		t.users = append(t.users, newUser(t, i))
	}
	t.witness = newUser(t, t.Users+t.Dormant)
	// No dormant account exists yet.
	err := forEachUser(t.listAccounts(), func(u *user) error { return c.AddAccount(t.ctx, c.Nodes[0], u.Account) })
	if err != nil {
		return err
	}
	err = t.addDormantUsers(c.Nodes[0])
	if err != nil {
		return err
	}
	for _, u := range t.users {
		t.workers.Go(u.useMail)
	}
	for first := range min(visitors, t.Dormant) {
		t.workers.Go(func() { t.visitDormantUsers(first) })
	}
	t.workers.Go(t.takeSamples)
	return t.awaitFirstDelivery()
}

// awaitFirstDelivery waits until the load runs. The first action could otherwise pause the users
// for the whole of a short test.
func (t *test) awaitFirstDelivery() error {
	ctx, cancel := context.WithTimeout(t.ctx, drainTime)
	defer cancel()
	err := process.Poll(ctx, 250*time.Millisecond, func() (bool, error) {
		t.mu.Lock()
		defer t.mu.Unlock()
		return t.result.Done[opDeliver] > 0, t.violation
	})
	if err != nil {
		return fmt.Errorf("waiting for the first delivery: %w", err)
	}
	return nil
}

func (t *test) listAccounts() []*user {
	return slices.Concat(t.users, t.dormant, []*user{t.witness})
}

// AwaitDelivery implements provider.Load.
func (t *test) AwaitDelivery(n *lab.Node) error {
	return t.repeatCheck(t.witness, func(u *user) error { return u.receiveMailAt(n) })
}

// UseNodes implements provider.Load.
func (t *test) UseNodes(running []*lab.Node, spared *lab.Node) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.nodes = running
	t.spared = spared
	return t.violation
}

// Pause implements provider.Load. It lets the queue drain first, because a restore holds queued mail.
func (t *test) Pause(action func() error) error {
	t.working.Lock()
	defer t.working.Unlock()
	err := t.checkUsers((*user).verifySent)
	if err != nil {
		return err
	}
	return action()
}

// Finish implements provider.Load.
func (t *test) Finish(c *lab.Cluster) error {
	t.stopUsers()
	if t.violation != nil {
		return t.violation
	}
	err := t.checkUsers((*user).verifySent)
	if err != nil {
		return err
	}
	for _, n := range c.Nodes {
		t.nodes = []*lab.Node{n}
		err = t.checkUsers((*user).verifyAllMail)
		if err != nil {
			return fmt.Errorf("at %s: %w", n.Name, err)
		}
	}
	return forEachUser(t.listAccounts(), func(u *user) error {
		return c.Nodes[0].CallAdmin(t.ctx, "CloseAccount", map[string]any{"address": u.Address, "now": true}, &struct{}{})
	})
}

// checkUsers runs a check for each stopped user.
func (t *test) checkUsers(check func(*user) error) error {
	return forEachUser(t.listAccounts(), func(u *user) error { return t.repeatCheck(u, check) })
}

// repeatCheck repeats a check after a temporary error, and while mail is on its way.
func (t *test) repeatCheck(u *user, check func(*user) error) error {
	ctx, cancel := context.WithTimeout(t.ctx, drainTime)
	defer cancel()
	defer u.closeIMAP()
	var last error
	err := process.Poll(ctx, 250*time.Millisecond, func() (bool, error) {
		u.closeIMAP()
		last = check(u)
		return !client.IsTemporary(last) && !errors.Is(last, errNotArrived), nil
	})
	return errors.Join(last, err)
}

// pickNode returns one of the nodes that ran after the last step.
func (t *test) pickNode(rng *rand.Rand) *lab.Node {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.nodes[rng.IntN(len(t.nodes))]
}

// recordOperation records the outcome of an operation. Any error but a temporary one breaks a rule.
func (t *test) recordOperation(u *user, name string, took time.Duration, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case err == nil:
		t.result.Done[name]++
		t.latencies[name] = append(t.latencies[name], float64(took.Microseconds())/1000)
	case client.IsTemporary(err):
		t.result.Failed++
		t.failed++
	case t.violation == nil:
		t.violation = fmt.Errorf("%s of %s: %w", name, u.Address, err)
	}
}
