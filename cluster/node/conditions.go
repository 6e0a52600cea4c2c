package node

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	replicaStopped = condition.Define(condition.Kind{
		Code:     "replica_stopped",
		Severity: condition.Problem,
		Meaning:  "A group has stopped on a node after an error.",
		Remedy:   "Read `journalctl -u altmail`, then run `systemctl restart altmail`.",
	})
	dataRolledBack = condition.Define(condition.Kind{
		Code:     "data_rolled_back",
		Severity: condition.Problem,
		Meaning:  "A node's data directory is older than what the node had acknowledged.",
		Remedy:   "Run `systemctl start altmail` on all other nodes, so that it can catch up.",
	})
	dataCopied = condition.Define(condition.Kind{
		Code:     "data_copied",
		Severity: condition.Problem,
		Meaning:  "A node's data directory is a copy, and may be out of date.",
		Remedy:   "Run `systemctl start altmail` on all other nodes, so that it can catch up.",
	})
	statesDisagree = condition.Define(condition.Kind{
		Code:     "states_disagree",
		Severity: condition.Problem,
		Meaning:  "No state of a group has a majority, so the group is read-only.",
		Remedy:   "Run `altmail cluster compare`.",
	})
	stateRepairing = condition.Define(condition.Kind{
		Code:     "state_repairing",
		Severity: condition.Problem,
		Meaning:  "A node's state differs from the majority's, and is being replaced.",
		Remedy:   "Wait, then run `altmail check` there.",
	})
)
