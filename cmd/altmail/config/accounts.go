package config

import (
	"errors"
	"fmt"
	"strings"

	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/timezone"
)

// Accounts holds the rules for aliases, non-payment and closing. A time of 0s always means
// "never", and in no setting "at once" (H26).
type Accounts struct {
	DefaultPlan  string   `toml:"default_plan" comment:"Plan of accounts that are added without --plan. Default: none."`
	SignUp       bool     `toml:"signup" comment:"Let anybody sign up and pay for an account, at /signup of the web listener. See docs/billing.md."`
	Aliases      int      `toml:"aliases" comment:"Aliases that a user without a plan may make."`
	AliasDomains []string `toml:"alias_domains,omitempty" comment:"Domains in which all users may make aliases, beside that of their main address."`
	Reserved     []string `toml:"reserved_names,omitempty" comment:"Further names, without a domain, that only the operator can give out."`
	Reservation  Duration `toml:"reservation" comment:"How long the addresses of an erased account, and removed aliases, are kept from other accounts. At least 1s."`
	UndoClose    Duration `toml:"undo_close" comment:"A closed account is erased this long after its user and the operator were mailed about that. 0s means never."`

	TimeZone string `toml:"time_zone" comment:"Time zone of users who have chosen none, such as Europe/Stockholm."`

	RemindBefore  Duration `toml:"remind_before" comment:"The user is reminded this long before the paid time ends. With 0s, the reminder comes when the time ends, and only if a later step is on. A subscriber is reminded only when the payment is three days late."`
	ReadOnlyAfter Duration `toml:"read_only_after" comment:"An account becomes read-only this long after the paid time ends. 0s means never."`
	DeferAfter    Duration `toml:"defer_after" comment:"An account's incoming mail is deferred this long after the paid time ends. 0s means never."`
	CloseAfter    Duration `toml:"close_after" comment:"An account is closed this long after the paid time ends. 0s means never."`

	ImportsPerDay int `toml:"imports_per_day" comment:"Imports from other IMAP servers that a user may start in 24 hours. 0 leaves imports to the operator."`
}

func defaultAccounts() Accounts {
	return Accounts{
		Aliases:       5,
		ImportsPerDay: 10,
		TimeZone:      "UTC",
		Reservation:   365 * day,
		UndoClose:     7 * day,
		RemindBefore:  7 * day,
		ReadOnlyAfter: 14 * day,
		DeferAfter:    30 * day,
		CloseAfter:    60 * day,
	}
}

func (a Accounts) check() error {
	if a.ImportsPerDay < 0 || a.ImportsPerDay > 100 {
		return errors.New("accounts.imports_per_day: must be between 0 and 100")
	}
	if a.Aliases < 0 || a.Aliases > 900 {
		return errors.New("accounts.aliases: must be between 0 and 900")
	}
	if _, err := timezone.Load(a.TimeZone); err != nil {
		return fmt.Errorf("accounts.time_zone: %w", err)
	}
	if a.Reservation <= 0 {
		return errors.New("accounts.reservation: must be above 0s; use 1s to free addresses at once, or 36500d to keep them")
	}
	for _, domain := range a.AliasDomains {
		if !address.IsHostName(domain) {
			return fmt.Errorf("accounts.alias_domains: %q is not a domain in lower-case ASCII form, "+
				"such as example.org", domain)
		}
	}
	for _, name := range a.Reserved {
		if name == "" || strings.ContainsAny(name, "@* ") {
			return fmt.Errorf("accounts.reserved_names: %q is not a name without a domain, such as ceo", name)
		}
	}
	var last Duration
	for _, after := range []Duration{a.ReadOnlyAfter, a.DeferAfter, a.CloseAfter} {
		if after > 0 && after <= last {
			return errors.New("accounts: read_only_after, defer_after and close_after must rise in this order; " +
				"0s leaves a step out")
		}
		last = max(last, after)
	}
	return nil
}
