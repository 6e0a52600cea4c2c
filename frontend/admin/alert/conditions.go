package alert

import "altmail.se/altmail/cluster/host/condition"

// The conditions that this package detects. The Mailer adds the first to those of the status.
var (
	majorityLost = condition.Define(condition.Kind{
		Code:     "majority_lost",
		Severity: condition.Problem,
		Meaning: "The cluster cannot commit, or the node that sent the alert is cut off. Only alerts have this code; " +
			"the status says it in its first line.",
		Remedy: "Start the other nodes, or free space on their disks. If they are gone, run `altmail cluster " +
			"recover`.",
	})
	contactUnresolved = condition.Define(condition.Kind{
		Code:     "contact_unresolved",
		Severity: condition.Note,
		Meaning:  "The account behind `provider.contact` cannot be found, so it may get no alerts.",
		Remedy:   "Run `altmail config set provider.contact ADDRESS`.",
	})
	contactLocal = condition.Define(condition.Kind{
		Code:     "contact_local",
		Severity: condition.Note,
		Meaning:  "`provider.contact` is on this cluster, so it hears of a lost majority only afterwards.",
		Remedy:   "Choose an address at another provider, or use `altmail address forward`.",
	})
)
