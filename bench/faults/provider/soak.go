package provider

import (
	"context"
	"errors"
	"slices"
	"time"

	"altmail.se/altmail/bench/lab"
)

// stepInterval is the least time between the beginnings of two steps of a soak test.
const stepInterval = 3 * time.Second

// Load is the work of further users, who stay active while the steps of a run are played.
type Load interface {
	// Start adds the users' accounts and lets the users begin.
	Start(c *lab.Cluster) error
	// UseNodes gives the users the running nodes, and names the one that is spared, if there is
	// one. It returns an error if a user has seen a broken rule.
	UseNodes(running []*lab.Node, spared *lab.Node) error
	// AwaitDelivery waits until a node accepts a message.
	AwaitDelivery(n *lab.Node) error
	// Pause stops the users, calls action, and lets the users continue.
	Pause(action func() error) error
	// Finish stops the users, verifies their mail and erases their accounts.
	Finish(c *lab.Cluster) error
}

// Soak plays steps under a load until the duration has passed, and ignores o.Steps. It returns how
// often it played each action, and a *Failure if the cluster breaks a rule.
//
// A restart would hide a leak. So one node is spared in the second half: it can fall sick, but only
// the other two are killed.
func Soak(ctx context.Context, o Options, duration time.Duration, load Load) (map[string]int, error) {
	played := map[string]int{}
	err := playScript(ctx, o, load, func(r *run) error { return r.playSoak(duration, played) })
	return played, err
}

func (r *run) playSoak(duration time.Duration, played map[string]int) error {
	err := r.load.Start(r.cluster)
	if err != nil {
		return err
	}
	choices := append(listChoices(r.rng), slices.Repeat([]action{sickNode}, sickNode.weight)...)
	pace := time.NewTicker(stepInterval)
	defer pace.Stop()
	number := 1
	for began := time.Now(); time.Since(began) < duration; number++ {
		if r.spared == nil && time.Since(began) > duration/2 {
			r.spared = r.listRunning()[0]
			choices = slices.DeleteFunc(choices, func(a action) bool { return a.kind&outage != 0 })
		}
		chosen := r.chooseAction(number, choices)
		if number == 1 {
			chosen = sickNode // so that the shortest test has one
		}
		err = r.playStepUnderLoad(number, chosen)
		if err != nil {
			return err
		}
		played[chosen.name]++
		<-pace.C
	}
	r.beginStep(number, "end")
	err = r.startAll()
	if err != nil {
		return err
	}
	err = r.load.Finish(r.cluster)
	if err != nil {
		return err
	}
	return r.verifyEnd()
}

func (r *run) playStepUnderLoad(number int, chosen action) error {
	play := func() error {
		err := r.playStep(number, chosen)
		if err != nil {
			return err
		}
		if r.spared != nil && !r.spared.Up() {
			return errors.New("the spared node was stopped, which would hide a leak")
		}
		return r.load.UseNodes(r.listRunning(), r.spared)
	}
	if chosen.kind&quiet == 0 {
		return play()
	}
	// The pause waits for the queue, whose mail may be at a stopped node or in the store.
	err := r.startAll()
	if err != nil {
		return err
	}
	return r.load.Pause(play)
}
