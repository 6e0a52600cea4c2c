package upkeep

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	bodyErasureSlow = condition.Define(condition.Kind{
		Code:     "body_erasure_slow",
		Severity: condition.Warning,
		Meaning:  "A node may not erase deleted messages within `store.erase_within`.",
		Remedy:   "See `altmail check --erased`. Use a faster disk, or raise the setting.",
	})
	stateErasureSlow = condition.Define(condition.Kind{
		Code:     "state_erasure_slow",
		Severity: condition.Warning,
		Meaning:  "A node may not erase deleted mail from its state and search index in time.",
		Remedy:   "See `altmail check --erased`. Use a faster disk, or raise `store.erase_within`.",
	})
	scrubSlow = condition.Define(condition.Kind{
		Code:     "scrub_slow",
		Severity: condition.Warning,
		Meaning:  "A node needs most of a week for the weekly check of its disk.",
		Remedy:   "Use a faster disk, or run `altmail bucket attach`.",
	})
	memoryLow = condition.Define(condition.Kind{
		Code:     "memory_low",
		Severity: condition.Warning,
		Meaning:  "The table of messages and `store.cache` need most of a node's memory.",
		Remedy:   "Add memory, lower `store.cache`, or run `altmail bucket attach`.",
	})
	groupsFull = condition.Define(condition.Kind{
		Code:     "groups_full",
		Severity: condition.Warning,
		Meaning:  "Every mail group has as many messages as one should hold.",
		Remedy:   "Run `altmail cluster add-group`.",
	})
)
