package access

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/sieve/userscript"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// noticesName names the account's record that counts its mails about new grants. Frozen, as is the JSON.
	noticesName = "notices"
	// heldName names the account's record that lists the grants whose mail waits. Frozen.
	heldName = "notices/held"
	// recheckHeld is how often a node looks for that record. An account that has mail gets no new one,
	// and a read for each delivery would cost 5 % of the delivery.
	recheckHeld = 10 * time.Minute
	// An account gets at most maxNotices such mails in noticeTime, each with at most maxNamed grants.
	maxNotices = 20
	noticeTime = 24 * time.Hour
	maxNamed   = 20

	// announceTimeout bounds how long a change waits for its mail.
	announceTimeout = 10 * time.Second

	noticeSubject = "Your mail account: new access was added"
)

// ListedGrant is an entry of the user's list of access.
type ListedGrant struct {
	commit.Grant
	// Mailbox, Grantee and Rights are set for a share.
	Mailbox mailstore.MailboxID
	Grantee mailstore.AccountID
	Rights  string
}

// Describe returns a sentence for the user.
func (g ListedGrant) Describe() string { return describeGrant(g.Grant) }

// describeGrant quotes and shortens the names, because a thief may have chosen them.
func describeGrant(g commit.Grant) string {
	switch g.Kind {
	case commit.GrantApp:
		return fmt.Sprintf("The app password %.100q may use %s.", g.Object, g.To)
	case commit.GrantLink:
		return "Your provider has made a link with which its holder can choose a new password."
	case commit.GrantRecovery:
		return fmt.Sprintf("Links for a new password can be sent to the recovery address %s.", g.To)
	case commit.GrantPassword:
		return "Mail programs can log in with your password again, and not only with app passwords."
	case commit.GrantShare:
		return fmt.Sprintf("The folder %.100q is shared with %s.", g.Object, g.To)
	case commit.GrantForward:
		return fmt.Sprintf("Mail to %s is forwarded to %s.", g.Object, g.To)
	case commit.GrantSender:
		return fmt.Sprintf("%s may send mail as %s.", g.To, g.Object)
	}
	if g.To == "" {
		return "Your filter could not be examined. It may send mail to others."
	}
	return fmt.Sprintf("The filter %.100q can send mail or notifications to %.254q.", g.Object, g.To)
}

// ListGrants returns all that gives others access to a user's mail or a copy of it, as this node
// knows it. Forwards and redirects that the plan keeps idle are included.
func (s *Service) ListGrants(ctx context.Context, u *User) ([]ListedGrant, error) {
	var plain []commit.Grant
	err := s.checkLink(ctx, u)
	switch {
	case err == nil:
		plain = append(plain, commit.Grant{Kind: commit.GrantLink})
	case !errors.Is(err, ErrNoLink):
		return nil, err
	}
	if address := u.RecoveryAddress(); address != "" {
		plain = append(plain, commit.Grant{Kind: commit.GrantRecovery, To: address})
	}
	for _, app := range u.Login.Apps {
		plain = append(plain, commit.Grant{Kind: commit.GrantApp, Object: app.Name, To: strings.Join(app.Scopes, ", ")})
	}
	rules, err := s.listAddressGrants(u.Account)
	if err != nil {
		return nil, err
	}
	scripts, err := userscript.ListScriptGrants(ctx, u.Account)
	if err != nil { // it must not hide the other grants
		s.Log.Warn("could not list the recipients of a Sieve script", "account", u.Account.ID(), "err", err)
		scripts = []commit.Grant{{Kind: commit.GrantScript}}
	}
	var all []ListedGrant
	for _, g := range slices.Concat(plain, rules, scripts) {
		all = append(all, ListedGrant{Grant: g})
	}
	shares, err := listShares(ctx, s.Lookup, u.Account)
	return append(all, shares...), err
}

// listAddressGrants returns the forwards and further senders of all of an account's addresses.
func (s *Service) listAddressGrants(a *lookup.Account) (grants []commit.Grant, err error) {
	info, err := s.Lookup.AccountByID(a.ID())
	if err != nil {
		return nil, err
	}
	for _, address := range info.Addresses {
		targets, err := a.Forwards(address)
		if err != nil {
			return nil, err
		}
		for _, target := range targets {
			grants = append(grants, commit.Grant{Kind: commit.GrantForward, Object: address, To: target})
		}
		senders, err := a.Senders(address)
		if err != nil {
			return nil, err
		}
		for _, id := range senders {
			sender, err := s.Lookup.AccountByID(id)
			if err != nil && !errors.Is(err, mailstore.ErrNoAccount) {
				return nil, err
			}
			if len(sender.Addresses) > 0 { // an erased account has none
				grants = append(grants, commit.Grant{
					Kind:   commit.GrantSender,
					Object: address,
					To:     sender.Addresses[0],
				})
			}
		}
	}
	return grants, nil
}

// ShareMailbox sets the rights of another account on a mailbox of the user. Errors are those of
// commit.Writer.SetACL, and mailstore.ErrNoAddress.
func (s *Service) ShareMailbox(ctx context.Context, u *User, mailbox, addr string, rights mailstore.Rights) error {
	box, err := u.Account.Mailbox(mailbox)
	if errors.Is(err, mailstore.ErrNoMailbox) {
		return mailstore.NewError(err, "you have no folder of that name")
	}
	if err != nil {
		return err
	}
	local, domain, _ := address.Split(addr)
	grantee, err := s.Lookup.FindGrantee(ctx, local, domain)
	if err != nil {
		return explainUnknownUser(err)
	}
	return explainUnknownUser(s.Commit.SetACL(ctx, u.Account, box.ID, grantee, commit.Set, rights))
}

// explainUnknownUser gives one answer for all users that cannot get a share, and passes on other errors.
func explainUnknownUser(err error) error {
	if errors.Is(err, mailstore.ErrNoAddress) || errors.Is(err, mailstore.ErrNoAccount) {
		return mailstore.NewError(mailstore.ErrNoAddress, "no user here has that address")
	}
	return err
}

// EndShare takes all rights on a mailbox of the user from another account.
func (s *Service) EndShare(ctx context.Context, u *User, box mailstore.MailboxID, grantee mailstore.AccountID) error {
	return s.Commit.SetACL(ctx, u.Account, box, grantee, commit.Set, 0)
}

// AnnounceGrants mails the user about new grants; it serves as commit.Writer.OnGrant. The mail
// bypasses the Sieve script and is not forwarded, so no grant can hide it or learn of it. A failure
// is logged, because the change is made already.
func (s *Service) AnnounceGrants(change context.Context, id mailstore.AccountID, added []commit.Grant) {
	// A client that hangs up must not prevent the mail, and the mail is no step of an audited action.
	ctx, cancel := context.WithTimeout(context.Background(), announceTimeout)
	defer cancel()
	if err := s.mailGrants(ctx, id, added, audit.HasAction(change)); err != nil {
		s.Log.Warn("could not mail a user about new access to the account", "account", id, "err", err)
	}
}

func (s *Service) mailGrants(ctx context.Context, id mailstore.AccountID, added []commit.Grant, byProvider bool) error {
	a, err := s.Lookup.Open(ctx, id)
	if err != nil {
		return err
	}
	history, err := ReadHistory(a)
	if err != nil {
		return err
	}
	// Before the first login the provider is setting the account up, and an import needs it empty.
	if byProvider && len(history.Recent) == 0 {
		return nil
	}
	held, err := s.holdNotice(ctx, a, added)
	if err != nil {
		return err
	}
	if held {
		return nil
	}
	return s.sendNotice(ctx, id, added)
}

// holdNotice puts off the mail about app passwords while an account has never had mail. There is
// nothing to read yet, and an import can keep the UIDs only in an unused INBOX. Other grants cannot
// wait, because a redirect can keep the account empty.
func (s *Service) holdNotice(ctx context.Context, a *lookup.Account, added []commit.Grant) (held bool, err error) {
	if slices.ContainsFunc(added, func(g commit.Grant) bool { return g.Kind != commit.GrantApp }) {
		return false, nil
	}
	if err := a.Sync(ctx); err != nil {
		return false, err
	}
	boxes, _, err := a.Mailboxes()
	if err != nil {
		return false, err
	}
	hasHadMail := slices.ContainsFunc(boxes, func(m mailstore.Mailbox) bool { return m.UIDNext > 1 })
	if hasHadMail {
		return false, nil
	}
	err = commit.ChangeAccountRecord(ctx, s.Commit, a.ID(), heldName, func(waiting *[]commit.Grant) error {
		held = len(*waiting)+len(added) <= maxNamed
		if held {
			*waiting = append(*waiting, added...)
		}
		return nil
	})
	s.heldChecked.Delete(a.ID())
	return held, err
}

// ReleaseNotice sends the mail about grants that has waited for an account's first mail, if any. It
// serves as commit.Writer.OnMail, and logs a failure.
func (s *Service) ReleaseNotice(id mailstore.AccountID) {
	if checked, ok := s.heldChecked.Load(id); ok && time.Since(checked.(time.Time)) < recheckHeld {
		return
	}
	s.heldChecked.Store(id, time.Now())
	ctx, cancel := context.WithTimeout(context.Background(), announceTimeout)
	defer cancel()
	if err := s.mailHeldGrants(ctx, id); err != nil {
		s.Log.Warn("could not mail a user about new access to the account", "account", id, "err", err)
	}
}

func (s *Service) mailHeldGrants(ctx context.Context, id mailstore.AccountID) error {
	a, err := s.Lookup.Open(ctx, id)
	if err != nil {
		return err
	}
	// Nearly every call ends after this local read. What a lagging node misses goes with a later mail.
	held, _, err := lookup.ReadAccountRecord[[]commit.Grant](a, heldName)
	if err != nil {
		return err
	}
	if len(held) == 0 {
		return nil
	}
	return commit.ChangeAccountRecord(ctx, s.Commit, id, heldName, func(waiting *[]commit.Grant) error {
		if len(*waiting) == 0 {
			return nil
		}
		// The operation id follows from the record, so a repetition by any node stores no second mail.
		// An account gets this mail once, so it is not counted: failed attempts would use up the limit.
		op := provision.DeriveOp(fmt.Sprintln("held grants", id, *waiting))
		if err := s.Notifier.NotifyUserOnce(ctx, op, id, noticeSubject, s.formatNotice(*waiting, false)); err != nil {
			return err
		}
		*waiting = nil
		return nil
	})
}

// sendNotice mails the user about grants, within the daily limit.
func (s *Service) sendNotice(ctx context.Context, id mailstore.AccountID, added []commit.Grant) error {
	number, err := s.countNotice(ctx, id)
	if err != nil {
		return err
	}
	if number > maxNotices {
		return nil
	}
	if number == maxNotices {
		s.Log.Info("an account has reached the daily limit of mails about new access", "account", id, "limit", maxNotices)
	}
	return s.Notifier.NotifyUser(ctx, id, noticeSubject, s.formatNotice(added, number == maxNotices))
}

// noticeCount counts an account's mails about grants.
type noticeCount struct {
	Mails int       `json:"mails"` // after Since
	Since time.Time `json:"since"`
}

// countNotice returns the number of the next mail in the present period, for all nodes together.
func (s *Service) countNotice(ctx context.Context, id mailstore.AccountID) (number int, err error) {
	err = commit.ChangeAccountRecord(ctx, s.Commit, id, noticesName, func(c *noticeCount) error {
		if now := s.Now(); now.Sub(c.Since) >= noticeTime {
			*c = noticeCount{Since: now.UTC().Truncate(time.Second)}
		}
		number = c.Mails + 1
		c.Mails = min(number, maxNotices)
		return nil
	})
	return number, err
}

func (s *Service) formatNotice(added []commit.Grant, isLast bool) string {
	var text strings.Builder
	text.WriteString("This was added to your mail account:\n\n")
	for _, g := range added[:min(len(added), maxNamed)] {
		text.WriteString("- " + describeGrant(g) + "\n")
	}
	if len(added) > maxNamed {
		fmt.Fprintf(&text, "- There are %d more.\n", len(added)-maxNamed)
	}
	text.WriteString(
		"\nIf you asked for it, there is nothing to do. " +
			"Otherwise end it, change your password, and write to your provider.\n")
	if page, err := s.Settings.FindPage(); err == nil { // the page may be off
		text.WriteString("\nAll access to your account is listed at " + page + "access\n")
	}
	if isLast {
		text.WriteString(
			"\nThere were many such changes. " +
				"You get no mail about further ones for up to a day, so check the list again tomorrow.\n")
	}
	return text.String()
}
