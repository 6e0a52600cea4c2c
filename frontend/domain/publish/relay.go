package publish

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/dns/update"
	"altmail.se/altmail/frontend/domain/failover"
)

// relayFor is how long a node that has missed the primary tries the other nodes first.
const relayFor = 30 * time.Second

// newDirectPrimary returns the primary as this node alone reaches it.
func (p *Publisher) newDirectPrimary(st state) update.Primary {
	return update.Primary{Addr: st.Primary, Key: st.Key, Send: p.cfg.Dial.SendMessage}
}

// newPrimary returns the stored primary, which this node may also reach through the others.
func (p *Publisher) newPrimary(st state) update.Primary {
	return update.Primary{Addr: st.Primary, Key: st.Key, Send: p.sendMessage}
}

// sendMessage sends a signed message directly or through another node. A leader that has lost its
// public network can so take itself out of DNS. An update may arrive twice, and then fails its
// prerequisites the second time. The error is that of the direct attempt.
func (p *Publisher) sendMessage(ctx context.Context, to netip.AddrPort, message []byte) ([]byte, error) {
	since := p.relayedSince.Load()
	if since != nil && time.Since(*since) < relayFor {
		if reply, ok := p.relayMessage(ctx, message); ok {
			return reply, nil
		}
		p.relayedSince.Store(nil)
		return p.cfg.Dial.SendMessage(ctx, to, message)
	}
	reply, err := p.cfg.Dial.SendMessage(ctx, to, message)
	if err == nil {
		p.relayedSince.Store(nil)
		return reply, nil
	}
	reply, ok := p.relayMessage(ctx, message)
	if !ok {
		return nil, err
	}
	if p.relayedSince.Swap(new(time.Now())) == nil {
		p.cfg.Log.Warn("this node reaches the primary name server only through other nodes", "err", err)
	}
	return reply, nil
}

// relayMessage asks one node after the other to pass a message on, and returns the first reply.
func (p *Publisher) relayMessage(ctx context.Context, message []byte) (reply []byte, ok bool) {
	health := p.cfg.Observer.ReadReport().Health
	isSilent := func(id cluster.NodeID) bool { return health[id.String()].State == failover.Silent }
	for _, node := range slices.DeleteFunc(slices.Clone(p.cfg.Groups.Others(cluster.Directory)), isSilent) {
		reply, err := p.callRelay(ctx, node, message)
		if err == nil {
			return reply, true
		}
		p.cfg.Log.Debug("a node could not pass a message on to the primary name server", "node", node, "err", err)
	}
	return nil, false
}

func (p *Publisher) callRelay(ctx context.Context, node cluster.NodeID, message []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, update.ExchangeTimeout)
	defer cancel()
	return p.cfg.Peers.Call(ctx, node, cluster.MethodDNSRelay, message)
}

// serveRelay passes another node's message on to the stored primary. It signs nothing.
func (p *Publisher) serveRelay(ctx context.Context, _ cluster.NodeID, message []byte) ([]byte, error) {
	st, err := p.readState()
	if err != nil {
		return nil, err
	}
	if !p.isActive(st) {
		return nil, errors.New("DNS updates are off or paused")
	}
	return p.cfg.Dial.SendMessage(ctx, st.Primary, message)
}
