package metrics

import (
	"context"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/domain/acme"
	"altmail.se/altmail/frontend/imap"
	"altmail.se/altmail/frontend/mailauth"
	"altmail.se/altmail/frontend/provider/billing"
	"altmail.se/altmail/frontend/provider/importjob"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/membudget"
	"altmail.se/altmail/frontend/smtp"
	"altmail.se/altmail/frontend/smtp/junk"
	"altmail.se/altmail/frontend/trace/maillog"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
)

// ReportQueue reports the outbound queue.
func (out Sink) ReportQueue(runner *queue.Runner) {
	s := runner.Stats()
	out.gauge("altmail_queue_entries", "Unfinished entries of the cluster's outbound queue.", float64(s.Entries))
	out.gauge("altmail_queue_held_entries", "Entries that wait for the operator.", float64(s.Entries-s.Held[mailstore.NotHeld]))
	out.gauge("altmail_queue_oldest_seconds", "Age of the oldest entry that is not held.", s.Oldest.Seconds())
	out.gauge("altmail_outbound_can_send", "0 while this node leaves outgoing mail to the others.", boolToFloat(s.Health.CanSend))
	out.gauge("altmail_outbound_dead_destinations", "Destinations that this node has paused: unreachable, rate limited or blocklisting it.", float64(s.Down))
	out.gauge("altmail_outbound_blocklisted", "Destinations that have refused this node's address in the last hour.", float64(len(runner.Blocklistings())))
	for status, result := range []string{"deferred", "delivered", "bounced"} {
		out.count("altmail_outbound_attempts_total", "Recipients of this node's attempts, by result.", s.Results[status], "result", result)
	}
	out.count("altmail_outbound_delivery_seconds_total", "Time from submission to delivery, summed over delivered recipients.", uint64(s.DeliveryTime.Seconds()))
}

// ReportLogins reports the logins of all protocols.
func (out Sink) ReportLogins(passwords *auth.Authenticator, throttle *auth.Throttle, counts *auth.LoginCounts) {
	cache := passwords.CacheStats()
	out.count("altmail_auth_cache_hits_total", "Logins answered from memory.", cache.Hits)
	out.count("altmail_auth_cache_misses_total", "Logins that derived a password.", cache.Misses)
	out.gauge("altmail_auth_cache_entries", "Correct passwords that this node can check without a slow hash.", float64(cache.Entries))
	out.gauge("altmail_auth_logins_waiting", "Logins that wait for a majority or a hash, or are being checked.", float64(throttle.Crowd.CountWaiting()))
	t := throttle.Stats()
	out.gauge("altmail_auth_throttle_places", "Sources of failed logins that are being tracked.", float64(t.Places))
	out.count("altmail_auth_throttle_delayed_total", "Attempts to log in that had to pause.", t.Delayed)
	out.count("altmail_auth_throttle_refused_total", "Attempts to log in that were refused without checking the password.", t.Refused)
	out.count("altmail_auth_repeated_passwords_total", "Failed logins that repeated a wrong password and were not counted as guesses.", t.Repeated)
	for r, v := range counts.Counts() {
		out.count("altmail_auth_logins_total", "Logins by protocol and result: ok, or the reason in the mail log.", v, "protocol", r.Protocol, "result", r.Result)
	}
}

// ReportNames reports the certificates and the DNS records of the cluster's names.
func (out Sink) ReportNames(certificates *acme.Manager, domains *domain.Service) {
	out.gauge("altmail_tls_certificate_end_timestamp_seconds", "When the first of the certificates that this node needs expires.", float64(certificates.FindEarliestExpiry().Unix()))
	if wrong, err := domains.ListWrongDomains(); err == nil {
		out.gauge("altmail_dns_wrong_domains", "Domains with missing or wrong DNS records.", float64(len(wrong)))
	}
}

// ReportAuthentication reports the checks of incoming mail. checker is nil while they are off.
func (out Sink) ReportAuthentication(checker *mailauth.Checker) {
	if checker == nil {
		return
	}
	for c, v := range checker.Counts() {
		out.count("altmail_inbound_authentication_total", "Checked messages, by method and result.", v, "method", c.Method, "result", string(c.Status))
	}
}

// ReportIntake reports the limits on incoming messages.
func (out Sink) ReportIntake(ports *session.Ports, mx smtp.Stats, uploads membudget.BudgetStats, w *commit.Writer, log *maillog.Log) {
	out.gauge("altmail_mail_ports_closed", "1 while a mail port is closed for lack of a majority or cannot be reopened.", boolToFloat(ports.ListWarnings() != nil))
	out.count("altmail_smtp_rate_limited_total", "Recipients and messages deferred by the limits in [inbound].", mx.RateLimited)
	out.count("altmail_smtp_delayed_recipients_total", "Recipients delayed after many unknown ones.", mx.DelayedRecipients)
	out.count("altmail_smtp_marked_messages_total", "Messages from outside with an unauthenticated local From address.", mx.Marked)
	out.gauge("altmail_smtp_message_memory_bytes", "Memory of messages that are being received.", float64(mx.Memory.Used))
	out.count("altmail_smtp_memory_refusals_total", "Messages deferred for lack of memory.", mx.Memory.Refused)
	out.gauge("altmail_imap_append_memory_bytes", "Memory of messages that are being uploaded.", float64(uploads.Used))
	out.count("altmail_imap_append_memory_refusals_total", "Uploads refused for lack of memory.", uploads.Refused)
	refused, _ := w.ReserveRefusals()
	out.count("altmail_disk_reserve_refusals_total", "Messages for large accounts deferred because disk space is low.", refused)
	out.count("altmail_mail_log_dropped_lines_total", "Mail log lines lost because standard error failed or stalled.", log.Dropped())
}

// ReportJunk reports the filters and their training.
func (out Sink) ReportJunk(f *junk.Filtering) {
	s := f.Judge().Stats()
	for o, v := range s.Outcomes {
		out.count("altmail_junk_messages_total", "Messages judged as junk, deferred or refused.", v, "action", o.Action.String(), "reason", string(o.Reason))
	}
	for _, h := range slices.Concat(s.Filters, s.Blocklists) {
		out.gauge("altmail_junk_check_up", "0 if the last use of a filter or blocklist failed.", boolToFloat(!h.Failing), "check", h.Name)
		out.count("altmail_junk_check_failures_total", "Uses of a filter or blocklist that gave no verdict.", h.Failures, "check", h.Name)
	}
	trainer := f.Trainer()
	if trainer == nil {
		return
	}
	t := trainer.Stats()
	out.gauge("altmail_junk_training_up", "0 while this node cannot train rspamd.", boolToFloat(t.Err == nil && !t.LacksStorage))
	out.gauge("altmail_junk_lessons_pending", "Lessons or changed accounts that wait for the training.", float64(t.Pending))
	for kind, v := range map[string]int{"junk": t.KnownJunk, "wanted": t.KnownWanted} {
		out.gauge("altmail_junk_learned", "Messages that the classifier of this node's rspamd holds.", float64(v), "kind", kind)
	}
	out.count("altmail_junk_renewals_total", "Replacements of the classifier by one that has learned a new sample.", t.Renewals)
	for result, v := range map[string]uint64{"junk": t.Junk, "wanted": t.Wanted, "skipped": t.Skipped} {
		out.count("altmail_junk_lessons_total", "Lessons that this node has offered to rspamd.", v, "result", result)
	}
}

// ReportBilling reports the figures of billing status.
func (out Sink) ReportBilling(service *billing.Service) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	f, err := service.ReadFigures(ctx)
	if err != nil {
		return // the samples are left out, and cluster status says why
	}
	const paying = "Accounts that are paid for today or await a renewal."
	out.gauge("altmail_billing_paying_accounts", paying, float64(f.Paying[""]), "plan", provision.None)
	for plan, accounts := range f.Paying {
		if plan != "" {
			out.gauge("altmail_billing_paying_accounts", paying, float64(accounts), "plan", plan)
		}
	}
	out.gauge("altmail_billing_new_accounts", "Accounts whose first payment through Stripe was in the last 30 days.", float64(f.New))
	out.gauge("altmail_billing_canceled_accounts", "Accounts whose last subscription was canceled or ended in the last 30 days.", float64(f.Canceled))
	out.gauge("altmail_billing_late_accounts", "Accounts whose last paid day has passed, and that await no renewal.", float64(f.Late))
	out.gauge("altmail_billing_overdue_accounts", "Accounts whose renewal Stripe has not reported for three days.", float64(f.Overdue))
	out.gauge("altmail_billing_paying_twice_accounts", "Accounts with a subscription that should be canceled.", float64(f.PayingTwice))
	out.gauge("altmail_billing_last_event_timestamp_seconds", "When the webhook last took an event from Stripe; 0 is never.", float64(max(f.LastEvent.Unix(), 0)))
}

// ReportImports reports the customers' imports.
func (out Sink) ReportImports(imports *importjob.Runner) {
	const help = "Import jobs that have not ended. Only the directory's leader counts them."
	s := imports.ReadStats()
	out.gauge("altmail_imports", help, float64(s.Working), "state", "working")
	out.gauge("altmail_imports", help, float64(s.Waiting), "state", "waiting")
	out.gauge("altmail_imports", help, float64(s.Paused), "state", "paused")
}

// ReportAdmission reports the connections without a login. ports is the label of the gate.
func (out Sink) ReportAdmission(ports string, g *admission.Gate) {
	m := g.Stats()
	out.gauge("altmail_admission_strangers", "Connections without a login.", float64(m.Strangers), "ports", ports)
	for limit, hits := range m.Hits {
		out.count("altmail_admission_limit_hits_total", "Times that a limit refused, closed or slowed down a connection.", hits, "ports", ports, "limit", admission.Limit(limit).String())
	}
}

// ReportSMTP reports the server of a listener.
func (out Sink) ReportSMTP(name string, s *smtp.Server) {
	m := s.Stats()
	out.gauge("altmail_smtp_connections", "Connections of mail servers and senders open.", float64(m.Connections), "listener", name)
	out.count("altmail_smtp_accepted_connections_total", "Connections taken.", m.Accepted, "listener", name)
	out.count("altmail_smtp_failed_handshakes_total", "Connections that ended in the TLS handshake.", m.FailedHandshakes, "listener", name)
	out.count("altmail_smtp_logins_total", "Logins.", m.Logins, "listener", name)
	out.count("altmail_smtp_failed_logins_total", "Logins that were refused.", m.BadLogins, "listener", name)
	out.count("altmail_smtp_messages_total", "Messages stored for one recipient at least.", m.Messages, "listener", name)
	out.count("altmail_smtp_messages_bytes_total", "Bytes of these messages.", m.Octets, "listener", name)
	out.count("altmail_smtp_failed_messages_total", "Messages stored for nobody.", m.FailedMessages, "listener", name)
	out.count("altmail_smtp_partly_stored_messages_total", "Messages stored for some of their recipients only.", m.PartlyStored, "listener", name)
	out.count("altmail_smtp_refused_recipients_total", "Recipients refused.", m.RefusedRecipients, "listener", name)
	out.count("altmail_smtp_slow_transfers_total", "Transfers ended for falling below the minimum rate.", m.SlowTransfers, "listener", name)
	out.count("altmail_smtp_big_headers_total", "Messages refused for the size of their header.", m.BigHeaders, "listener", name)
}

// ReportIMAP reports the IMAP server.
func (out Sink) ReportIMAP(s *imap.Server) {
	m := s.Stats()
	out.count("altmail_imap_logins_total", "Successful IMAP logins.", m.Logins)
	out.count("altmail_imap_failed_logins_total", "IMAP logins with a wrong user name or password.", m.BadLogins)
	out.count("altmail_imap_delayed_seconds_total", "Delays imposed on accounts that used more than their share of this node.", uint64(m.Delayed.Seconds()))
	out.gauge("altmail_imap_sessions", "IMAP connections open.", float64(m.Open))
	out.count("altmail_imap_connections_total", "IMAP connections taken.", m.Connections)
	out.count("altmail_imap_failed_handshakes_total", "IMAP connections that ended in the TLS handshake.", m.HandshakeFailed)
}

// ReportSessions reports the counters of a protocol, given as people spell it.
func (out Sink) ReportSessions(protocol string, m *session.Counters) {
	prefix := "altmail_" + strings.ToLower(protocol)
	out.gauge(prefix+"_sessions", protocol+" connections open.", float64(m.Open.Load()))
	out.count(prefix+"_connections_total", protocol+" connections taken.", m.Accepted.Load())
	out.count(prefix+"_failed_handshakes_total", protocol+" connections that ended in the TLS handshake.", m.FailedHandshakes.Load())
	out.count(prefix+"_logins_total", "Successful "+protocol+" logins.", m.Logins.Load())
	out.count(prefix+"_failed_logins_total", protocol+" logins with a wrong user name or password.", m.BadLogins.Load())
}
