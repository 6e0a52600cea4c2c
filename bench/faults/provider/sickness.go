package provider

import (
	"errors"
	"syscall"
	"time"

	"altmail.se/altmail/bench/faults/sick"
	"altmail.se/altmail/bench/lab"
)

// sickNode is an action that only a soak test plays, because it takes real time and needs users who
// are active meanwhile.
var sickNode = action{"sick node", 6, (*run).sickenNode, nil, global | whole}

// sicknesses are the ways in which a node can half work on loopback. None ends its process. The fault
// run has those that need a simulated network or disk.
var sicknesses = []sick.Failure{
	{Text: "starved CPU", Inject: sick.ThrottleCPU(10*time.Millisecond, 190*time.Millisecond)},
	{Text: "frozen", Inject: freezeNode},
	{Text: "calls to it take 300 ms more", Inject: delayCalls(300 * time.Millisecond)},
	{Text: "calls to it take 8 s more", Inject: delayCalls(8 * time.Second)},
}

func freezeNode(n *lab.Node) (func() error, error) {
	return func() error { return n.Signal(syscall.SIGCONT) }, n.Signal(syscall.SIGSTOP)
}

// delayCalls slows the connections that other nodes open to a node, but not those that it opens.
func delayCalls(rtt time.Duration) sick.Injector {
	return func(n *lab.Node) (func() error, error) {
		if n.Relay == nil {
			return nil, errors.New("a node without distance cannot get a delay")
		}
		n.Relay.SetExtraRTT(rtt)
		return func() error {
			n.Relay.SetExtraRTT(0)
			return nil
		}, nil
	}
}

// sickenNode lets any node half work for a while, also the spared one. The users stay on it. A healthy
// node must accept mail before the failure ends, and the cluster must recover afterwards.
func (r *run) sickenNode(*account) error {
	victim := pickOne(r, r.cluster.Nodes)
	failure := pickOne(r, sicknesses)
	duration := time.Duration(5+r.rng.IntN(36)) * time.Second
	r.node = r.pickOtherNode(victim)
	r.noteStep("%s for %s: %s", victim.Name, duration, failure.Text)
	r.stalls.excuseNode(victim)
	defer r.stalls.excuseNode(nil)
	end, err := failure.Inject(victim)
	if err != nil {
		return err
	}
	select {
	case <-r.ctx.Done():
	case <-time.After(duration):
	}
	err = errors.Join(r.load.AwaitDelivery(r.node), end())
	if err != nil {
		return err
	}
	r.stalls.excuseNode(nil)
	return r.awaitHealthy()
}
