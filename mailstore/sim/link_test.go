package sim

import (
	"time"

	"altmail.se/altmail/cluster"
)

// capacity limits each direction of every node's link. The zero capacity has no limit.
type capacity struct {
	mbit  int
	queue time.Duration
}

// direction is one half of a node's link.
type direction struct {
	node   cluster.NodeID
	inward bool
}

// crossLinks returns the time that a message spends at the links of two nodes; mu is held. A full
// queue slows its senders, as with TCP, so nothing waits for longer than the queue's length.
func (n *network) crossLinks(from, to cluster.NodeID, size int) time.Duration {
	if n.link.mbit == 0 {
		return 0
	}
	sending := time.Duration(8*size) * time.Microsecond / time.Duration(n.link.mbit)
	took := sending
	for _, d := range []direction{{from, false}, {to, true}} {
		wait := min(max(time.Until(n.busy[d]), 0), n.link.queue)
		n.occupyLink(d, wait+sending)
		took += wait
	}
	return took
}

// occupyLink keeps a link busy for at least some time from now; mu is held.
func (n *network) occupyLink(d direction, lasts time.Duration) {
	if end := time.Now().Add(lasts); end.After(n.busy[d]) {
		n.busy[d] = end
	}
}

// fillQueue keeps a queue full for a while, as a client's upload or download does.
func (n *network) fillQueue(d direction, lasts time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.occupyLink(d, lasts)
}
