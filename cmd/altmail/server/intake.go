package server

import (
	"net"
	"slices"
	"strings"

	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/frontend/smtp"
)

// inboundRates returns the limits for each client of port 25.
func (n *Node) inboundRates() (smtp.Rates, error) {
	c := n.cfg.Inbound
	exempt, err := c.ExemptPrefixes()
	return smtp.Rates{Recipients: c.RecipientsPerMinute, Bytes: int64(c.BytesPerMinute), Exempt: exempt, Unknown: c.UnknownRecipients}, err
}

// memberHost returns a function that recognises the host names of members. Nodes do
// not know each other's hostname setting, so it accepts a member's advertised host,
// and its name alone or in this node's DNS domain.
func (n *Node) memberHost() func(string) bool {
	_, domain, _ := strings.Cut(n.cfg.Host(), ".")
	return func(name string) bool {
		return slices.ContainsFunc(n.local.Identity().Peers, func(p member.Node) bool {
			host, _, err := net.SplitHostPort(p.Address)
			return err == nil && strings.EqualFold(name, host) || strings.EqualFold(name, p.Name) || strings.EqualFold(name, p.Name+"."+domain)
		})
	}
}

// intakeMetrics reports the limits on incoming messages.
func (n *Node) intakeMetrics(gauge func(name, help string, v float64, labels ...string), count func(name, help string, v uint64, labels ...string)) {
	for i, s := range n.smtp {
		m, l := s.Stats(), smtpListeners[i]
		count("altmail_smtp_slow_transfers_total", "Transfers ended for falling below the minimum rate.", m.SlowTransfers, "listener", l)
		count("altmail_smtp_big_headers_total", "Messages refused for the size of their header.", m.BigHeaders, "listener", l)
	}
	n.policyMetrics(count)
	gauge("altmail_mail_ports_closed", "1 while a mail port is closed for lack of a majority or cannot be reopened.", truth(n.ports.listWarnings() != nil))
	mx, uploads := n.smtp[0].Stats(), n.imap.AppendMemory()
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
