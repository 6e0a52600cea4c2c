package publish

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	updateFailing = condition.Define(condition.Kind{
		Code:     "dns_update_failing",
		Severity: condition.Warning,
		Meaning:  "The primary name server does not answer, or refuses or ignores updates. Mail is not affected.",
		Remedy:   "Repair the primary, or give another address or key to `altmail domain updates enable`.",
	})
	secondaryBehind = condition.Define(condition.Kind{
		Code:     "dns_secondary_behind",
		Severity: condition.Warning,
		Meaning:  "A name server does not show what the cluster has published, so new keys wait.",
		Remedy:   "Check NOTIFY and the zone transfers, then run `altmail domain dns --check`. Servers with private addresses need `outbound.allow_private`.",
	})
	updatesPaused = condition.Define(condition.Kind{
		Code:     "dns_updates_paused",
		Severity: condition.Warning,
		Meaning:  "DNS is not updated since a restore, a recovery or a change of the provider's names.",
		Remedy:   "Make sure that no former node runs, then run `altmail domain updates enable`.",
	})
	keyStolen = condition.Define(condition.Kind{
		Code:     "dns_key_stolen",
		Severity: condition.Warning,
		Meaning:  "A stolen node had the key for DNS updates.",
		Remedy:   "Replace it at the primary, then run `altmail domain updates enable --key-file FILE`.",
	})
	addressesUnknown = condition.Define(condition.Kind{
		Code:     "dns_addresses_unknown",
		Severity: condition.Warning,
		Subject:  "the node's name",
		Meaning:  "DNS updates neither add nor remove a node, because its file lists no addresses.",
		Remedy:   "Set `addresses`, then run `systemctl restart altmail`.",
	})
	portUnreachable = condition.Define(condition.Kind{
		Code:     "mail_port_unreachable",
		Severity: condition.Warning,
		Subject:  "the node's name",
		Meaning:  "A node runs, but the others cannot connect to its public mail port. They try only while DNS updates are on.",
		Remedy:   "Check its firewall and `addresses`, and see `altmail domain updates status`.",
	})
	nodeWithheld = condition.Define(condition.Kind{
		Code:     "dns_node_out",
		Severity: condition.Note,
		Subject:  "the node's name",
		Meaning:  "The cluster keeps a node out of the mail host's addresses.",
		Remedy:   "It returns when it is healthy; see `altmail domain updates status`.",
	})
)
