package transport

import (
	"net"
	"net/netip"
	"sync"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/admission"
)

// memberAddresses remembers the addresses of members, so that strangers cannot displace their
// handshakes.
type memberAddresses struct {
	mu     sync.Mutex
	routes map[route]netip.Addr
}

// route is one direction of contact with a member. With NAT or several
// interfaces the two directions have different addresses.
type route struct {
	node     cluster.NodeID
	accepted bool
}

// reserveAddress records the address of a member.
func (m *memberAddresses) reserveAddress(r route, addr net.Addr) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.routes == nil {
		m.routes = map[route]netip.Addr{}
	}
	m.routes[r] = admission.FindIP(addr)
}

// releaseAddress ends the reservation for a node.
func (m *memberAddresses) releaseAddress(id cluster.NodeID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.routes, route{id, false})
	delete(m.routes, route{id, true})
}

func (m *memberAddresses) hasAddress(a netip.Addr) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, member := range m.routes {
		if member == a {
			return true
		}
	}
	return false
}
