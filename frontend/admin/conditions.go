package admin

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	nodeUnreached = condition.Define(condition.Kind{
		Code:     "node_unreached",
		Severity: condition.Problem,
		Meaning:  "The node that was asked has received no data yet.",
		Remedy:   "Check with `altmail config check` that the others can reach its `cluster.advertise`.",
	})
	groupsStarting = condition.Define(condition.Kind{
		Code:     "groups_starting",
		Severity: condition.Problem,
		Meaning:  "The node that was asked does not run all groups yet.",
		Remedy:   "If that lasts, read `journalctl -u altmail` on that node.",
	})
	nodeEmpty = condition.Define(condition.Kind{
		Code:     "node_empty",
		Severity: condition.Problem,
		Meaning:  "A node has joined, but holds no data and does not answer.",
		Remedy:   "Start it, and see `systemctl status altmail` there.",
	})
	nodeLeaving = condition.Define(condition.Kind{
		Code:     "node_leaving",
		Severity: condition.Warning,
		Meaning:  "A node has begun to leave, and serves no clients.",
		Remedy:   "If that lasts, run `altmail cluster leave` there again.",
	})
	nodeSick = condition.Define(condition.Kind{
		Code:          "node_sick",
		Severity:      condition.Problem,
		Meaning:       "A node would commit much more slowly than the others, so it does not lead. The text says what was measured.",
		Remedy:        "Check its disk, load and network with `iostat -x`, `top` and `mtr`. `systemctl stop altmail` there moves its clients. See \"A node is sick\" in docs/failures.md.",
		ComparesNodes: true,
	})
	nodeFilling = condition.Define(condition.Kind{
		Code:     "node_filling",
		Severity: condition.Problem,
		Meaning:  "A node does not hold all mail yet. The status shows the progress of its copy.",
		Remedy:   "If that stalls, read `journalctl -u altmail` on that node.",

		AccompaniesCopy: true,
	})
	replicaMissing = condition.Define(condition.Kind{
		Code:     "replica_missing",
		Severity: condition.Problem,
		Meaning:  "A node holds no replica of some groups yet.",
		Remedy:   "If that lasts, read `journalctl -u altmail` on that node.",
	})
	replicaNotVoting = condition.Define(condition.Kind{
		Code:     "replica_not_voting",
		Severity: condition.Problem,
		Meaning:  "A node is not a voter of some groups yet.",
		Remedy:   "If that lasts, read `journalctl -u altmail` on that node.",

		AccompaniesCopy: true,
	})
	replicaBehind = condition.Define(condition.Kind{
		Code:     "replica_behind",
		Severity: condition.Problem,
		Meaning:  "A node is far behind the leader of some groups.",
		Remedy:   "If that lasts, read `journalctl -u altmail` on that node.",

		AccompaniesCopy: true,
	})
	leaderMissing = condition.Define(condition.Kind{
		Code:     "leader_missing",
		Severity: condition.Problem,
		Meaning:  "Some groups have no leader.",
		Remedy:   "Run `systemctl start altmail` on the other nodes.",
	})
	levelPending = condition.Define(condition.Kind{
		Code:          "level_pending",
		Severity:      condition.Problem,
		Meaning:       "Some groups have not reached the feature level that all nodes support.",
		Remedy:        "If that lasts, read `journalctl -u altmail` on their leaders.",
		ComparesNodes: true,
	})
	groupForming = condition.Define(condition.Kind{
		Code:     "group_forming",
		Severity: condition.Warning,
		Subject:  "the group",
		Meaning:  "A group is being added, and takes no accounts yet.",
		Remedy:   "If that lasts, run `altmail cluster add-group N`.",
	})
	tooFewNodes = condition.Define(condition.Kind{
		Code:     "too_few_nodes",
		Severity: condition.Warning,
		Meaning:  "The cluster has fewer nodes than `cluster.min_nodes`.",
		Remedy:   "Add one with `altmail cluster invite`, or lower the setting.",
	})
	votersEven = condition.Define(condition.Kind{
		Code:     "voters_even",
		Severity: condition.Note,
		Meaning:  "Four nodes vote. They survive one failure, as three do, and not the loss of a site that has two of them.",
		Remedy:   "Set `cluster.site` on each node and run `systemctl restart altmail`, or add a fifth node.",
	})
	sitesPending = condition.Define(condition.Kind{
		Code:     "sites_pending",
		Severity: condition.Note,
		Meaning:  "Nodes name their sites, but the cluster has not reached feature level 3.",
		Remedy:   "Upgrade the other nodes; `altmail cluster status --verbose` shows their levels.",
	})
	siteMissing = condition.Define(condition.Kind{
		Code:     "site_missing",
		Severity: condition.Warning,
		Meaning:  "Only some nodes name their site. Each of the others counts as a site of its own.",
		Remedy:   "Set `cluster.site` in their files, and run `systemctl restart altmail` there.",
	})
	tooFewSites = condition.Define(condition.Kind{
		Code:     "too_few_sites",
		Severity: condition.Note,
		Meaning:  "The nodes stand in one or two sites, so the loss of a site can stop all mail.",
		Remedy:   "Add a node in another site with `altmail cluster invite`.",
	})
	singleCopy = condition.Define(condition.Kind{
		Code:     "single_copy",
		Severity: condition.Warning,
		Meaning:  "Only one of the nodes that answer holds all mail.",
		Remedy:   "Start the other nodes, and run `altmail backup pull`.",
	})
)
