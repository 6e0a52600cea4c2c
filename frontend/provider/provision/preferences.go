package provision

import (
	"context"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/timezone"
)

// DefaultTimeZone is the name with which SetTimeZone returns to the provider's zone.
const DefaultTimeZone = "default"

// SetTimeZone sets the zone of an account's page, notices, vacation days and Sieve script. An unknown
// name is mailstore.ErrBadName.
func (s *Mailboxes) SetTimeZone(ctx context.Context, id mailstore.AccountID, name string) error {
	if name == DefaultTimeZone {
		name = ""
	} else if _, err := timezone.Load(name); err != nil {
		return mailstore.NewError(mailstore.ErrBadName, "%v", err)
	}
	return s.Commit.ChangePreferences(ctx, id, func(p *lookup.Preferences) error {
		p.TimeZone = name
		return nil
	})
}
