package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab/customer"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/demo"
	"altmail.se/altmail/frontend/provider/stripe/stripetest"
)

// shop is a cluster of three nodes that takes sign-ups.
type shop struct {
	*outside
	cluster *demo.Cluster
	nodes   []*demo.Node
}

// TestStripeInCluster plays Stripe and its customers against real nodes. At the end it searches all that
// the nodes have stored for the payer's name.
func TestStripeInCluster(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("cluster")
	d.SignUp = true
	testkit.NoError(t, d.Start(3))
	s := &shop{outside: o, cluster: d, nodes: d.Info.Nodes}
	o.ok("plan", "set", "large", "--stripe-price", "price_large", "--config", s.nodes[0].Config)
	credential := o.grant(d, "outside")

	s.raceForNames()
	s.sendEveryOrder()
	s.checkPayerIsNowhere(credential)
}

// signUpAt signs up from a network of its own for each number, since a network has few pending accounts.
// Each number has its own password too, or the form would count as one that its buyer has sent twice.
func (s *shop) signUpAt(n *demo.Node, number int, name string) (reference string, err error) {
	browser := customer.Browser{Source: fmt.Sprintf("127.%d.0.1", 10+number)}
	return browser.SignUp(s.t.Context(), n.Web, name+"@altmail.example", "demo", fmt.Sprint("a moose in garden ", number))
}

// raceForNames lets three buyers ask for one name, or for look-alikes, at three nodes at once.
func (s *shop) raceForNames() {
	spellings := [][]string{{"bill", "bill", "bill"}, {"bill", "bi11", "b.ill"}, {"marna", "rnarna", "mama"}}
	for round := range 3 * len(spellings) {
		names := spellings[round%len(spellings)]
		errs := make([]error, len(s.nodes))
		var wg sync.WaitGroup
		for i, n := range s.nodes {
			wg.Go(func() { _, errs[i] = s.signUpAt(n, 3*round+i, fmt.Sprintf("%s%c", names[i], 'a'+round)) })
		}
		wg.Wait()
		winners := 0
		unknown := 0
		for _, err := range errs {
			refusal, isRefused := errors.AsType[*customer.StatusError](err)
			switch {
			case err == nil:
				winners++
			case isRefused && refusal.Status == http.StatusServiceUnavailable:
				unknown++
			case !isRefused || !strings.Contains(refusal.Text, "not available"):
				s.t.Errorf("%q: %v", names, err)
			}
		}
		if winners > 1 || winners+unknown == 0 {
			s.t.Errorf("%d buyers of %q reach the payment: %v", winners, names, errs)
		}
	}
}

// billedAccount is the part of account list --json that Stripe's events decide.
type billedAccount struct {
	Status    string `json:"status"`
	Plan      string `json:"plan"`
	PaidUntil string `json:"paid_until"`
	Renews    bool   `json:"renews"`
	Customer  string `json:"customer"`
}

// subscriber has the events of one customer, in the order in which they are sent.
type subscriber struct {
	address string
	events  [][]byte
	want    billedAccount
}

// subscriberEvents is the number of a subscriber's events.
const subscriberEvents = 4

// listPermutations returns every order of the numbers below n.
func listPermutations(n int) [][]int {
	if n == 0 {
		return [][]int{{}}
	}
	var all [][]int
	for _, shorter := range listPermutations(n - 1) {
		for i := range n {
			all = append(all, slices.Insert(slices.Clone(shorter), i, n-1))
		}
	}
	return all
}

// addSubscriber signs up, and returns the events of a customer who subscribes, changes to a shorter period
// of another plan, and cancels. So the date is from one invoice, and the plan from the other.
func (s *shop) addSubscriber(number int, order []int) (subscriber, error) {
	var name, reference string
	attempt := 0
	err := s.retryUntilDone(func() (err error) {
		attempt++ // an attempt with an unknown outcome may have taken its name
		name = fmt.Sprintf("buyer%03dx%d", number, attempt)
		reference, err = s.signUpAt(s.nodes[number%len(s.nodes)], 50+number, name)
		return err
	})
	if err != nil {
		return subscriber{}, fmt.Errorf("sign up as %s: %w", name, err)
	}
	c := stripetest.NewSubscriber(reference)
	c.Version = []string{stripetest.BeforeBasil, stripetest.AfterBasil}[number%2]
	start := time.Now().UTC().Add(-time.Hour)
	end := start.AddDate(1, 0, 0)
	first := stripetest.Invoice{ID: stripetest.NewID("in"), Price: "price_demo", Start: start, End: end}
	second := stripetest.Invoice{
		ID:          stripetest.NewID("in"),
		Price:       "price_large",
		FormerPrice: first.Price,
		Start:       start.Add(time.Minute),
		End:         end.AddDate(0, 0, -10),
	}
	events := [subscriberEvents][]byte{
		c.CompleteCheckout(stripetest.Session{ID: stripetest.NewID("cs")}, start, true),
		c.PayInvoice(first),
		c.PayInvoice(second),
		c.UpdateSubscription(start.Add(2*time.Minute), "active", true),
	}
	out := subscriber{
		address: name + "@altmail.example",
		want:    billedAccount{"active", "large", first.End.Format(time.DateOnly), false, c.ID},
	}
	for _, i := range order {
		out.events = append(out.events, events[i])
	}
	return out, nil
}

// retryUntilDone calls try until it succeeds, and returns its last error if that takes too long.
func (s *shop) retryUntilDone(try func() error) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), 2*patience)
	defer cancel()
	for {
		err := try()
		if err == nil || !pause(ctx, 50*time.Millisecond) {
			return err
		}
	}
}

// postEvent sends an event once.
func (s *shop) postEvent(n *demo.Node, event []byte) error {
	return stripetest.PostEvent(s.t.Context(), n.Web, s.cluster.Info.StripeSecret, time.Now(), event)
}

// deliverEvent repeats an event at one node after the other, from a first one on, until it gets 200.
func (s *shop) deliverEvent(first int, event []byte) error {
	next := first
	return s.retryUntilDone(func() error {
		n := s.nodes[next%len(s.nodes)]
		next++
		return s.postEvent(n, event)
	})
}

// runInParallel calls f for each number below n, in some goroutines.
func runInParallel(n, goroutines int, f func(i int) error) error {
	errs := make([]error, n)
	var wg sync.WaitGroup
	for first := range goroutines {
		wg.Go(func() {
			for i := first; i < n && errs[first] == nil; i += goroutines {
				errs[first] = f(i)
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// sendEveryOrder has a customer for each order of the events, and some more whose events all come at once.
func (s *shop) sendEveryOrder() {
	const simultaneous = 6
	var orders [][]int
	for _, order := range listPermutations(subscriberEvents) {
		orders = append(orders, order, order) // one for each API version
	}
	all := make([]subscriber, len(orders)+simultaneous)
	testkit.NoError(s.t, runInParallel(len(all), 3, func(i int) (err error) {
		all[i], err = s.addSubscriber(i, orders[i%len(orders)])
		return err
	}))
	for round := range subscriberEvents {
		s.sendRound(all[:len(orders)], round)
	}
	for _, c := range all[len(orders):] {
		testkit.NoError(s.t, runInParallel(len(c.events), len(c.events), func(i int) error { return s.deliverEvent(i, c.events[i]) }))
	}
	s.checkSubscribers("after each event", all)

	s.kill(s.cluster, s.nodes[1:]...)
	if err := s.postEvent(s.nodes[0], all[0].events[0]); !strings.Contains(fmt.Sprint(err), "answers 503") {
		s.t.Errorf("an event without a majority: %v", err)
	}
	s.restartNodes(s.nodes[1:]...)
	testkit.NoError(s.t, runInParallel(len(all), 4, func(i int) error {
		return errors.Join(s.deliverEvent(i, all[i].events[1]), s.deliverEvent(i+1, all[i].events[0]))
	}))
	s.checkSubscribers("after late copies", all)
}

// sendRound sends one event of each customer, and some of them to two nodes at once. In the middle, it
// kills the directory's leader, or in every other round another node.
func (s *shop) sendRound(all []subscriber, round int) {
	middle := make(chan struct{})
	result := make(chan error, 1)
	victim := s.nodes[(s.findDirectoryLeader()+round%2)%len(s.nodes)]
	go func() {
		result <- runInParallel(len(all), 4, func(i int) error {
			if i == len(all)/2 {
				close(middle)
			}
			copies := 1 + (i+round)%3/2
			return runInParallel(copies, copies, func(k int) error {
				return s.deliverEvent(i/3+round+k, all[i].events[round])
			})
		})
	}()
	select {
	case <-middle:
	case err := <-result:
		result <- err
	}
	s.kill(s.cluster, victim)
	testkit.NoError(s.t, <-result)
	s.restartNodes(victim)
}

func (s *shop) restartNodes(nodes ...*demo.Node) {
	for _, n := range nodes {
		testkit.NoError(s.t, s.cluster.Serve(n))
	}
	testkit.NoError(s.t, s.cluster.WaitHealthy(len(s.nodes), 2*patience))
}

// findDirectoryLeader returns an index of nodes.
func (s *shop) findDirectoryLeader() int {
	leader := -1
	testkit.NoError(s.t, s.retryUntilDone(func() error {
		var status struct {
			Nodes  []struct{ ID, Name string }
			Groups []struct{ Leader string }
		}
		out, _ := s.run("cluster", "status", "--json", "--config", s.nodes[0].Config) // a warning has a code
		if err := json.Unmarshal([]byte(out), &status); err != nil {
			return err
		}
		for _, member := range status.Nodes {
			if member.ID == status.Groups[0].Leader {
				leader = slices.IndexFunc(s.nodes, func(n *demo.Node) bool { return n.Name == member.Name })
				return nil
			}
		}
		return errors.New("the directory has no leader")
	}))
	return leader
}

// checkSubscribers compares each account at each node with what its events mean. No event may still wait.
func (s *shop) checkSubscribers(when string, all []subscriber) {
	for _, n := range s.nodes {
		var list struct {
			Accounts []struct {
				Addresses []string
				billedAccount
			}
		}
		testkit.NoError(s.t, json.Unmarshal([]byte(s.ok("account", "list", "--json", "--config", n.Config)), &list))
		got := map[string]billedAccount{}
		for _, a := range list.Accounts {
			got[a.Addresses[0]] = a.billedAccount
		}
		for _, c := range all {
			if got[c.address] != c.want {
				s.t.Errorf("%s, %s has %s as %+v, want %+v", when, n.Name, c.address, got[c.address], c.want)
			}
		}
	}
	testkit.NoError(s.t, s.retryUntilDone(func() error {
		status := s.ok("billing", "status", "--config", s.nodes[0].Config)
		if !strings.Contains(status, "no payment needs you") {
			return fmt.Errorf("%s, the status is:\n%s", when, status)
		}
		return nil
	}))
}
