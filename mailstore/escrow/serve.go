package escrow

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/lookup"
)

// Proto is the protocol's name in the handshake (ALPN, RFC 7301). Frozen.
const Proto = "altmail-escrow/1"

// serveTime limits the duration of a request.
const serveTime = 10 * time.Second

// lookupTime limits the lookup of a name, so that the answer is sent within askTime.
const lookupTime = 3 * time.Second

// answer is the only message of the protocol; the connection then closes.
type answer struct {
	Key     []byte `json:"key,omitempty"`
	Refused string `json:"refused,omitempty"`
}

// Config configures a Server; all fields but LastAddress are needed.
type Config struct {
	// Lookup has the deposits. They are read without a majority: after a loss of
	// power the first node up serves the second.
	Lookup *lookup.Reader
	// Member returns name and address of a node that is a member now.
	Member func(cluster.NodeID) (name, addr string, ok bool)
	// LastAddress returns the IP address and port at which a member last proved its identity. It
	// stands in for the member's name while no resolver answers.
	LastAddress func(id cluster.NodeID, advertised string) string
	// Released is called for each key released.
	Released func(name string)
	Log      *slog.Logger
}

// Server gives members their unlock keys.
type Server struct{ c Config }

// NewServer returns a Server.
func NewServer(c Config) *Server { return &Server{c} }

// findKey returns the unlock key and node that belong to a guest's public key.
func (s *Server) findKey(spki []byte) (h Deposit, name, addr string, err error) {
	list, err := lookup.ReadRecord[[]Deposit](s.c.Lookup, Record)
	if err != nil {
		return h, "", "", err
	}
	h, err = findByGuest(list, spki)
	if err != nil {
		return h, "", "", err
	}
	name, addr, ok := s.c.Member(h.Node)
	if !ok {
		return Deposit{}, "", "", cluster.ErrNotMember
	}
	return h, name, addr, nil
}

// Admit returns an error unless the holder of this public key is a member whose
// unlock key is kept here.
func (s *Server) Admit(spki []byte) error {
	_, _, _, err := s.findKey(spki)
	return err
}

// Serve sends the key to an admitted guest that connects from the node's own address.
// A stolen disk would connect from elsewhere.
func (s *Server) Serve(ctx context.Context, conn net.Conn, spki []byte) {
	ctx, cancel := context.WithTimeout(ctx, serveTime)
	defer cancel()
	h, name, addr, err := s.findKey(spki)
	if err != nil {
		s.c.Log.Warn("unlock key not given", "node", name, "err", err)
		return
	}
	var last string
	if s.c.LastAddress != nil {
		last = s.c.LastAddress(h.Node, addr)
	}
	var a answer
	a.Refused = explainWrongHost(ctx, conn.RemoteAddr(), addr, last)
	if a.Refused == "" {
		a.Key = h.Unlock
	} else {
		s.c.Log.Warn("unlock key refused", "node", name, "reason", a.Refused)
	}
	err = conn.SetDeadline(time.Now().Add(serveTime))
	if err != nil {
		s.c.Log.Warn("unlock key not given", "node", name, "err", err)
		return
	}
	err = json.NewEncoder(conn).Encode(&a)
	if err != nil {
		s.c.Log.Warn("unlock key not given", "node", name, "err", err)
		return
	}
	if a.Refused == "" {
		s.c.Log.Info("unlock key given", "node", name)
		s.c.Released(name)
	}
}

// explainWrongHost says why a connection is not from the host of an address. It returns "" if it is.
// The last good address counts only if the lookup fails without an answer.
func explainWrongHost(ctx context.Context, from net.Addr, addr, last string) string {
	p, err := netip.ParseAddrPort(from.String())
	if err != nil {
		return "the request has no source address"
	}
	ip := p.Addr().Unmap().WithZone("")
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return fmt.Sprintf("the node has the invalid address %q", addr)
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTime)
	defer cancel()
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if failure, ok := errors.AsType[*net.DNSError](err); ok && !failure.IsNotFound {
		known, err := netip.ParseAddrPort(last)
		if err == nil && known.Addr().Unmap().WithZone("") == ip {
			return ""
		}
	}
	if err != nil {
		return fmt.Sprintf("cannot resolve the node's host name %s", host)
	}
	if !slices.ContainsFunc(ips, func(a netip.Addr) bool { return a.Unmap().WithZone("") == ip }) {
		return fmt.Sprintf("the request came from %s, not from %s", ip, host)
	}
	return ""
}
