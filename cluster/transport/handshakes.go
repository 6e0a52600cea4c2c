package transport

import (
	"net"
	"net/netip"
	"slices"
	"sync"

	"altmail.se/altmail/cluster"
)

// handshakes bounds the accepted connections that are not authenticated yet. At
// a limit an older connection is closed, never the new one: otherwise idle
// connections could lock the members out.
type handshakes struct {
	mu      sync.Mutex
	pending []handshake // oldest first
	members map[route]string
}

// route is one direction of contact with a member. With NAT or several
// interfaces the two directions have different addresses.
type route struct {
	node     cluster.NodeID
	accepted bool
}

type handshake struct {
	conn     *rawConn
	source   string
	reserved bool // from a member's address: not counted in maxShaking
}

// reserveAddress records the address of a member.
func (h *handshakes) reserveAddress(r route, addr net.Addr) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.members == nil {
		h.members = map[route]string{}
	}
	h.members[r] = hostOf(addr)
}

// releaseAddress ends the reservation for a node.
func (h *handshakes) releaseAddress(id cluster.NodeID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.members, route{id, false})
	delete(h.members, route{id, true})
}

// begin adds a connection from ip. If that exceeds a limit, it returns another
// connection, which the caller must close.
func (h *handshakes) begin(c *rawConn, ip string) (displaced *rawConn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	next := handshake{conn: c, source: ip}
	for _, member := range h.members {
		next.reserved = next.reserved || member == ip
	}
	if a, err := netip.ParseAddr(ip); err == nil && a.Is6() && !next.reserved {
		next.source = netip.PrefixFrom(a, 64).Masked().String()
	}
	count, strangers, busiest := map[string]int{}, 0, ""
	for _, p := range h.pending {
		count[p.source]++
		if !p.reserved {
			strangers++
			if count[p.source] > count[busiest] {
				busiest = p.source
			}
		}
	}
	switch {
	case count[next.source] >= maxShakingPerIP:
		displaced = h.displaceOldest(next.source)
	case !next.reserved && strangers >= maxShaking:
		displaced = h.displaceOldest(busiest)
	}
	h.pending = append(h.pending, next)
	return displaced
}

// displaceOldest removes the oldest connection of a source. mu is held.
func (h *handshakes) displaceOldest(source string) *rawConn {
	i := slices.IndexFunc(h.pending, func(p handshake) bool { return p.source == source })
	c := h.pending[i].conn
	h.pending = slices.Delete(h.pending, i, i+1)
	return c
}

func (h *handshakes) end(c *rawConn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.pending = slices.DeleteFunc(h.pending, func(p handshake) bool { return p.conn == c })
}
