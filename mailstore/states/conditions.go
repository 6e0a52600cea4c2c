package states

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	groupsFull = condition.Define(condition.Kind{
		Code:     "groups_full",
		Severity: condition.Warning,
		Meaning:  "Every mail group has as many messages as one should hold.",
		Remedy:   "Run `altmail cluster add-group`.",
	})
)
