package grant

import (
	"maps"
	"slices"
	"time"
)

// PullsRecord names the cluster's record that holds Pulls.
const PullsRecord = "backup/pulls"

// maxPulls bounds Pulls.Last, which outlives revoked grants.
const maxPulls = 256

// Pulls holds the times of complete backups from any node, in seconds since the Unix epoch.
// The JSON names are frozen.
type Pulls struct {
	Since int64            `json:"since,omitempty"` // when the cluster began to keep these times
	Last  map[string]int64 `json:"last,omitempty"`  // by the grant's name
}

// Note records a complete pull.
func (p *Pulls) Note(name string, at time.Time) {
	if len(p.Last) >= maxPulls {
		oldest := slices.Min(slices.Collect(maps.Values(p.Last)))
		maps.DeleteFunc(p.Last, func(_ string, at int64) bool { return at == oldest })
	}
	if p.Last == nil {
		p.Last = map[string]int64{}
	}
	p.Last[name] = at.Unix()
}

// Age returns the time since the last complete pull, or else since Since, or else 0.
func (p *Pulls) Age(now time.Time) time.Duration {
	newest := p.Since
	for _, at := range p.Last {
		newest = max(newest, at)
	}
	if newest == 0 {
		return 0
	}
	return max(now.Sub(time.Unix(newest, 0)), 0)
}
