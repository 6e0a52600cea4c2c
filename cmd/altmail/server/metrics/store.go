package metrics

import (
	"context"
	"time"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cluster/host/ram"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/node"
	"altmail.se/altmail/cluster/transport"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/backup/source"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/search"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/upkeep"
)

// ReportMemory reports the limit of memory, and the caches by their published names.
func (out Sink) ReportMemory(caches map[string]ram.Cache) {
	if limit := ram.Limit(); limit > 0 {
		out.gauge("altmail_memory_limit_bytes", "Memory of the machine or limit of the cgroup at the start, whichever is lower.", float64(limit))
	}
	for name, cache := range caches {
		out.gauge("altmail_cache_bytes", "Memory that a cache uses.", float64(cache.Used), "cache", name)
		out.gauge("altmail_cache_limit_bytes", "Memory that a cache may use.", float64(cache.Limit), "cache", name)
	}
}

// ReportRaft reports the replicas on this node.
func (out Sink) ReportRaft(groups *node.Node) {
	for _, r := range groups.Replicas() {
		g := r.ID().String()
		rep := r.Report()
		out.gauge("altmail_raft_has_leader", "1 when this node knows the group's leader.", boolToFloat(rep.Leader != ""), "group", g)
		out.gauge("altmail_raft_alarm", "1 while cluster status reports a problem with this replica, such as a restored data directory.", boolToFloat(rep.Alarm != ""), "group", g)
		out.gauge("altmail_raft_leads", "1 when this node leads the group.", boolToFloat(rep.Leads), "group", g)
		out.gauge("altmail_raft_clock_lag_seconds", "How far the group's time is behind the clock of this node, if it leads; in whole minutes.", rep.ClockLag.Seconds(), "group", g)
		out.gauge("altmail_raft_term", "The group's term.", float64(rep.Term), "group", g)
		out.gauge("altmail_raft_commit_index", "Newest committed entry known here.", float64(rep.Commit), "group", g)
		out.gauge("altmail_raft_applied_index", "Newest entry applied here.", float64(rep.Applied), "group", g)
		out.gauge("altmail_raft_log_entries", "Entries in the log.", float64(logLength(rep.First, rep.Last)), "group", g)
		out.gauge("altmail_body_complete", "1 when this node holds every body of the group.", boolToFloat(rep.Complete), "group", g)
	}
}

// ReportCluster reports the clocks, speeds and connections of the nodes.
func (out Sink) ReportCluster(members *member.Manager, groups *node.Node, port *transport.Transport) {
	clones, _ := members.Clones()
	out.count("altmail_cluster_clones_refused_total", "Times that this node refused a clone of a running node.", clones)
	out.gauge("altmail_cluster_clock_skew_seconds", "Largest difference between the clocks of two nodes.", members.ClockSkew().Seconds())
	for _, t := range members.RoundTrips() {
		out.gauge("altmail_cluster_round_trip_seconds", "Shortest call between two nodes within the last 30 s.", t.Duration.Seconds(), "from", t.FromName, "to", t.ToName)
	}
	verdict := groups.Verdict()
	out.gauge("altmail_cluster_sick_nodes", "Nodes that a majority finds too slow to lead, including those that are down.", float64(len(verdict.Sick)))
	out.gauge("altmail_disk_sync_seconds", "Time of the latest measured syncs of the journal.", verdict.Sync.Seconds())
	p := port.Stats()
	out.gauge("altmail_transport_connections", "Connections between nodes.", float64(p.Open))
	out.count("altmail_transport_refused_total", "Connections of other nodes that were refused.", p.Refused)
}

// ReportBodies reports the body store.
func (out Sink) ReportBodies(bodies *body.Store) {
	b := bodies.Stats()
	out.count("altmail_body_puts_total", "Bodies stored.", b.Puts)
	out.count("altmail_body_syncs_total", "Syncs of body segments.", b.Syncs)
	out.gauge("altmail_body_bodies", "Bodies on this node.", float64(b.Bodies))
	out.gauge("altmail_body_live_bytes", "Bytes of bodies that are not known to be dead.", float64(b.LiveBytes))
	out.gauge("altmail_body_disk_bytes", "Size of the body segments, without their holes.", float64(b.DiskBytes))
	out.count("altmail_body_reclaim_written_bytes_total", "Bytes written to erase dead bodies and to free their space.", b.ReclaimWritten)
	out.gauge("altmail_body_missing", "Bodies known to be missing here.", float64(b.Missing))
	out.count("altmail_body_pulled_bytes_total", "Bytes of bodies fetched from other nodes.", b.PulledBytes)
	out.count("altmail_body_backfilled_total", "Bodies fetched because they were missing here.", b.Backfilled)
	out.count("altmail_body_damaged_total", "Bodies found damaged on this node's disk.", b.Damaged)
	out.count("altmail_body_healed_total", "Damaged bodies fetched again from other nodes.", b.Healed)
	out.count("altmail_body_scrubbed_bytes_total", "Bytes of bodies read again to look for damage.", b.ScrubbedBytes)
}

// ReportBucket reports the offloaded bodies.
func (out Sink) ReportBucket(bucket *offload.Manager) {
	m, err := bucket.ReadMetrics()
	if err != nil {
		return // the samples are left out
	}
	out.gauge("altmail_bucket_bodies", "Offloaded bodies.", float64(m.Offloaded.Bodies))
	out.gauge("altmail_bucket_bytes", "Bytes of offloaded bodies.", float64(m.Offloaded.Bytes))
	out.gauge("altmail_bucket_backlog_bytes", "Bytes of bodies that are old and large enough, and still on the nodes.", float64(m.Backlog.Bytes))
	out.gauge("altmail_bucket_missing", "Objects that are missing or damaged.", float64(m.Missing))
	out.count("altmail_bucket_reads_total", "GET requests for clients and backups.", m.Reads)
	out.count("altmail_bucket_read_bytes_total", "Bytes that those requests returned.", m.ReadBytes)
	out.count("altmail_bucket_read_failures_total", "Those requests that failed.", m.ReadFailures)
	out.count("altmail_bucket_cache_hits_total", "Blocks of objects that were read from memory.", m.CacheHits)
	out.count("altmail_bucket_uploads_total", "Objects that this node uploaded.", m.Uploads)
	out.count("altmail_bucket_deletions_total", "Objects that this node deleted.", m.Deletions)
}

// ReportUpkeep reports erasure and incidents.
func (out Sink) ReportUpkeep(r *upkeep.Runner, damage *upkeep.Damage, log *audit.Log) {
	if dead, err := r.ListDead(context.Background(), false); err == nil {
		for _, p := range dead {
			out.gauge("altmail_erase_oldest_dead_seconds", "Upper bound for the age of deleted data that is still on disk.", float64(p.OldestSeconds), "part", p.Part)
		}
	}
	out.gauge("altmail_erase_within_seconds", "Limit for that age (store.erase_within).", r.EraseWithin().Seconds())
	for kind, v := range damage.Counts() {
		out.count("altmail_node_alarms_total", "Incidents by kind, such as repaired damage and replaced states.", v, "kind", string(kind))
	}
	for _, part := range boundary.Parts {
		out.count("altmail_panics_total", "Panics that ended one piece of work, such as a connection.", boundary.Count(part), "part", string(part))
	}
	out.count("altmail_audit_repeats_total", "Repeated remote requests that were counted instead of recorded one by one.", log.Repeats())
}

// ReportJobs reports the background jobs.
// It uses the label "name", because Prometheus sets the label "job" itself.
func (out Sink) ReportJobs(jobs *job.Runner) {
	for _, s := range jobs.ListStats() {
		out.count("altmail_job_runs_total", "Finished runs of a background job.", s.Runs, "name", s.Name)
		out.count("altmail_job_failures_total", "Those runs that failed, for any reason.", s.Failures, "name", s.Name)
		if !s.LastSuccess.IsZero() {
			out.gauge("altmail_job_last_success_timestamp_seconds", "When a background job last succeeded on this node.", float64(s.LastSuccess.Unix()), "name", s.Name)
		}
	}
}

// ReportState reports the journal and the state database.
func (out Sink) ReportState(j journal.Stats, db *machine.DB) {
	out.count("altmail_journal_syncs_total", "Synced writes of the journal.", j.Syncs)
	out.count("altmail_journal_records_total", "Records written to the journal.", j.Records)
	out.count("altmail_journal_written_bytes_total", "Bytes written to the journal.", j.Bytes)
	out.count("altmail_journal_waits_total", "Times that the journal was full and waited for an owner.", j.Waits)
	out.gauge("altmail_journal_held_bytes", "Bytes of records that are not in their own files yet.", float64(j.Held))
	out.gauge("altmail_state_disk_bytes", "Size of the state database.", float64(db.MeasureDiskUsage()))
}

// ReportSearch reports the search index.
func (out Sink) ReportSearch(index *search.Index) {
	x := index.Stats()
	out.count("altmail_search_queries_total", "Text searches answered from the index.", x.Searches)
	out.count("altmail_search_failed_total", "Parts of the search index that could not be read.", x.Failed)
	out.count("altmail_search_indexed_total", "Messages indexed.", x.Indexed)
	out.count("altmail_search_merged_total", "Segments of the search index created by merging.", x.Merged)
	out.count("altmail_search_rewritten_total", "Segments rewritten without what was deleted, or under a new key.", x.Rewritten)
	out.count("altmail_search_dropped_total", "Segments that were damaged or of another version, to be made again.", x.Dropped)
	out.gauge("altmail_search_behind_messages", "Messages seen that are not indexed yet.", float64(x.Behind))
	out.gauge("altmail_search_segments", "Segments of the search index.", float64(x.Segments))
	out.gauge("altmail_search_disk_bytes", "Size of the search index.", float64(x.Bytes))
}

// ReportBackups reports the pulls from this node, and the age of the last backup with its limit.
func (out Sink) ReportBackups(server *source.Server, pulls *source.PullLog, within time.Duration) {
	u := server.Stats()
	out.count("altmail_backup_pulls_total", "Backups that were begun from this node.", u.Sessions)
	out.count("altmail_backup_finished_total", "Completed backups from this node.", u.Finished)
	out.count("altmail_backup_refused_total", "Calls without a grant to pull backups.", u.Refused)
	out.count("altmail_backup_bodies_total", "Bodies given to backups.", u.Bodies)
	out.count("altmail_backup_sent_bytes_total", "Bytes given to backups.", u.BodyBytes+u.SealedBytes)
	if !u.Last.IsZero() {
		out.gauge("altmail_backup_last_timestamp_seconds", "When the last backup from this node was completed.", float64(u.Last.Unix()))
	}
	if age, _, err := pulls.ReadAge(); err == nil {
		out.gauge("altmail_backup_age_seconds", "Time since the last complete backup from any node, or since the cluster began to record backups.", age.Seconds())
	}
	out.gauge("altmail_backup_within_seconds", "Limit for that age (provider.backup_within); 0 is none.", within.Seconds())
}
