package billing

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	paymentsWaiting = condition.Define(condition.Kind{
		Code:     "payments_waiting",
		Severity: condition.Note,
		Meaning:  "Payments wait for another event from Stripe.",
		Remedy:   "See `altmail billing status`.",
	})
	refundsOpen = condition.Define(condition.Kind{
		Code:     "refunds_to_review",
		Severity: condition.Note,
		Meaning:  "Refunds or disputes have arrived.",
		Remedy:   "See `altmail billing status`.",
	})
	paymentsStuck = condition.Define(condition.Kind{
		Code:     "payments_stuck",
		Severity: condition.Warning,
		Meaning:  "Payments could not be applied, or need your review.",
		Remedy:   "See `altmail billing status`.",
	})
	renewalsOverdue = condition.Define(condition.Kind{
		Code:     "renewals_overdue",
		Severity: condition.Warning,
		Meaning:  "Subscriptions should have renewed, and Stripe has reported neither a payment nor a failure. Their accounts take no step of non-payment.",
		Remedy:   "Check the webhook in Stripe's dashboard, and catch up with `altmail billing import`. See `altmail billing status`.",
	})
	webhookRefused = condition.Define(condition.Kind{
		Code:     "webhook_refused",
		Severity: condition.Warning,
		Meaning: "Within the last day, a node has refused the signature of a webhook, and no event has come from Stripe. " +
			"The secret or the clock is wrong, or a stranger has sent the request.",
		Remedy: "If Stripe's dashboard shows failed deliveries, check the clock, run `altmail billing enable` with the " +
			"right secret, and catch up with `altmail billing import`.",
	})
	payingTwice = condition.Define(condition.Kind{
		Code:     "customers_paying_twice",
		Severity: condition.Warning,
		Meaning:  "Subscriptions renew although another one or a prepaid period pays for their accounts.",
		Remedy:   "`altmail billing status` says which to cancel in Stripe's dashboard.",
	})
	secretStolen = condition.Define(condition.Kind{
		Code:     "webhook_secret_stolen",
		Severity: condition.Warning,
		Meaning:  "A stolen node knew the secret of Stripe's webhook.",
		Remedy:   "Roll the secret in Stripe's dashboard, and run `altmail billing enable`.",
	})
)
