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
