package server

import (
	"context"
	"net/netip"

	"altmail.se/altmail/frontend/provider/importjob"
)

// newImportRunner returns the job for customers' imports. outbound.allow_private does not apply to it.
func (n *Node) newImportRunner() *importjob.Runner {
	dialer := importjob.Dialer{
		Resolve: n.sender.resolver.Addrs,
		ListOwn: func(ctx context.Context) ([]netip.Addr, error) {
			return n.domains.ListNodeAddresses(ctx, n.sender.resolver)
		},
		LoopbackOnly: n.cfg.Outbound.LoopbackOnly,
	}
	return importjob.NewRunner(importjob.Config{
		Rules:       n.provision,
		Dial:        dialer.DialContext,
		Roots:       n.sender.clientConfig.Roots,
		Fair:        n.conns.Fair,
		Memory:      n.cfg.Limits.ScaleImportMemory(),
		MessageSize: func() int64 { return int64(n.currentConfig().Limits.MessageSize) },
	})
}
