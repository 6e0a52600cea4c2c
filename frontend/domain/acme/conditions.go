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
)
