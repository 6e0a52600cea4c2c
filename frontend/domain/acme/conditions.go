package acme

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	keyAwaitsDNS = condition.Define(condition.Kind{
		Code:     "certificate_key_awaits_dns",
		Severity: condition.Warning,
		Meaning:  "A stolen node has the key of the certificates, and DNS lacks the new key.",
		Remedy:   "Publish the TLSA records that `altmail domain dns DOMAIN` prints.",
	})
	certificatesStolen = condition.Define(condition.Kind{
		Code:     "certificates_stolen",
		Severity: condition.Warning,
		Meaning:  "The certificates of a stolen node are not all replaced and revoked.",
		Remedy:   "See `altmail certificate list`.",
	})
	certificateMissing = condition.Define(condition.Kind{
		Code:     "certificate_missing",
		Severity: condition.Warning,
		Subject:  "the host name",
		Meaning:  "One of the provider's names has no automatic certificate.",
		Remedy:   "`altmail certificate list` shows why.",
	})
	renewalFailing = condition.Define(condition.Kind{
		Code:     "certificate_not_renewed",
		Severity: condition.Warning,
		Subject:  "the host name",
		Meaning:  "An automatic certificate is not being renewed.",
		Remedy:   "`altmail certificate list` shows why.",
	})
	customersFailing = condition.Define(condition.Kind{
		Code:     "customer_certificates_missing",
		Severity: condition.Warning,
		Meaning:  "Published names of customers' domains get no certificate.",
		Remedy:   "`altmail certificate list` shows why.",
	})
	certificateExpired = condition.Define(condition.Kind{
		Code:        "certificate_file_expired",
		Severity:    condition.Problem,
		Meaning:     "A node's certificate for mail clients has expired.",
		Remedy:      "Renew `tls.cert_file`, then run `systemctl reload altmail`.",
		Restriction: "the certificate has expired",
	})
	automaticCertificateExpired = condition.Define(condition.Kind{
		Code:        "certificate_expired",
		Severity:    condition.Problem,
		Meaning:     "The automatic certificate that a node shows to mail clients has expired.",
		Remedy:      "`altmail certificate list` shows why it was not renewed.",
		Restriction: "the certificate has expired",
	})
	certificateBroken = condition.Define(condition.Kind{
		Code:     "certificate_file_broken",
		Severity: condition.Problem,
		Meaning:  "A node cannot load its certificate files, so it will not start again.",
		Remedy:   "Repair the files until `altmail config check` passes.",
	})
	certificateRefused = condition.Define(condition.Kind{
		Code:     "certificate_file_refused",
		Severity: condition.Warning,
		Meaning:  "A node keeps its previous certificate, because the new one is worse.",
		Remedy:   "Replace `tls.cert_file`, and run `altmail config check`.",
	})
)
