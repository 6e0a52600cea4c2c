package skipped

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	commandsDeferred = condition.Define(condition.Kind{
		Code:        "commands_deferred",
		Severity:    condition.Warning,
		Meaning:     "The cluster defers commands like a log entry that was skipped.",
		Remedy:      "When all nodes run a corrected version, run `altmail config unset store.deferred_commands`.",
		Restriction: "some kinds of change are deferred",
	})
	skipUnrecorded = condition.Define(condition.Kind{
		Code:     "skip_unrecorded",
		Severity: condition.Warning,
		Meaning:  "A node defers commands like a skipped log entry, and could not record that in the cluster.",
		Remedy: "When all nodes run a corrected version, empty the files that the text names, and run `systemctl " +
			"restart altmail`.",
		Restriction: "some kinds of change are deferred",
	})
)
