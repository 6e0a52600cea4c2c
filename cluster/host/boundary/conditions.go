package boundary

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	panicked = condition.Define(condition.Kind{
		Code:     "panic",
		Severity: condition.Warning,
		Subject:  "the part of the program",
		Meaning:  "A bug has ended one piece of work in the last day. The node keeps serving.",
		Remedy:   "Report the bug with the output of `journalctl -u altmail -g panic`.",
	})
)
