package server

import (
	"context"
	"regexp"
	"runtime"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/frontend/imap"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/smtp"
)

// metricsCollector gathers the counters of all packages on demand. Names are
// altmail_<part>_<thing>_<unit>; no label names an account.
func (n *Node) metricsCollector() prometheus.Gatherer {
	r := prometheus.NewRegistry()
	liveHeap := collectors.GoRuntimeMetricsRule{Matcher: regexp.MustCompile(`^/gc/heap/live:bytes$`)}
	r.MustRegister(collectors.NewGoCollector(collectors.WithGoCollectorRuntimeMetrics(liveHeap)))
	r.MustRegister(collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), &collector{n})
	return r
}

// gaugeFunc and countFunc report one sample. Labels are pairs of name and value.
type (
	gaugeFunc func(name, help string, v float64, labels ...string)
	countFunc func(name, help string, v uint64, labels ...string)
)

type collector struct{ n *Node }

// Describe sends nothing: the metrics are unchecked, made on each Collect.
func (c *collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	gauge := func(name, help string, v float64, labels ...string) {
		c.send(ch, prometheus.GaugeValue, name, help, v, labels)
	}
	count := func(name, help string, v uint64, labels ...string) {
		c.send(ch, prometheus.CounterValue, name, help, float64(v), labels)
	}
	gauge("altmail_build_info", "1, with the version as a label.", 1, "version", Release(), "go", runtime.Version())
	c.n.memoryMetrics(gauge)
	c.n.raftMetrics(gauge)
	c.n.queueMetrics(gauge, count)
	c.n.bodyMetrics(gauge, count)
	c.n.bucketMetrics(gauge, count)
	c.n.upkeepMetrics(gauge, count)
	c.n.jobMetrics(gauge, count)
	c.n.stateMetrics(gauge, count)
	c.n.searchMetrics(gauge, count)
	c.n.backupMetrics(gauge, count)
	c.n.clientMetrics(gauge, count)
	c.n.intakeMetrics(gauge, count)
	c.n.junkMetrics(gauge, count)
	c.n.operatorMetrics(gauge)
	c.n.billingMetrics(gauge)
	c.n.importMetrics(gauge)
	c.n.clusterMetrics(gauge, count)
}

func (c *collector) send(ch chan<- prometheus.Metric, t prometheus.ValueType, name, help string, v float64, labels []string) {
	var names, values []string
	for i := 0; i+1 < len(labels); i += 2 {
		names = append(names, labels[i])
		values = append(values, labels[i+1])
	}
	m, err := prometheus.NewConstMetric(prometheus.NewDesc(name, help, names, nil), t, v, values...)
	if err != nil {
		m = prometheus.NewInvalidMetric(prometheus.NewDesc(name, help, nil, nil), err)
	}
	ch <- m
}

// logLength returns the length of a log. first is 0 for an empty log.
func logLength(first, last uint64) uint64 {
	if first == 0 || last < first {
		return 0
	}
	return last - first + 1
}

func boolToFloat(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

func (n *Node) raftMetrics(gauge gaugeFunc) {
	for _, r := range n.node.Replicas() {
		g := r.ID().String()
		rep := r.Report()
		gauge("altmail_raft_has_leader", "1 when this node knows the group's leader.", boolToFloat(rep.Leader != ""), "group", g)
		gauge("altmail_raft_alarm", "1 while cluster status reports a problem with this replica, such as a restored data directory.", boolToFloat(rep.Alarm != ""), "group", g)
		gauge("altmail_raft_leads", "1 when this node leads the group.", boolToFloat(rep.Leads), "group", g)
		gauge("altmail_raft_clock_lag_seconds", "How far the group's time is behind the clock of this node, if it leads; in whole minutes.", rep.ClockLag.Seconds(), "group", g)
		gauge("altmail_raft_term", "The group's term.", float64(rep.Term), "group", g)
		gauge("altmail_raft_commit_index", "Newest committed entry known here.", float64(rep.Commit), "group", g)
		gauge("altmail_raft_applied_index", "Newest entry applied here.", float64(rep.Applied), "group", g)
		gauge("altmail_raft_log_entries", "Entries in the log.", float64(logLength(rep.First, rep.Last)), "group", g)
		gauge("altmail_body_complete", "1 when this node holds every body of the group.", boolToFloat(rep.Complete), "group", g)
	}
}

func (n *Node) bodyMetrics(gauge gaugeFunc, count countFunc) {
	b := n.bodies.Stats()
	count("altmail_body_puts_total", "Bodies stored.", b.Puts)
	count("altmail_body_syncs_total", "Syncs of body segments.", b.Syncs)
	gauge("altmail_body_bodies", "Bodies on this node.", float64(b.Bodies))
	gauge("altmail_body_live_bytes", "Bytes of bodies that are not known to be dead.", float64(b.LiveBytes))
	gauge("altmail_body_disk_bytes", "Size of the body segments, without their holes.", float64(b.DiskBytes))
	count("altmail_body_reclaim_written_bytes_total", "Bytes written to erase dead bodies and to free their space.", b.ReclaimWritten)
	gauge("altmail_body_missing", "Bodies known to be missing here.", float64(b.Missing))
	count("altmail_body_pulled_bytes_total", "Bytes of bodies fetched from other nodes.", b.PulledBytes)
	count("altmail_body_backfilled_total", "Bodies fetched because they were missing here.", b.Backfilled)
	count("altmail_body_damaged_total", "Bodies found damaged on this node's disk.", b.Damaged)
	count("altmail_body_healed_total", "Damaged bodies fetched again from other nodes.", b.Healed)
	count("altmail_body_scrubbed_bytes_total", "Bytes of bodies read again to look for damage.", b.ScrubbedBytes)
}

func (n *Node) bucketMetrics(gauge gaugeFunc, count countFunc) {
	m, err := n.offload.ReadMetrics()
	if err != nil {
		return // the samples are left out
	}
	gauge("altmail_bucket_bodies", "Offloaded bodies.", float64(m.Offloaded.Bodies))
	gauge("altmail_bucket_bytes", "Bytes of offloaded bodies.", float64(m.Offloaded.Bytes))
	gauge("altmail_bucket_backlog_bytes", "Bytes of bodies that are old and large enough, and still on the nodes.", float64(m.Backlog.Bytes))
	gauge("altmail_bucket_missing", "Objects that are missing or damaged.", float64(m.Missing))
	count("altmail_bucket_reads_total", "GET requests for clients and backups.", m.Reads)
	count("altmail_bucket_read_bytes_total", "Bytes that those requests returned.", m.ReadBytes)
	count("altmail_bucket_read_failures_total", "Those requests that failed.", m.ReadFailures)
	count("altmail_bucket_cache_hits_total", "Blocks of objects that were read from memory.", m.CacheHits)
	count("altmail_bucket_uploads_total", "Objects that this node uploaded.", m.Uploads)
	count("altmail_bucket_deletions_total", "Objects that this node deleted.", m.Deletions)
}

func (n *Node) upkeepMetrics(gauge gaugeFunc, count countFunc) {
	if dead, err := n.upkeep.ListDead(context.Background(), false); err == nil {
		for _, p := range dead {
			gauge("altmail_erase_oldest_dead_seconds", "Upper bound for the age of deleted data that is still on disk.", float64(p.OldestSeconds), "part", p.Part)
		}
	}
	gauge("altmail_erase_within_seconds", "Limit for that age (store.erase_within).", n.eraseWithin().Seconds())
	for kind, v := range n.damage.Counts() {
		count("altmail_node_alarms_total", "Incidents by kind, such as repaired damage and replaced states.", v, "kind", string(kind))
	}
	for _, part := range boundary.Parts {
		count("altmail_panics_total", "Panics that ended one piece of work, such as a connection.", boundary.Count(part), "part", string(part))
	}
	count("altmail_audit_repeats_total", "Repeated remote requests that were counted instead of recorded one by one.", n.audit.Repeats())
}

// jobMetrics uses the label "name", because Prometheus sets the label "job" itself.
func (n *Node) jobMetrics(gauge gaugeFunc, count countFunc) {
	for _, s := range n.jobs.ListStats() {
		count("altmail_job_runs_total", "Finished runs of a background job.", s.Runs, "name", s.Name)
		count("altmail_job_failures_total", "Those runs that failed, for any reason.", s.Failures, "name", s.Name)
		if !s.LastSuccess.IsZero() {
			gauge("altmail_job_last_success_timestamp_seconds", "When a background job last succeeded on this node.", float64(s.LastSuccess.Unix()), "name", s.Name)
		}
	}
}

func (n *Node) stateMetrics(gauge gaugeFunc, count countFunc) {
	j := n.journal.Stats()
	count("altmail_journal_syncs_total", "Synced writes of the journal.", j.Syncs)
	count("altmail_journal_records_total", "Records written to the journal.", j.Records)
	count("altmail_journal_written_bytes_total", "Bytes written to the journal.", j.Bytes)
	count("altmail_journal_waits_total", "Times that the journal was full and waited for an owner.", j.Waits)
	gauge("altmail_journal_held_bytes", "Bytes of records that are not in their own files yet.", float64(j.Held))
	gauge("altmail_state_disk_bytes", "Size of the state database.", float64(n.db.MeasureDiskUsage()))
}

func (n *Node) searchMetrics(gauge gaugeFunc, count countFunc) {
	x := n.search.Stats()
	count("altmail_search_queries_total", "Text searches answered from the index.", x.Searches)
	count("altmail_search_failed_total", "Parts of the search index that could not be read.", x.Failed)
	count("altmail_search_indexed_total", "Messages indexed.", x.Indexed)
	count("altmail_search_merged_total", "Segments of the search index created by merging.", x.Merged)
	count("altmail_search_rewritten_total", "Segments rewritten without what was deleted, or under a new key.", x.Rewritten)
	count("altmail_search_dropped_total", "Segments that were damaged or of another version, to be made again.", x.Dropped)
	gauge("altmail_search_behind_messages", "Messages seen that are not indexed yet.", float64(x.Behind))
	gauge("altmail_search_segments", "Segments of the search index.", float64(x.Segments))
	gauge("altmail_search_disk_bytes", "Size of the search index.", float64(x.Bytes))
}

func (n *Node) backupMetrics(gauge gaugeFunc, count countFunc) {
	u := n.backup.Stats()
	count("altmail_backup_pulls_total", "Backups that were begun from this node.", u.Sessions)
	count("altmail_backup_finished_total", "Completed backups from this node.", u.Finished)
	count("altmail_backup_refused_total", "Calls without a grant to pull backups.", u.Refused)
	count("altmail_backup_bodies_total", "Bodies given to backups.", u.Bodies)
	count("altmail_backup_sent_bytes_total", "Bytes given to backups.", u.BodyBytes+u.SealedBytes)
	if !u.Last.IsZero() {
		gauge("altmail_backup_last_timestamp_seconds", "When the last backup from this node was completed.", float64(u.Last.Unix()))
	}
}

func (n *Node) clientMetrics(gauge gaugeFunc, count countFunc) {
	cache := n.auth.CacheStats()
	count("altmail_auth_cache_hits_total", "Logins answered from memory.", cache.Hits)
	count("altmail_auth_cache_misses_total", "Logins that derived a password.", cache.Misses)
	gauge("altmail_auth_cache_entries", "Correct passwords that this node can check without a slow hash.", float64(cache.Entries))
	gauge("altmail_auth_logins_waiting", "Logins that wait for a majority or a hash, or are being checked.", float64(n.throttle.Crowd.CountWaiting()))
	t := n.throttle.Stats()
	gauge("altmail_auth_throttle_places", "Sources of failed logins that are being tracked.", float64(t.Places))
	count("altmail_auth_throttle_delayed_total", "Attempts to log in that had to pause.", t.Delayed)
	count("altmail_auth_throttle_refused_total", "Attempts to log in that were refused without checking the password.", t.Refused)
	count("altmail_auth_repeated_passwords_total", "Failed logins that repeated a wrong password and were not counted as guesses.", t.Repeated)
	gauge("altmail_tls_certificate_end_timestamp_seconds", "When the first of the certificates that this node needs expires.", float64(n.acme.FindEarliestExpiry().Unix()))
	for r, v := range n.loginCounts.Counts() {
		count("altmail_auth_logins_total", "Logins by protocol and result: ok, or the reason in the mail log.", v, "protocol", r.Protocol, "result", r.Result)
	}
	for _, l := range n.listeners {
		if l.metrics != nil {
			l.metrics(gauge, count)
		}
	}
	admissionMetrics("clients", n.gate, gauge, count)
	admissionMetrics("cluster", n.port.Gate(), gauge, count)
}

func (n *Node) clusterMetrics(gauge gaugeFunc, count countFunc) {
	clones, _ := n.members.Clones()
	count("altmail_cluster_clones_refused_total", "Times that this node refused a clone of a running node.", clones)
	gauge("altmail_cluster_clock_skew_seconds", "Largest difference between the clocks of two nodes.", n.members.ClockSkew().Seconds())
	for _, t := range n.members.RoundTrips() {
		gauge("altmail_cluster_round_trip_seconds", "Shortest call between two nodes within the last 30 s.", t.Duration.Seconds(), "from", t.FromName, "to", t.ToName)
	}
	verdict := n.node.Verdict()
	gauge("altmail_cluster_sick_nodes", "Nodes that a majority finds too slow to lead, including those that are down.", float64(len(verdict.Sick)))
	gauge("altmail_disk_sync_seconds", "Time of the latest measured syncs of the journal.", verdict.Sync.Seconds())
	p := n.port.Stats()
	gauge("altmail_transport_connections", "Connections between nodes.", float64(p.Open))
	count("altmail_transport_refused_total", "Connections of other nodes that were refused.", p.Refused)
}

// intakeMetrics reports the limits on incoming messages.
func (n *Node) intakeMetrics(gauge gaugeFunc, count countFunc) {
	n.policyMetrics(count)
	gauge("altmail_mail_ports_closed", "1 while a mail port is closed for lack of a majority or cannot be reopened.", boolToFloat(n.ports.ListWarnings() != nil))
	mx := n.mx.Stats()
	uploads := n.imap.AppendMemory()
	count("altmail_smtp_rate_limited_total", "Recipients and messages deferred by the limits in [inbound].", mx.RateLimited)
	count("altmail_smtp_delayed_recipients_total", "Recipients delayed after many unknown ones.", mx.DelayedRecipients)
	count("altmail_smtp_marked_messages_total", "Messages from outside with an unauthenticated local From address.", mx.Marked)
	gauge("altmail_smtp_message_memory_bytes", "Memory of messages that are being received.", float64(mx.Memory.Used))
	count("altmail_smtp_memory_refusals_total", "Messages deferred for lack of memory.", mx.Memory.Refused)
	gauge("altmail_imap_append_memory_bytes", "Memory of messages that are being uploaded.", float64(uploads.Used))
	count("altmail_imap_append_memory_refusals_total", "Uploads refused for lack of memory.", uploads.Refused)
	refused, _ := n.commit.ReserveRefusals()
	count("altmail_disk_reserve_refusals_total", "Messages for large accounts deferred because disk space is low.", refused)
	count("altmail_mail_log_dropped_lines_total", "Mail log lines lost because standard error failed or stalled.", n.mailLog.Dropped())
}

func smtpMetrics(name string, s *smtp.Server) func(gaugeFunc, countFunc) {
	return func(gauge gaugeFunc, count countFunc) {
		m := s.Stats()
		gauge("altmail_smtp_connections", "Connections of mail servers and senders open.", float64(m.Connections), "listener", name)
		count("altmail_smtp_accepted_connections_total", "Connections taken.", m.Accepted, "listener", name)
		count("altmail_smtp_failed_handshakes_total", "Connections that ended in the TLS handshake.", m.FailedHandshakes, "listener", name)
		count("altmail_smtp_logins_total", "Logins.", m.Logins, "listener", name)
		count("altmail_smtp_failed_logins_total", "Logins that were refused.", m.BadLogins, "listener", name)
		count("altmail_smtp_messages_total", "Messages stored for one recipient at least.", m.Messages, "listener", name)
		count("altmail_smtp_messages_bytes_total", "Bytes of these messages.", m.Octets, "listener", name)
		count("altmail_smtp_failed_messages_total", "Messages stored for nobody.", m.FailedMessages, "listener", name)
		count("altmail_smtp_partly_stored_messages_total", "Messages stored for some of their recipients only.", m.PartlyStored, "listener", name)
		count("altmail_smtp_refused_recipients_total", "Recipients refused.", m.RefusedRecipients, "listener", name)
		count("altmail_smtp_slow_transfers_total", "Transfers ended for falling below the minimum rate.", m.SlowTransfers, "listener", name)
		count("altmail_smtp_big_headers_total", "Messages refused for the size of their header.", m.BigHeaders, "listener", name)
	}
}

func admissionMetrics(ports string, g *admission.Gate, gauge gaugeFunc, count countFunc) {
	m := g.Stats()
	gauge("altmail_admission_strangers", "Connections without a login.", float64(m.Strangers), "ports", ports)
	for limit, hits := range m.Hits {
		count("altmail_admission_limit_hits_total", "Times that a limit refused, closed or slowed down a connection.", hits, "ports", ports, "limit", admission.Limit(limit).String())
	}
}

func imapMetrics(s *imap.Server) func(gaugeFunc, countFunc) {
	return func(gauge gaugeFunc, count countFunc) {
		m := s.Stats()
		count("altmail_imap_logins_total", "Successful IMAP logins.", m.Logins)
		count("altmail_imap_failed_logins_total", "IMAP logins with a wrong user name or password.", m.BadLogins)
		count("altmail_imap_delayed_seconds_total", "Delays imposed on accounts that used more than their share of this node.", uint64(m.Delayed.Seconds()))
		gauge("altmail_imap_sessions", "IMAP connections open.", float64(m.Open))
		count("altmail_imap_connections_total", "IMAP connections taken.", m.Connections)
		count("altmail_imap_failed_handshakes_total", "IMAP connections that ended in the TLS handshake.", m.HandshakeFailed)
	}
}

// sessionMetrics reports the counters of a protocol, given as people spell it.
func sessionMetrics(protocol string, m *session.Counters) func(gaugeFunc, countFunc) {
	prefix := "altmail_" + strings.ToLower(protocol)
	return func(gauge gaugeFunc, count countFunc) {
		gauge(prefix+"_sessions", protocol+" connections open.", float64(m.Open.Load()))
		count(prefix+"_connections_total", protocol+" connections taken.", m.Accepted.Load())
		count(prefix+"_failed_handshakes_total", protocol+" connections that ended in the TLS handshake.", m.FailedHandshakes.Load())
		count(prefix+"_logins_total", "Successful "+protocol+" logins.", m.Logins.Load())
		count(prefix+"_failed_logins_total", protocol+" logins with a wrong user name or password.", m.BadLogins.Load())
	}
}

// operatorMetrics reports the numbers behind the warnings about backups and DNS.
func (n *Node) operatorMetrics(gauge gaugeFunc) {
	if age, _, err := n.pulls.ReadAge(); err == nil {
		gauge("altmail_backup_age_seconds", "Time since the last complete backup from any node, or since the cluster began to record backups.", age.Seconds())
	}
	gauge("altmail_backup_within_seconds", "Limit for that age (provider.backup_within); 0 is none.", time.Duration(n.currentConfig().Provider.BackupWithin).Seconds())
	if domains, err := n.domains.ListWrongDomains(); err == nil {
		gauge("altmail_dns_wrong_domains", "Domains with missing or wrong DNS records.", float64(len(domains)))
	}
}
