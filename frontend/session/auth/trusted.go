package auth

import (
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/host/condition"
)

// untrustedShown is how long cluster status shows a server that names visitors without being trusted.
const untrustedShown = 15 * time.Minute

// TrustedServers knows the servers that log in for their visitors, such as webmail. It is safe for
// concurrent use. Its zero value trusts nobody.
type TrustedServers struct {
	mu          sync.Mutex
	networks    []netip.Prefix
	untrusted   netip.Addr // the latest other client that has named a visitor and logged in
	untrustedAt time.Time
}

// SetNetworks replaces the networks of the trusted servers.
func (s *TrustedServers) SetNetworks(networks []netip.Prefix) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.networks = networks
}

// Contains reports whether an address is that of a trusted server. It is false if s is nil.
func (s *TrustedServers) Contains(a netip.Addr) bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.networks, func(p netip.Prefix) bool { return p.Contains(a) })
}

// visit is the remote address of a login through a trusted server.
type visit struct {
	net.Addr            // the server
	visitor  netip.Addr // invalid if the server has not named the visitor
}

// FindRemote returns the remote address of a login, for Throttle.Try, LogLogin and LoginCounts.Add.
// peer is the other end of the connection. visitor is the address that it has named, if any, which
// counts only if peer is trusted. s may be nil.
func (s *TrustedServers) FindRemote(peer net.Addr, visitor netip.Addr) net.Addr {
	if !s.Contains(admission.FindIP(peer)) {
		return peer
	}
	visitor = visitor.Unmap().WithZone("")
	// A server behind a reverse proxy may give that proxy's address for everybody.
	if !visitor.IsGlobalUnicast() || s.Contains(visitor) {
		return visit{Addr: peer}
	}
	return visit{peer, visitor}
}

// splitRemote returns the other end of a login's connection, and the best known address of its user.
func splitRemote(remote net.Addr) (peer, user net.Addr) {
	v, ok := remote.(visit)
	if !ok {
		return remote, remote
	}
	if !v.visitor.IsValid() {
		return v.Addr, v.Addr
	}
	return v.Addr, &net.TCPAddr{IP: v.visitor.AsSlice()}
}

// RecordVisit records that peer has named a visitor and logged in. It does nothing if s is nil.
func (s *TrustedServers) RecordVisit(peer net.Addr) {
	a := admission.FindIP(peer)
	if s == nil || s.Contains(a) {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.untrusted = a
	s.untrustedAt = time.Now()
}

// ListNotes returns the line of cluster status about a server that the operator may have forgotten.
// It is no warning, because any user can cause it.
func (s *TrustedServers) ListNotes() []condition.Condition {
	s.mu.Lock()
	server, seen := s.untrusted, s.untrustedAt
	s.mu.Unlock()
	if time.Since(seen) >= untrustedShown || s.Contains(server) {
		return nil
	}
	return []condition.Condition{serverUntrusted.New("",
		"%s says that it logs in for visitors, so one guesser there can lock out the others; "+trustAdvice, server)}
}

const trustAdvice = "only if it is your own webmail or calendar server, add it to login.trusted_servers (altmail config set)"
