package server

import (
	"context"
	"net/netip"
	"time"

	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/domain/zone"
	"altmail.se/altmail/frontend/mailauth/sign"
)

func (n *Node) readDNSSettings() domain.DNSSettings {
	cfg := n.currentConfig()
	return domain.DNSSettings{
		Relayed:   cfg.Outbound.Smarthost != "",
		Unchecked: cfg.Provider.UncheckedDomains,
		Forbidden: n.isForbidden,
	}
}

// isForbidden reports whether the settings forbid connections to an address.
func (n *Node) isForbidden(a netip.Addr) bool { return n.sender.client.Load().Forbidden(a) }

// listPublicMembers asks all members for their public names and addresses.
func (n *Node) listPublicMembers(ctx context.Context) (out []domain.Member, err error) {
	nodes, err := n.members.Store.Nodes()
	if err != nil {
		return nil, err
	}
	reports := n.members.Reports(ctx)
	for _, node := range nodes {
		report, up := reports[node.ID]
		p := report.Public
		out = append(out, domain.Member{
			ID: node.ID.String(),
			Node: zone.Node{
				Name:      node.Name,
				Host:      p.Host,
				Addresses: p.Addresses,
				IPv4:      zone.Origin(p.IPv4),
				IPv6:      zone.Origin(p.IPv6),
				Down:      !up,
			},
		})
	}
	return out, nil
}

// newDKIMPair returns new keys with the epoch that distinguishes them from stolen ones.
func (n *Node) newDKIMPair(now time.Time) (*sign.Pair, error) {
	epoch := uint32(n.ring.CurrentRoot())
	p, err := sign.NewPair(now)
	if err != nil {
		return nil, err
	}
	p.Epoch = epoch
	return p, nil
}
