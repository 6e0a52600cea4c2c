package server

import (
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/member"
)

// nodeGauges implements member.Gauges.
type nodeGauges struct {
	n *Node

	mu              sync.Mutex
	certificateEnd  time.Time
	certificateRead time.Time
}

func (g *nodeGauges) MeasureUsage() member.Usage {
	free, size := g.n.bodies.MeasureDisk()
	open := g.n.gate.Stats()
	return member.Usage{
		DiskFree:       free,
		DiskSize:       size,
		Clients:        open.Connections - open.Strangers,
		CertificateEnd: g.findCertificateEnd(),
	}
}

func (g *nodeGauges) MeasureBodies() (held, missing, fetched uint64) {
	s := g.n.bodies.Stats()
	return uint64(s.LiveBytes), g.n.bodies.EstimateMissing(), s.PulledBytes
}

func (g *nodeGauges) EstimateState(id cluster.GroupID) (uint64, error) {
	return g.n.db.EstimateSize(id)
}

// findCertificateEnd caches acme.Manager.FindEarliestExpiry, which reads a record for each of up to 100 names.
func (g *nodeGauges) findCertificateEnd() time.Time {
	const keepFor = 10 * time.Second
	g.mu.Lock()
	defer g.mu.Unlock()
	if time.Since(g.certificateRead) > keepFor {
		g.certificateEnd = g.n.acme.FindEarliestExpiry()
		g.certificateRead = time.Now()
	}
	return g.certificateEnd
}
