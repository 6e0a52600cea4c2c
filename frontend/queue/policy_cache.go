package queue

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/queue/domaintable"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore/lookup"
)

// maxPolicy limits the text of a policy, so that a few domains cannot fill a shard.
const maxPolicy = 2 << 10

// cachedPolicy is the stored form of a policy. The JSON names are frozen.
type cachedPolicy struct {
	Domain  string   `json:"domain"`
	ID      string   `json:"id"`
	Mode    string   `json:"mode"`
	MX      []string `json:"mx"`
	Expires int64    `json:"expires"` // Unix seconds
}

// PolicyCache shares MTA-STS policies (RFC 8461) between the nodes of a cluster.
//
// A cached policy defeats an attacker who suppresses its DNS record or its web server.
// With a cache per node, that attacker could downgrade every node that has restarted or
// has not met the domain yet.
//
// A full shard evicts the policy that was stored longest ago. Eviction by expiry would let
// hostile domains with long lifetimes displace all others.
type PolicyCache struct {
	table  *domaintable.Table[[]cachedPolicy]
	lookup *lookup.Reader
	log    *slog.Logger
}

// NewPolicyCache returns a node's view of the cache.
func NewPolicyCache(store domaintable.Store, log *slog.Logger) *PolicyCache {
	return &PolicyCache{domaintable.New[[]cachedPolicy](store, "sts"), store.Lookup, log}
}

// Get returns the domain's policy from this node's state, unless it has expired.
func (c *PolicyCache) Get(domain string) (smtpclient.Policy, bool) {
	entries, err := c.readShard(domain)
	if err != nil {
		c.log.Error("could not read the MTA-STS cache", "err", err)
		return smtpclient.Policy{}, false
	}
	for _, e := range entries {
		if e.Domain == domain && e.Expires > time.Now().Unix() {
			return smtpclient.Policy{
				ID:      e.ID,
				Mode:    e.Mode,
				MX:      slices.Clone(e.MX),
				Expires: time.Unix(e.Expires, 0),
			}, true
		}
	}
	return smtpclient.Policy{}, false
}

// readShard returns the policies in the shard of a domain.
func (c *PolicyCache) readShard(domain string) ([]cachedPolicy, error) {
	i, err := c.table.Of(domain)
	if err != nil {
		return nil, err
	}
	return c.table.Read(i)
}

// Put stores the domain's policy for all nodes. It writes nothing if the policy is
// unchanged and would gain less than an hour. A policy that is too large to store still
// removes its predecessor, which would otherwise be enforced in its place.
func (c *PolicyCache) Put(ctx context.Context, domain string, p smtpclient.Policy) error {
	i, err := c.table.Of(domain)
	if err != nil {
		return err
	}
	size := len(domain) + len(p.ID) + len(p.Mode)
	for _, mx := range p.MX {
		size += len(mx) + len(`"",`)
	}
	next := cachedPolicy{domain, p.ID, p.Mode, p.MX, p.Expires.Unix()}
	store := func(entries *[]cachedPolicy) {
		if slices.ContainsFunc(*entries, next.isRedundant) {
			return
		}
		// A jump of the clock must not remove other domains' policies (H21).
		now := min(time.Now().Unix(), int64(c.lookup.Time(cluster.Directory)/1000))
		*entries = slices.DeleteFunc(*entries, func(e cachedPolicy) bool {
			return e.Domain == domain || e.Expires <= now
		})
		if size <= maxPolicy {
			*entries = append(*entries, next)
		}
	}
	evictOldest := func(entries *[]cachedPolicy) { *entries = (*entries)[1:] }
	if err := c.table.Change(ctx, i, store, evictOldest); err != nil {
		return err
	}
	if size > maxPolicy {
		return errors.New("the MTA-STS policy is too large for the cluster's cache")
	}
	return nil
}

// isRedundant reports whether e adds too little to old to be worth a log entry.
func (e cachedPolicy) isRedundant(old cachedPolicy) bool {
	if e.Domain != old.Domain || e.ID != old.ID || e.Mode != old.Mode || !slices.Equal(e.MX, old.MX) {
		return false
	}
	const hour = 3600
	gain := e.Expires - old.Expires
	remaining := old.Expires - time.Now().Unix()
	return gain >= 0 && gain < min(hour, remaining)
}
