package domain

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	domainsMoving = condition.Define(condition.Kind{
		Code:     "domains_moving",
		Severity: condition.Note,
		Meaning:  "Domains of the operator are elsewhere or partly here.",
		Remedy:   "`altmail domain list` shows them. After a move, run `altmail domain locate DOMAIN here` or remove the domain.",
	})
	providerDNSWrong = condition.Define(condition.Kind{
		Code:     "dns_wrong",
		Severity: condition.Warning,
		Subject:  "the type and name of the records",
		Meaning:  "DNS records of the provider's domain are missing or wrong.",
		Remedy:   "`altmail domain dns --check` prints the lines to change.",
	})
	customerDNSWrong = condition.Define(condition.Kind{
		Code:     "customer_dns_wrong",
		Severity: condition.Warning,
		Meaning:  "DNS records of other domains are missing or wrong.",
		Remedy:   "Run `altmail domain dns --check`, or list the domain in `provider.unchecked_domains`.",
	})
)
