package session

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	PortsClosed = condition.Define(condition.Kind{
		Code:     "mail_ports_closed",
		Severity: condition.Problem,
		Meaning:  "A node has closed its mail ports, because it lacks a majority or disk space, or keeps falling behind.",
		Remedy:   "Run `systemctl status altmail` and `df` on each node, and check the network.",
	})
	portTaken = condition.Define(condition.Kind{
		Code:     "port_unavailable",
		Severity: condition.Problem,
		Subject:  "the service",
		Meaning:  "A node cannot open one of its ports, and keeps trying.",
		Remedy:   "`ss -lp` shows which program holds the port.",
	})
)
