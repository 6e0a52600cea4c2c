package offload

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	bucketUnclaimed = condition.Define(condition.Kind{
		Code:     "bucket_unclaimed",
		Severity: condition.Warning,
		Meaning:  "The cluster was recovered, so it does not write to its bucket.",
		Remedy:   "Make sure that no former node runs, then run `altmail bucket claim`.",
	})
	bucketForeign = condition.Define(condition.Kind{
		Code:     "bucket_foreign",
		Severity: condition.Warning,
		Meaning:  "Another copy of this cluster uses the bucket.",
		Remedy:   "Stop that copy, then run `altmail bucket claim`.",
	})
	taskFailing = condition.Define(condition.Kind{
		Code:     "bucket_task_failing",
		Severity: condition.Warning,
		Subject:  "the task",
		Meaning:  "A group cannot offload mail, bring it back, or erase it in the bucket.",
		Remedy:   "Check the store, and see `altmail bucket status`.",
	})
	objectsMissing = condition.Define(condition.Kind{
		Code:        "bucket_objects_missing",
		Severity:    condition.Warning,
		Meaning:     "Objects in the bucket are missing or damaged.",
		Remedy:      "Run `altmail bucket repair --repo REPO`.",
		Restriction: "some offloaded messages cannot be read",
	})
	erasureLate = condition.Define(condition.Kind{
		Code:     "bucket_erasure_late",
		Severity: condition.Warning,
		Meaning:  "Deleted mail may have stayed in the bucket for longer than `store.erase_within`.",
		Remedy:   "See the last sweeps in `altmail bucket status`.",
	})
	bucketUnreachable = condition.Define(condition.Kind{
		Code:        "bucket_unreachable",
		Severity:    condition.Warning,
		Meaning:     "A node's requests to the bucket fail.",
		Remedy:      "Check the store. `altmail bucket set` changes the address and keys.",
		Restriction: "the bucket with offloaded mail fails",
	})
)
