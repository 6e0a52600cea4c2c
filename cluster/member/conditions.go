package member

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	clocksDiffer = condition.Define(condition.Kind{
		Code:          "clocks_differ",
		Severity:      condition.Problem,
		Meaning:       "The clocks of two nodes differ by five seconds or more.",
		Remedy:        "Repair time synchronization; see `timedatectl`.",
		ComparesNodes: true,
	})
	clocksJumped = condition.Define(condition.Kind{
		Code:     "clocks_jumped",
		Severity: condition.Problem,
		Meaning:  "The clocks are far ahead of the cluster's time.",
		Remedy:   "Correct them. If they are right, run `altmail cluster confirm-time`.",
	})
	linkFails = condition.Define(condition.Kind{
		Code:          "link_failing",
		Severity:      condition.Problem,
		Subject:       "the node that is not reached",
		Meaning:       "A node cannot reach another one that runs.",
		Remedy:        "Check the firewalls, the route and `cluster.advertise` with `altmail config check`.",
		ComparesNodes: true,
	})
	// LeaveWaiting is also printed by the command that waits.
	LeaveWaiting = condition.Define(condition.Kind{
		Code:     "leave_waiting",
		Severity: condition.Note,
		Meaning:  "A node leaves as soon as its successor holds all mail. It serves until then.",
		Remedy:   "Wait, or interrupt `altmail cluster leave`, and the node stays.",
	})
	cloneRefused = condition.Define(condition.Kind{
		Code:     "clone_refused",
		Severity: condition.Problem,
		Subject:  "the node that was cloned",
		Meaning:  "A second process was started with a copy of a node's data directory.",
		Remedy:   "Empty the copy. To make its host a node, run `altmail cluster join` there.",
	})
)
