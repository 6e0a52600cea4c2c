package provision

import "altmail.se/altmail/cluster/host/condition"

// The conditions of cluster status that this package detects.
var (
	groupDeserted = condition.Define(condition.Kind{
		Code:     "group_address_deserted",
		Severity: condition.Note,
		Meaning:  "No member of a group address gets mail, so its mail is deferred or refused.",
		Remedy:   "Name other members with `altmail address group set`, or remove the group.",
	})
	erasurePending = condition.Define(condition.Kind{
		Code:     "erasure_pending",
		Severity: condition.Note,
		Meaning:  "Closed accounts wait for their erasure.",
		Remedy:   "See `altmail erasure list`. `altmail erasure pause` stops it.",
	})
	signUpsPending = condition.Define(condition.Kind{
		Code:     "signups_pending",
		Severity: condition.Note,
		Meaning:  "Sign-ups wait for their payment.",
		Remedy:   "See `altmail erasure list`.",
	})
	accountsLoading = condition.Define(condition.Kind{
		Code:     "accounts_loading",
		Severity: condition.Note,
		Meaning:  "The node that was asked is still loading its accounts, as after a start. It serves mail, but payments and new accounts wait.",
		Remedy:   "Run `altmail cluster status` again in a minute, or on another node.",
	})
	accountsKept = condition.Define(condition.Kind{
		Code:     "closed_accounts_kept",
		Severity: condition.Note,
		Meaning:  "Some closed accounts are not going to be erased.",
		Remedy:   "`altmail erasure list` says why.",
	})
	accountsUnpaid = condition.Define(condition.Kind{
		Code:     "accounts_unpaid",
		Severity: condition.Note,
		Meaning:  "Accounts need a payment.",
		Remedy:   "See `altmail erasure list`.",
	})
	erasurePaused = condition.Define(condition.Kind{
		Code:     "erasure_paused",
		Severity: condition.Note,
		Meaning:  "Erasure is paused, and no step is due.",
		Remedy:   "`altmail erasure resume` ends the pause.",
	})
	erasureHeld = condition.Define(condition.Kind{
		Code:     "erasure_held_back",
		Severity: condition.Warning,
		Meaning:  "The pause of erasure holds back steps that are due.",
		Remedy:   "Review them, and go on with `altmail erasure resume`.",
	})
	postmasterUnusable = condition.Define(condition.Kind{
		Code:     "postmaster_unusable",
		Severity: condition.Warning,
		Meaning:  "Erasures and steps of non-payment cannot be announced without a default postmaster that can send.",
		Remedy:   "Resume that account, or run `altmail domain postmaster ADDRESS`.",
	})
	passwordLinkFailed = condition.Define(condition.Kind{
		Code:     "password_link_failed",
		Severity: condition.Warning,
		Meaning:  "Within the last hour, a node could not mail a link for a new password to a recovery address.",
		Remedy: "Read the reason with `journalctl -u altmail -g 'password link'`. Let the default postmaster send, " +
			"or choose another with `altmail domain postmaster ADDRESS`.",
	})
	erasureOverdue = condition.Define(condition.Kind{
		Code:     "erasure_overdue",
		Severity: condition.Warning,
		Meaning:  "The erasure of closed accounts is overdue.",
		Remedy:   "See `altmail erasure list`, `altmail queue list` and `journalctl -u altmail`.",
	})
	accountsPreserved = condition.Define(condition.Kind{
		Code:     "accounts_preserved",
		Severity: condition.Note,
		Meaning:  "Accounts are preserved.",
		Remedy:   "See `altmail erasure list`.",
	})
	preservedLarge = condition.Define(condition.Kind{
		Code:     "preserved_mail_large",
		Severity: condition.Warning,
		Meaning:  "Preserved mail has grown far beyond an account's quota.",
		Remedy:   "Add disk space and raise the quota, or run `altmail account suspend ADDRESS`.",
	})
	preservationEnding = condition.Define(condition.Kind{
		Code:     "preservation_ending",
		Severity: condition.Warning,
		Subject:  "the last day",
		Meaning:  "A preservation ends within seven days, and the mail that it keeps is then erased.",
		Remedy: "Save the mail with `altmail account export`. Extend or end the preservation with `altmail account " +
			"preserve`.",
	})
	signUpImpossible = condition.Define(condition.Kind{
		Code:     "signup_impossible",
		Severity: condition.Warning,
		Meaning:  "`accounts.signup` is true, but something that sign-up needs is missing.",
		Remedy:   "`altmail billing status` names it.",
	})
	signUpsFull = condition.Define(condition.Kind{
		Code:     "signups_full",
		Severity: condition.Warning,
		Meaning:  "Nobody can sign up, because too many sign-ups wait for their payment.",
		Remedy:   "See `altmail erasure list` and `journalctl -u altmail -g msg=sign-up`.",
	})
)
