package alert

import "altmail.se/altmail/cluster/host/condition"

// The condition that the Mailer adds to those of the status.
var (
	majorityLost = condition.Define(condition.Kind{
		Code:     "majority_lost",
		Severity: condition.Problem,
		Meaning: "The cluster cannot commit, or the node that sent the alert is cut off. Only alerts have this code; " +
			"the status says it in its first line.",
		Remedy: "Start the other nodes, or free space on their disks. If they are gone, run `altmail cluster " +
			"recover`.",
	})
)
