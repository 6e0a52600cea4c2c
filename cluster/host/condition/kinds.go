package condition

// The kinds that several packages report or react to.
var (
	Unreadable = Define(Kind{
		Code:     "status_unreadable",
		Severity: Warning,
		Subject:  "the part of the status",
		Meaning:  "A node cannot read the data behind a part of the status, so other conditions may be missing.",
		Remedy:   "Run `altmail check`, and read `journalctl -u altmail`.",
	})
	NodeDown = Define(Kind{
		Code:     "node_down",
		Severity: Problem,
		Meaning:  "A node does not answer the node that was asked.",
		Remedy:   "Run `systemctl status altmail` there. A node that returns catches up by itself. If it is lost for good, run `altmail cluster evict NODE`.",
	})
	HistoryForked = Define(Kind{
		Code:     "history_forked",
		Severity: Problem,
		Meaning:  "A node holds a different history than others, and may have the only copy of some mail.",
		Remedy: "Do not wipe or evict it. Run `altmail cluster status` on each node, and follow \"Two histories\" in " +
			"docs/failures.md.",
	})
	DiskFull = Define(Kind{
		Code:     "disk_full",
		Severity: Problem,
		Meaning:  "A node can write nothing, and does not count for a majority.",
		Remedy:   "Free some space; see `df`. The node continues by itself.",
	})
	DiskNearlyFull = Define(Kind{
		Code:     "disk_nearly_full",
		Severity: Problem,
		Meaning:  "A node is short of disk space. If half of the voters are, new mail is deferred.",
		Remedy:   "Free some space, use a larger disk, or run `altmail bucket attach`.",
	})
)
