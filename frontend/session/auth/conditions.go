package auth

import "altmail.se/altmail/cluster/condition"

// The conditions of cluster status that this package detects.
var (
	loginsThrottled = condition.Define(condition.Kind{
		Code:     "failed_login_limit",
		Severity: condition.Warning,
		Meaning:  "A network or a customer's address is refused after too many failed logins.",
		Remedy:   "Find the client with `journalctl -u altmail -g reason=wrong-password`.",
	})
)
