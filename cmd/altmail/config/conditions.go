package config

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	certificateUnfit = condition.Define(condition.Kind{
		Code:     "certificate_file_unfit",
		Severity: condition.Warning,
		Subject:  "the flaw",
		Meaning:  "Mail clients refuse the certificate in `tls.cert_file`.",
		Remedy:   "Get one that `altmail config check` accepts, then run `systemctl reload altmail`.",
	})
	certificateExpiring = condition.Define(condition.Kind{
		Code:     "certificate_file_expiring",
		Severity: condition.Warning,
		Meaning:  "The certificate in `tls.cert_file` expires soon.",
		Remedy:   "Renew it, then run `systemctl reload altmail`.",
	})
)
