package server

import (
	"context"
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/message/fulltext"
	"altmail.se/altmail/mailstore/body"
)

// check answers the admin API's questions about this node's stores.
func (n *Node) check(ctx context.Context, r *adminpb.CheckRequest) (*adminpb.CheckResponse, error) {
	if r.Erased {
		dead, err := n.dead(ctx, true)
		return &adminpb.CheckResponse{Dead: dead}, err
	}
	var repaired []string
	if r.Repair {
		var err error
		if repaired, err = n.scrubOnce(ctx, func() {}); err != nil {
			return nil, err
		}
		if err := n.healed(ctx); err != nil {
			return nil, err
		}
	}
	if err := n.states.arrived(); err != nil {
		return nil, err
	}
	out, err := n.states.check(ctx, &bodyCheck{bodies: n.bodies, live: &n.states, read: r.Bodies, wait: true})
	if err == nil {
		err = n.states.checkIndex(ctx, n.search, n.ring, n.lookup.Indexed(fulltext.Extract), r.Bodies, out)
	}
	if err != nil {
		return nil, err
	}
	out.Repaired = repaired
	return out, nil
}

// lateBody is how long a check waits for a body. A running node may apply an entry while
// its body is still in transit or waits for a sync.
const lateBody = 5 * time.Second

// bodyCheck checks the bodies that a state refers to.
type bodyCheck struct {
	bodies *body.Store
	live   body.Liveness
	read   bool // verify the bytes, too
	wait   bool // for late bodies; cleared when one does not arrive
}

// checkBody describes any problem with a body that the state referenced when the check
// began.
func (c *bodyCheck) checkBody(ctx context.Context, g cluster.GroupID, id cluster.BodyID) (what string, err error) {
	for deadline := time.Now().Add(lateBody); ; {
		has := c.bodies.Has(g, id)
		if !has {
			what = "is missing"
		} else if !c.read {
			return "", nil
		} else if err := c.bodies.Verify(ctx, g, id); err != nil {
			what = fmt.Sprintf("cannot be read: %v", err)
		} else {
			return "", nil
		}
		// A body that was deleted during the check is not lost.
		if wanted, err := c.live.Referenced(g, id); err != nil || !wanted {
			return "", err
		}
		if c.wait = c.wait && time.Now().Before(deadline); has || !c.wait {
			return what, nil
		}
		if !pause(ctx, 20*time.Millisecond) {
			return "", ctx.Err()
		}
	}
}

// healPatience is how long a repair waits for bodies to come from other nodes.
const healPatience = time.Minute

// healed waits until all bodies known to be missing have been fetched. The check
// reports those that do not arrive.
func (n *Node) healed(ctx context.Context) error {
	wctx, cancel := context.WithTimeout(ctx, healPatience)
	defer cancel()
	t := time.NewTicker(50 * time.Millisecond)
	defer t.Stop()
	for n.bodies.Stats().Missing > 0 {
		select {
		case <-t.C:
		case <-wctx.Done():
			if errors.Is(wctx.Err(), context.DeadlineExceeded) && ctx.Err() == nil {
				return nil
			}
			return ctx.Err()
		}
	}
	return nil
}
