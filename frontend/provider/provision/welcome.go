package provision

import (
	"context"
	"fmt"

	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	welcomeSubject = "Your mail account is ready: welcome"
	welcomeText    = `Welcome. Your address is %s. Three steps get you started.

1. Set up a mail program on each of your devices:
%[2]sprograms

2. Bring your mail from your former provider:
%[2]simport

3. Secure your account with a recovery address and two-step login:
%[2]srecovery
%[2]stotp

Aliases, filters and all other settings are on your account page:
%[2]s
`
)

// WelcomeUser mails the first steps to a user who has signed up, unless that is done. Call it when a
// mail program has logged in. Nobody can read the mail before that, and it would keep an import
// from adopting the UIDs of INBOX. For the same reason, it waits while the account is migrating.
func (s *Notifier) WelcomeUser(ctx context.Context, a *lookup.Account) error {
	terms, err := a.ReadTerms()
	if err != nil || !terms.AwaitsWelcome {
		return err
	}
	page, off := s.Settings.FindPage()
	if off != nil { // every step needs the page
		return nil
	}
	if err := a.Sync(ctx); err != nil {
		return err
	}
	migrating, err := a.IsMigrating()
	if err != nil || migrating {
		return err
	}
	op := DeriveOp("welcome " + a.ID().String())
	err = s.deliverNotice(ctx, op, a, welcomeSubject, fmt.Sprintf(welcomeText, a.Address(), page), false)
	if err != nil {
		return fmt.Errorf("store the welcome mail: %w", err)
	}
	return s.Commit.ChangeAccount(ctx, a.ID(), func(c *commit.AccountChange) error {
		c.Terms.AwaitsWelcome = false
		return nil
	})
}
