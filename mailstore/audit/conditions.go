package audit

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	flooded = condition.Define(condition.Kind{
		Code:     "request_flood",
		Severity: condition.Problem,
		Subject:  "the verb and the grant",
		Meaning:  "A remote party repeats a request very often, so a credential may be stolen.",
		Remedy:   "Read `altmail audit list`. Revoke a grant with `altmail backup grant remove NAME`.",
	})
)
