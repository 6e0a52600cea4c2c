package server

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	diskFailing = condition.Define(condition.Kind{
		Code:     "disk_failing",
		Severity: condition.Problem,
		Meaning:  "A node's disk fails reads, so it reads mail from other nodes.",
		Remedy:   "Check the disk with `dmesg` and `altmail check`, and replace it.",
	})
	diskLow = condition.Define(condition.Kind{
		Code:        "disk_low",
		Severity:    condition.Problem,
		Meaning:     "Disk space is low, so the largest accounts get no new mail.",
		Remedy:      "Use a larger disk, delete mail, or run `altmail bucket attach`.",
		Restriction: "the largest accounts get no new mail",
	})
	intakeMemoryShort = condition.Define(condition.Kind{
		Code:     "intake_memory_short",
		Severity: condition.Problem,
		Meaning:  "A node defers some incoming messages for lack of memory.",
		Remedy:   "Block the senders, or raise `limits.memory_in_flight` and run `systemctl restart altmail`.",
	})
	certificateUnmanaged = condition.Define(condition.Kind{
		Code:     "certificate_unmanaged",
		Severity: condition.Warning,
		Meaning:  "A node has only a self-signed certificate, or one that nobody renews.",
		Remedy:   "Set `tls.cert_file`, or run `altmail config set acme.directory URL`.",
	})
)
