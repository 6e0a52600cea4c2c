package admission

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	limitReached = condition.Define(condition.Kind{
		Code:     "connection_limit",
		Severity: condition.Warning,
		Subject:  "the limit and the ports",
		Meaning:  "Connections have hit a limit in the last two minutes.",
		Remedy:   "Find their source with `ss -tn`. Block it in the firewall, or raise the limit that the text names.",
	})
)
