package mailauth

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	loopbackForged = condition.Define(condition.Kind{
		Code:     "loopback_mail_forged",
		Severity: condition.Problem,
		Meaning:  "Mail from loopback is trusted by default, but some of it has failed DMARC in the last day.",
		Remedy:   "Set `proxy.from` for a proxy. For your own relay, run `altmail config set inbound.trusted ADDRESS`.",
	})
	dnsOverloaded = condition.Define(condition.Kind{
		Code:     "dns_query_limit",
		Severity: condition.Problem,
		Meaning:  "A network's mail is deferred, because too many of its DNS queries are unanswered.",
		Remedy:   "Check the resolver with `dig`, or block that network in the firewall.",
	})
)
