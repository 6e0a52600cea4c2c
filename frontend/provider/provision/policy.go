package provision

import (
	"context"
	"strings"
	"time"

	"altmail.se/altmail/frontend/message/brand"
	"altmail.se/altmail/mailstore/lookup"
)

// Settings supplies the policy and the time on which the other rules depend.
type Settings struct {
	Lookup *lookup.Reader
	// Policy returns the current settings for accounts. If it is nil, they are zero.
	Policy func() Policy
	// SyncPolicy, if set, returns when Policy reflects all acknowledged changes of settings.
	SyncPolicy func(context.Context) error
	// Clock returns the cluster's time, which ignores clock jumps (H21), and its incarnation, which a
	// restore or recovery changes. If it is nil, the wall clock is used.
	Clock func() (now time.Time, incarnation string)
	// WallClock, if set, returns this node's time, which is ahead of Clock after a long outage.
	WallClock func() time.Time
}

// Policy holds the cluster's settings for accounts. The zero Policy has no steps of
// non-payment, no automatic erasure, no holds, and no aliases for users without a plan.
type Policy struct {
	// DefaultPlan is the plan of new accounts.
	DefaultPlan string
	// DefaultQuota is the quota of new accounts without a plan, and of new plans.
	DefaultQuota uint64
	// SignUp lets strangers sign up for the plans that are for sale.
	SignUp bool
	// Aliases is the number of aliases that a user without a plan may make.
	Aliases int
	// ImportsPerDay is the number of imports that a user may start in 24 hours.
	ImportsPerDay int
	// AliasDomains lists the domains in which all users may make aliases.
	AliasDomains []string
	// Reserved lists the local parts that are reserved beside the built-in ones.
	Reserved []string
	// Reservation is how long a removed address is kept from other accounts.
	Reservation time.Duration
	// UndoClose is the time between the announcement of a close and the erasure. With 0, no
	// account is erased automatically.
	UndoClose time.Duration
	Schedule  Schedule
	// Contact is the operator's address, or empty.
	Contact string
	// RelayUser is the user name at the smarthost. If it is an address, it can reset the password there.
	RelayUser string
	// Provider has the name and the links that the page and the notices show.
	Provider Provider
	// Page is the address of the user's page, with a final slash. While the page is off it is empty,
	// and PageErr says how to turn it on.
	Page    string
	PageErr error
}

// Provider is the provider's name and links.
type Provider = brand.Provider

// DescribeBrand returns the provider's current name and links.
func (s *Settings) DescribeBrand() Provider {
	provider := s.ReadPolicy().Provider
	isOn, err := s.IsBillingOn()
	if isOn && err == nil { // in doubt, the other links still help
		provider.CheckoutURL = s.ReadPolicy().Page
	}
	return provider
}

// Schedule holds the times of the steps of non-payment, counted from the end of the last paid
// day. A step with 0 is left out. If any step is on, a reminder precedes it.
type Schedule struct {
	RemindBefore, ReadOnlyAfter, DeferAfter, CloseAfter time.Duration
}

// ReadPolicy returns the current settings for accounts.
func (s *Settings) ReadPolicy() Policy {
	if s.Policy == nil {
		return Policy{}
	}
	return s.Policy()
}

// ReadClock returns the cluster's time and incarnation.
func (s *Settings) ReadClock() (now time.Time, incarnation string) {
	now = time.Now()
	if s.Clock != nil {
		now, incarnation = s.Clock()
	}
	return now.UTC().Truncate(time.Second), incarnation
}

// FindWaitStart returns the time from which a wait that begins now is counted. That is the later of
// the cluster's time and the wall clock, so that the wait stays whole when the former catches up.
func (s *Settings) FindWaitStart() time.Time {
	now, _ := s.ReadClock()
	return FindLatest(now, s.readWallClock().UTC().Truncate(time.Second))
}

// formatTime returns a time for the operator.
func formatTime(t time.Time) string { return formatTimeIn(t, time.UTC) }

// formatTimeIn returns a time in a zone, with the zone's abbreviation.
func formatTimeIn(t time.Time, zone *time.Location) string {
	return t.In(zone).Format("2006-01-02 15:04 MST")
}

// IsBillingOn reports whether the cluster takes Stripe's events, as this node knows it.
func (s *Settings) IsBillingOn() (bool, error) {
	endpoint, err := s.Lookup.ReadSealedRecord(lookup.RecordStripe)
	return len(endpoint) > 0, err
}

// FindPage returns the address of the user's page, or an error that says how to turn it on.
func (s *Settings) FindPage() (string, error) {
	policy := s.ReadPolicy()
	return policy.Page, policy.PageErr
}

// readWallClock returns this node's time.
func (s *Settings) readWallClock() time.Time {
	if s.WallClock == nil {
		now, _ := s.ReadClock()
		return now
	}
	return s.WallClock()
}

// ReferToSupport returns the end of a sentence that leads the user to the provider.
func (s *Settings) ReferToSupport() string {
	support := s.ReadPolicy().Provider.SupportURL
	if support == "" {
		return "reply to this mail."
	}
	return "contact your provider:\n" + strings.TrimPrefix(support, "mailto:")
}

// ReferToFolders returns the paragraph of a notice that leads to the settings of Trash and Junk.
// advice is a sentence without its full stop.
func (s *Settings) ReferToFolders(advice string) string {
	page := s.ReadPolicy().Page
	if page == "" {
		return "\n" + advice + " with the help of your provider.\n"
	}
	return "\n" + advice + " on this page:\n" + page + "folders\n"
}

func (s *Settings) findAliasLimit(allowed lookup.Allowance) int {
	if allowed.HasPlan {
		return allowed.Aliases
	}
	return s.ReadPolicy().Aliases
}
