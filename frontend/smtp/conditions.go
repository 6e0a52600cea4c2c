package smtp

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	clientsHidden = condition.Define(condition.Kind{
		Code:     "smtp_clients_hidden",
		Severity: condition.Problem,
		Meaning:  "Most SMTP clients have one private address, so senders cannot be checked.",
		Remedy: "Turn off source NAT, or set `proxy.from`. For your own relay, run `altmail config set " +
			"inbound.trusted ADDRESS`.",
	})
)
