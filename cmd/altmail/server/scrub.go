package server

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/mailstore/audit"
)

const (
	scrubFact  = "scrubbed-at"
	scrubEvery = 7 * 24 * time.Hour // R6
	// maxRest bounds one pause of the scrub.
	maxRest = 100 * time.Millisecond
)

// scrub rereads all data on this node's disk once a week and repairs damage.
func (n *Node) scrub() {
	n.chore(scrubFact, scrubEvery, "could not finish verifying the disk", func(ctx context.Context) error {
		begun := time.Now()
		_, err := n.scrubOnce(ctx, throttled(ctx))
		if err == nil {
			n.log.Info("finished verifying the disk", "took", time.Since(begun).Round(time.Second))
		}
		return err
	})
}

// throttled returns a function that pauses its caller, so that it works a fifth of the
// time.
func throttled(ctx context.Context) func() {
	worked := time.Now()
	return func() {
		pause(ctx, min(4*time.Since(worked), maxRest))
		worked = time.Now()
	}
}

// scrubOnce verifies the state, log and bodies of every group and returns the damage
// found. It calls rest periodically.
func (n *Node) scrubOnce(ctx context.Context, rest func()) (found []string, err error) {
	n.scrubbing.Lock()
	defer n.scrubbing.Unlock()
	for _, r := range n.node.Replicas() {
		g := r.ID()
		done, err := n.node.Scrub(ctx, g, rest)
		if err != nil {
			return found, fmt.Errorf("group %s: %w", g, err)
		}
		if done.Repaired {
			found = append(found, fmt.Sprintf("group %s: the state was damaged and was replaced by a copy from another node", g))
		}
		bodies, err := n.bodies.Scrub(ctx, g)
		if err != nil {
			return found, err
		}
		if bodies.Damaged > 0 {
			found = append(found, fmt.Sprintf("group %s: %d bodies were damaged and come from other nodes", g, bodies.Damaged))
		}
	}
	return found, nil
}

// verifyState recomputes a group's digest, and replaces a state that does not match.
func (n *Node) verifyState(ctx context.Context, g cluster.GroupID) error {
	_, err := n.node.ScrubState(ctx, g, nil)
	return err
}

// damage tracks the damage found on this node and its repairs.
type damage struct {
	mu    sync.Mutex
	count map[group.AlarmKind]uint64
	todo  map[finding]struct{} // to be recorded
	wake  chan struct{}
}

// finding is one audit record. Repeats within a minute are merged.
type finding struct {
	kind  group.AlarmKind
	group cluster.GroupID
}

// Kinds of body damage, in addition to the groups' alarm kinds.
const (
	bodyDamaged group.AlarmKind = "body-damaged"
	bodyHealed  group.AlarmKind = "body-healed"
)

// damageKinds lists the counters, so that all are exported from 0. An alert on an
// increase would miss a counter that first appears as 1.
var damageKinds = []group.AlarmKind{
	bodyDamaged, bodyHealed,
	group.AlarmDamaged, group.AlarmDiverged, group.AlarmNoMajority, group.AlarmRepaired, group.AlarmLogLost,
	group.AlarmRolledBack, group.AlarmForked,
}

func newDamage() damage {
	count := map[group.AlarmKind]uint64{}
	for _, k := range damageKinds {
		count[k] = 0
	}
	return damage{count: count, todo: map[finding]struct{}{}, wake: make(chan struct{}, 1)}
}

// damaged is called for each damage found on this node and each repair. It does not
// block.
func (n *Node) damaged(kind group.AlarmKind, g cluster.GroupID) {
	n.damage.mu.Lock()
	defer n.damage.mu.Unlock()
	n.damage.count[kind]++
	n.damage.todo[finding{kind, g}] = struct{}{}
	select {
	case n.damage.wake <- struct{}{}:
	default:
	}
}

// alarm handles a group's alarms, of which only some report damage.
func (n *Node) alarm(a group.Alarm) {
	if slices.Contains(damageKinds, a.Kind) {
		n.damaged(a.Kind, a.Group)
	}
}

// recordDamage writes findings and repairs to the audit log as soon as the cluster
// accepts them.
func (n *Node) recordDamage() {
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-n.damage.wake:
		}
		n.damage.mu.Lock()
		todo := n.damage.todo
		n.damage.todo = map[finding]struct{}{}
		n.damage.mu.Unlock()
		for f := range todo {
			for {
				ctx, cancel := context.WithTimeout(n.ctx, time.Minute)
				err := n.audit.Write(ctx, audit.Event{Verb: "node damage", Object: "group " + f.group.String(), Detail: string(f.kind), Outcome: audit.Done})
				cancel()
				if err == nil {
					break
				}
				if !pause(n.ctx, time.Second) {
					return
				}
			}
		}
		if !pause(n.ctx, time.Minute) {
			return
		}
	}
}

func (n *Node) bodyHealed(g cluster.GroupID, id cluster.BodyID, done bool) {
	if !done {
		n.damaged(bodyDamaged, g)
		return
	}
	n.log.Info("damaged body healed from another node", "group", g)
	n.damaged(bodyHealed, g)
}

// degraded returns this node's problems outside its groups.
func (n *Node) degraded() (out []string) {
	out = append(n.intakeWarnings(), n.senderWarnings()...)
	out = append(out, n.junkWarnings()...)
	out = append(out, n.audit.Floods()...)
	room, reads := n.bodies.Disk()
	if !reads {
		out = append(out, "its disk fails reads; mail is read from other nodes")
	}
	if n.space.Waited() > 0 || n.bodies.Full() {
		out = append(out, "its disk is full; it refuses mail and continues by itself when there is space. Free some (df "+n.cfg.DataDir+")")
	} else if !room {
		out = append(out, "its disk is nearly full; it takes no new mail")
	}
	if time.Now().After(n.cert.leaf("").NotAfter) {
		out = append(out, "its certificate for mail clients has expired; renew it")
	}
	if why := n.cert.failure.Load(); why != nil {
		out = append(out, "it WILL NOT START AGAIN until its certificate is fixed: "+*why)
	}
	return out
}
