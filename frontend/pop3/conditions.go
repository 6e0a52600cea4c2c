package pop3

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	importUnfinished = condition.Define(condition.Kind{
		Code:     "pop3_import_unfinished",
		Severity: condition.Problem,
		Subject:  "the account",
		Meaning:  "An unfinished import has kept a POP3 user out for more than an hour.",
		Remedy:   "Repeat the import, or run `altmail account import ADDRESS --abandon`.",
	})
)
