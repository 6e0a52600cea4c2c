package server

import (
	"altmail.se/altmail/cluster/host/ram"
	"altmail.se/altmail/frontend/sieve/scriptcache"
)

// measureCaches returns the size of each cache that can reach several megabytes, by its published
// name. The soak test demands that the rest of the heap stays level, so a new cache belongs here.
func (n *Node) measureCaches() map[string]ram.Cache {
	var state ram.Cache
	state.Used, state.Limit = n.db.MeasureCache()
	return map[string]ram.Cache{
		"accounts": n.lookup.MeasureAccountCache(),
		"bucket":   n.offload.MeasureCache(),
		"dns":      n.sender.resolver.MeasureCache(),
		"raft_log": n.node.MeasureLogCaches(),
		"search":   n.search.MeasureCache(),
		"sieve":    scriptcache.MeasureCache(),
		"state":    state,
		"uids":     n.lookup.MeasureUIDCache(),
	}
}

func (n *Node) memoryMetrics(gauge gaugeFunc) {
	if limit := ram.Limit(); limit > 0 {
		gauge("altmail_memory_limit_bytes", "Memory of the machine or limit of the cgroup at the start, whichever is lower.", float64(limit))
	}
	for name, cache := range n.measureCaches() {
		gauge("altmail_cache_bytes", "Memory that a cache uses.", float64(cache.Used), "cache", name)
		gauge("altmail_cache_limit_bytes", "Memory that a cache may use.", float64(cache.Limit), "cache", name)
	}
}
