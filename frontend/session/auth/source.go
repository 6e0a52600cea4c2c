package auth

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"strings"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/mailstore"
)

// If a trusted server does not name its visitor, each user name there is a source of its own. Such
// a virtual source has the form of an IPv6 multicast address, from which no client can come. Its
// first serverBits stand for the server, and the next 32 for the name; see docs/formats/cluster.md.
const serverBits = 32

// serverNetwork counts the failures of all virtual sources of one server.
var serverNetwork = network{bits: serverBits, limit: 120, shared: true}

func isVirtual(source netip.Addr) bool { return source.Is6() && source.IsMulticast() }

// findSource returns the source against which a login counts. remote must have an IP address.
func (t *Throttle) findSource(remote net.Addr, user string) (netip.Addr, error) {
	_, from := splitRemote(remote)
	source, _ := Origin(from)
	if v, ok := remote.(visit); !ok || v.visitor.IsValid() {
		return source, nil
	}
	name, err := t.normalizeName(user)
	if err != nil {
		return netip.Addr{}, err
	}
	server := t.keyedHash(1, source.AsSlice())
	var virtual [16]byte
	binary.BigEndian.PutUint32(virtual[0:], uint32(server)|0xff<<24)
	binary.BigEndian.PutUint32(virtual[4:], uint32(t.keyedHash(server, []byte(name))))
	return netip.AddrFrom16(virtual), nil
}

// normalizeName returns one text for all spellings of a user name, and "" for an invalid name.
func (t *Throttle) normalizeName(user string) (string, error) {
	if t.Lookup == nil {
		return strings.ToLower(user), nil
	}
	name, err := t.Lookup.LoginAddress(user)
	if errors.Is(err, mailstore.ErrNoAccount) {
		return "", nil
	}
	return name, err
}

// findSite returns the IPv4 /24 or IPv6 /48 of a source, or the server of a virtual one.
func findSite(source netip.Addr) netip.Prefix {
	if isVirtual(source) {
		return serverNetwork.prefixOf(source)
	}
	return admission.FindSite(source)
}

// Origin returns the source that an address counts as: an IPv4 address or an IPv6 /64.
// It returns false if there is no IP address.
func Origin(a net.Addr) (netip.Addr, bool) {
	tcp, ok := a.(*net.TCPAddr)
	if !ok {
		return netip.Addr{}, false
	}
	ip := tcp.AddrPort().Addr().Unmap()
	if ip.Is6() {
		p, err := ip.Prefix(64)
		if err != nil {
			return netip.Addr{}, false
		}
		return p.Addr(), true
	}
	return ip, ip.IsValid()
}
