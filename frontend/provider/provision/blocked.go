package provision

import (
	"context"
	"net/mail"
	"slices"
	"strings"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

// MaxBlocked is the number of senders that a user can block.
const MaxBlocked = 500

// notInLocalPart has the signs of a list, a link or a pattern. An entry with those would block nobody.
const notInLocalPart = "@,;:<>*"

// parseSender returns the entry of lookup.Preferences.Blocked for an address or a domain. It also
// takes "Name <address>", "@domain" and "*@domain". The entry names a sender whose mail was received, so
// it passes the lenient parser: a malformed address must be no way around a block.
func parseSender(text string) (string, error) {
	text = strings.TrimSpace(text)
	if parsed, err := mail.ParseAddress(text); err == nil {
		text = parsed.Address
	}
	for _, prefix := range []string{"*@", "@", "*."} {
		text = strings.TrimPrefix(text, prefix)
	}
	sender, err := lookup.CleanSender(text)
	local, _, _ := address.Split(sender)
	hasFullDomain := strings.Contains(address.FindDomain("any@"+sender), ".")
	if err != nil || !hasFullDomain || strings.ContainsAny(local, notInLocalPart) {
		return "", mailstore.NewError(mailstore.ErrBadName,
			"%.80q is neither an address such as news@example.com nor a domain such as example.com", text)
	}
	return sender, nil
}

// BlockSender sends an account's further mail from an address or a domain to its junk mailbox.
// Errors are mailstore.ErrBadName, ErrNotPermitted and ErrLimit.
func (s *Mailboxes) BlockSender(ctx context.Context, id mailstore.AccountID, text string) error {
	sender, err := parseSender(text)
	if err != nil {
		return err
	}
	isProvider, err := s.Lookup.IsNoticeSender(sender)
	if err != nil {
		return err
	}
	if isProvider {
		return mailstore.NewError(mailstore.ErrNotPermitted,
			"%s sends the provider's notices, and cannot be blocked", sender)
	}
	return s.Commit.ChangePreferences(ctx, id, func(p *lookup.Preferences) error {
		i, found := slices.BinarySearch(p.Blocked, sender)
		if found {
			return nil
		}
		if len(p.Blocked) >= MaxBlocked {
			return mailstore.NewError(mailstore.ErrLimit,
				"an account can block at most %d senders; unblock some, or block whole domains", MaxBlocked)
		}
		p.Blocked = slices.Insert(p.Blocked, i, sender)
		return nil
	})
}

// UnblockSender undoes BlockSender. It returns mailstore.ErrNoAddress if the list has no such entry.
func (s *Mailboxes) UnblockSender(ctx context.Context, id mailstore.AccountID, text string) error {
	return s.Commit.ChangePreferences(ctx, id, func(p *lookup.Preferences) error {
		i := slices.Index(p.Blocked, text)
		if i < 0 { // it may be spelled in another way
			sender, err := parseSender(text)
			if err != nil {
				return err
			}
			i = slices.Index(p.Blocked, sender)
		}
		if i < 0 {
			return mailstore.NewError(mailstore.ErrNoAddress, "%.80q is not in the list of blocked senders", text)
		}
		p.Blocked = slices.Delete(p.Blocked, i, i+1)
		return nil
	})
}
