package settings

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	settingFailed = condition.Define(condition.Kind{
		Code:     "setting_failing",
		Severity: condition.Warning,
		Meaning:  "A setting does not work on a node.",
		Remedy:   "Correct the cause, then run `systemctl reload altmail` there.",
	})
	settingIgnored = condition.Define(condition.Kind{
		Code:     "setting_ignored",
		Severity: condition.Warning,
		Subject:  "the key",
		Meaning:  "A node ignores a setting of the cluster that does not fit its file.",
		Remedy:   "Correct the file, or run `altmail config unset KEY`.",
	})
	settingDiffers = condition.Define(condition.Kind{
		Code:          "setting_differs",
		Severity:      condition.Warning,
		Subject:       "the key",
		Meaning:       "A node's file overrides a setting of the cluster.",
		Remedy:        "Remove the line or list the key in `intended_overrides`, then run `systemctl reload altmail` there.",
		ComparesNodes: true,
	})
	fileInvalid = condition.Define(condition.Kind{
		Code:     "config_file_invalid",
		Severity: condition.Warning,
		Meaning:  "A node could not reload its file, and may not start again.",
		Remedy:   "Run `altmail config check` there, then `systemctl reload altmail`.",
	})
	auditKeepPending = condition.Define(condition.Kind{
		Code:     "audit_keep_pending",
		Severity: condition.Warning,
		Meaning:  "A change of `audit.keep` was interrupted.",
		Remedy:   "Repeat `altmail config set audit.keep DAYS`.",
	})
)
