package auth

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	loginsThrottled = condition.Define(condition.Kind{
		Code:     "failed_login_limit",
		Severity: condition.Warning,
		Meaning:  "A network or a customer's address is refused after too many failed logins.",
		Remedy:   "Find the client with `journalctl -u altmail -g reason=wrong-password`. If it is your own webmail or calendar server, add it to `login.trusted_servers`.",
	})
	serverUntrusted = condition.Define(condition.Kind{
		Code:     "login_server_untrusted",
		Severity: condition.Note,
		Meaning:  "Within the last 15 minutes, a client has logged in and named a visitor's address, as webmail does. That address was ignored.",
		Remedy:   "Only if it is your own server, list it with `altmail config set login.trusted_servers`.",
	})
	loginCrowd = condition.Define(condition.Kind{
		Code:     "login_crowd",
		Severity: condition.Note,
		Meaning:  "Within the last minute, 32 logins waited at a time. That is usual after another node has stopped.",
		Remedy:   "If it lasts, look for guessers with `journalctl -u altmail -g reason=wrong-password`.",
	})
)
