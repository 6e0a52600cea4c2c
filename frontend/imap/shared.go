package imap

import (
	"context"
	"errors"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// otherUsers is the prefix of other accounts' mailboxes. The owner's main address and
// the mailbox's own name follow it.
const otherUsers = lookup.OtherUsers

// found is a resolved mailbox name.
type found struct {
	owner  *lookup.Account // as this session's user may use it
	box    mailstore.Mailbox
	rights mailstore.Rights
}

// isShared reports whether an account is another's.
func (s *clientSession) isShared(owner *lookup.Account) bool { return owner.ID() != s.account.ID() }

// fullName is the name that a mailbox of an account has for this client.
func (s *clientSession) fullName(owner *lookup.Account, name string) string {
	if !s.isShared(owner) {
		return name
	}
	return owner.SharedName(name)
}

// isOther reports whether a name is in the namespace of other users.
func isOther(name string) bool { return name == otherUsers || strings.HasPrefix(name, otherUsers+"/") }

// locateName resolves a mailbox name to an account and the name within it, without
// checking rights. It returns mailstore.ErrNoMailbox both for an unknown account and
// for one that shares nothing.
func (c *call) locateName(name string) (*lookup.Account, string, error) {
	s := c.s
	rest, ok := strings.CutPrefix(name, otherUsers+"/")
	if !ok {
		return s.account, name, nil
	}
	if _, err := s.account.Mailbox(name); !errors.Is(err, mailstore.ErrNoMailbox) {
		return s.account, name, err // an import or a filter can create such a name
	}
	// An address may have a "/" in it, but no domain has.
	at := strings.IndexByte(rest, '@')
	if at < 0 {
		return nil, "", mailstore.ErrNoMailbox
	}
	domain, inner, _ := strings.Cut(rest[at+1:], "/")
	ctx, cancel := c.quorumContext()
	defer cancel()
	id, err := s.srv.config().Lookup.FindGrantee(ctx, rest[:at], domain)
	if errors.Is(err, mailstore.ErrNoAddress) {
		return nil, "", mailstore.ErrNoMailbox
	}
	if err != nil {
		return nil, "", err
	}
	if id == s.account.ID() {
		return nil, "", mailstore.ErrNoMailbox
	}
	owner, err := s.srv.config().Lookup.Open(ctx, id)
	if errors.Is(err, mailstore.ErrNoAccount) {
		return nil, "", mailstore.ErrNoMailbox
	}
	if err != nil {
		return nil, "", err
	}
	if owner.Locked() {
		return nil, "", mailstore.ErrNoMailbox // other users cannot read locked mail
	}
	return owner.AsUser(s.account), inner, nil
}

// anyRight are the rights of which one is enough for MYRIGHTS (RFC 4314 section
// 4).
const anyRight = mailstore.RightLookup | mailstore.RightRead | mailstore.RightInsert |
	mailstore.RightCreate | mailstore.RightDelete | mailstore.RightAdminister

// findMailbox returns the named mailbox if the user has the needed rights, which it checks
// after a sync. It hides the existence of a mailbox that the user may not list (RFC
// 4314 section 6).
func (c *call) findMailbox(name string, need mailstore.Rights) (f found, err error) {
	owner, inner, err := c.locateName(name)
	if err != nil {
		return f, err
	}
	if !c.s.isShared(owner) {
		f.owner, f.rights = owner, mailstore.AllRights
		f.box, err = c.ownMailbox(name)
		return f, err
	}
	if err := c.syncOwner(owner); err != nil {
		return f, err
	}
	v := owner.Read()
	defer v.Close()
	return c.s.findIn(v, owner, inner, need)
}

// hideMissingAccount makes the error for a missing account that for a missing mailbox.
func hideMissingAccount(err error) error {
	if errors.Is(err, mailstore.ErrNoAccount) {
		return mailstore.ErrNoMailbox
	}
	return err
}

// findIn is findMailbox in a view of another user's account.
func (s *clientSession) findIn(v *lookup.View, owner *lookup.Account, inner string, need mailstore.Rights) (f found, err error) {
	f.owner = owner
	f.box, err = v.MailboxByName(inner)
	if err != nil {
		return f, hideMissingAccount(err)
	}
	f.rights, err = v.Rights(f.box.ID)
	if err != nil {
		return f, hideMissingAccount(err)
	}
	if !f.rights.Has(need) {
		if f.rights.Has(mailstore.RightLookup) {
			return f, mailstore.ErrNotPermitted
		}
		return f, mailstore.ErrNoMailbox
	}
	s.asSeen(&f.box, owner)
	return f, nil
}

// asSeen converts another user's mailbox to this client's view of it. Its special use
// applies only to the owner.
func (s *clientSession) asSeen(box *mailstore.Mailbox, owner *lookup.Account) {
	if s.isShared(owner) {
		box.Name = s.fullName(owner, box.Name)
		box.SpecialUse, box.Subscribed = 0, false
	}
}

// findDestination is findMailbox for a destination mailbox. A missing one yields TRYCREATE (RFC 9051
// section 6.3.12).
func (c *call) findDestination(name string) (found, error) {
	f, err := c.findMailbox(name, mailstore.RightInsert)
	if errors.Is(err, mailstore.ErrNoMailbox) {
		err = errTryCreate
	}
	return f, err
}

// toDestination returns how a change refers to a mailbox that gets messages. The user's own go
// by name, which on a replica that is behind may still be that of another mailbox.
func (s *clientSession) toDestination(f *found) commit.Destination {
	if s.isShared(f.owner) {
		return commit.Destination{ID: f.box.ID}
	}
	return commit.Destination{Name: f.box.Name}
}

// syncOwner waits until this node has applied the session's earlier commands, and every change
// of an account that was acknowledged before the command arrived. It never allows stale reads,
// because rights or the quota may have changed.
func (c *call) syncOwner(owner *lookup.Account) error {
	s := c.s
	if err := s.finishPipeline(); err != nil {
		return err
	}
	ctx, cancel := c.quorumContext()
	defer cancel()
	return s.srv.config().Lookup.SyncTo(ctx, owner.Group(), s.arrived)
}

// syncAll is sync for a command that looks at other users' mailboxes too.
func (c *call) syncAll() (stale bool, err error) {
	var own, others error
	var work boundary.Group
	work.Go(func() { stale, own = c.sync() })
	work.Go(func() { others = c.syncOthers() })
	work.Wait()
	if own != nil || stale {
		return stale, own
	}
	return false, others
}

// syncOthers waits until this node knows all shares granted to the account.
func (c *call) syncOthers() error {
	ctx, cancel := c.quorumContext()
	defer cancel()
	if err := c.s.srv.config().Lookup.SyncTo(ctx, cluster.Directory, c.s.arrived); err != nil {
		return err
	}
	owners, err := c.s.sharingOwners(ctx)
	if err != nil {
		return err
	}
	work, ctx := errgroup.WithContext(ctx)
	work.SetLimit(8)
	for _, a := range oneOfEachGroup(owners) {
		syncGroup := func() error { return c.s.srv.config().Lookup.SyncTo(ctx, a.Group(), c.s.arrived) }
		work.Go(func() error { return boundary.Run(boundary.IMAP, syncGroup) })
	}
	return work.Wait()
}

// oneOfEachGroup returns one account for each group that occurs in all.
func oneOfEachGroup(all []*lookup.Account) (out []*lookup.Account) {
	for _, a := range all {
		isSameGroup := func(b *lookup.Account) bool { return a.Group() == b.Group() }
		if !slices.ContainsFunc(out, isSameGroup) {
			out = append(out, a)
		}
	}
	return out
}

// sharingOwners returns the accounts that may share mailboxes with the session's user,
// as this node knows them.
func (s *clientSession) sharingOwners(ctx context.Context) ([]*lookup.Account, error) {
	ids, err := s.srv.config().Lookup.SharedWith(s.account.ID())
	if err != nil {
		return nil, err
	}
	out := make([]*lookup.Account, 0, len(ids))
	for _, id := range ids {
		a, err := s.srv.config().Lookup.Open(ctx, id)
		if errors.Is(err, mailstore.ErrNoAccount) {
			continue
		}
		if err != nil {
			return nil, err
		}
		if !a.Locked() {
			out = append(out, a.AsUser(s.account))
		}
	}
	return out, nil
}

// listSharedMailboxes returns the shared mailboxes that the user may list.
func (c *call) listSharedMailboxes() (out []found, err error) {
	owners, err := c.s.sharingOwners(c.ctx)
	if err != nil || len(owners) == 0 {
		return nil, err
	}
	subscribed, err := c.s.account.Subscriptions()
	if err != nil {
		return nil, err
	}
	for _, a := range owners {
		if !c.s.acceptsSharesOf(a, subscribed) {
			continue
		}
		all, err := a.Granted()
		if errors.Is(err, mailstore.ErrNoAccount) {
			continue
		}
		if err != nil {
			return nil, err
		}
		for i := range all {
			if !all[i].Rights.Has(mailstore.RightLookup) {
				continue
			}
			f := found{owner: a, box: all[i].Mailbox, rights: all[i].Rights}
			c.s.asSeen(&f.box, a)
			out = append(out, f)
		}
	}
	return out, nil
}

// acceptsSharesOf reports whether the user wants to see the mailboxes that owner shares:
// the user has subscribed to one, or both are in one of the sharing domains.
func (s *clientSession) acceptsSharesOf(owner *lookup.Account, subscribed []string) bool {
	_, theirs, _ := address.Split(owner.Address())
	_, ours, _ := address.Split(s.account.Address())
	isOurs := func(domain string) bool { return strings.EqualFold(domain, ours) }
	if theirs == ours && slices.ContainsFunc(s.srv.config().SharingDomains, isOurs) {
		return true
	}
	prefix := owner.SharedName("")
	return slices.ContainsFunc(subscribed, func(name string) bool {
		return strings.HasPrefix(name, prefix) || name == prefix[:len(prefix)-1]
	})
}

// isSelected reports whether a mailbox is the selected one.
func (s *clientSession) isSelected(owner *lookup.Account, id mailstore.MailboxID) bool {
	return s.box != nil && s.box.id == id && s.box.owner.ID() == owner.ID()
}

// deselect leaves no mailbox selected.
func (s *clientSession) deselect() {
	if s.box != nil && s.box.sub != nil {
		s.box.sub.Close()
	}
	s.box = nil
}

// boxNews signals changes in the account that owns the selected shared mailbox. It
// never fires if no shared mailbox is selected.
func (s *clientSession) boxNews() <-chan struct{} {
	if s.box == nil || s.box.sub == nil {
		return nil
	}
	return s.box.sub.C()
}

// objectID is the MAILBOXID of a mailbox (RFC 8474 section 4): unique among all
// that the client sees.
func (s *clientSession) objectID(owner *lookup.Account, id mailstore.MailboxID) string {
	if !s.isShared(owner) {
		return id.ObjectID()
	}
	return id.ObjectID() + "-" + owner.ID().String()
}

// keywordsIn returns the keywords used in a mailbox. A shared mailbox must not reveal
// the owner's other keywords.
func keywordsIn(v *lookup.View, box mailstore.MailboxID) ([]string, error) {
	seen := map[string]bool{}
	var out []string
	err := v.Messages(box, mailstore.UIDSet{{First: 1, Last: 1<<32 - 1}}, func(m *mailstore.Message) error {
		for _, k := range m.Keywords {
			if !seen[k] {
				seen[k] = true
				out = append(out, k)
			}
		}
		return nil
	})
	return out, err
}

// writable is the set of rights that allow changes. With none of them, a mailbox is
// READ-ONLY (RFC 4314 section 5.2). All users of a mailbox share its flags.
const writable = mailstore.RightInsert | mailstore.RightExpunge |
	mailstore.RightSeen | mailstore.RightWrite | mailstore.RightDeleted

// permanentFlags returns the flags that the rights allow the user to change.
func permanentFlags(r mailstore.Rights) mailstore.Flags {
	var f mailstore.Flags
	if r.Has(mailstore.RightSeen) {
		f |= mailstore.FlagSeen
	}
	if r.Has(mailstore.RightDeleted) {
		f |= mailstore.FlagDeleted
	}
	if r.Has(mailstore.RightWrite) {
		f |= mailstore.AllFlags &^ (mailstore.FlagSeen | mailstore.FlagDeleted)
	}
	return f
}

// cmdNamespace implements RFC 9051 section 6.3.10.
func cmdNamespace(c *call) error {
	if err := c.args.End(); err != nil {
		return err
	}
	out := append(c.s.w.Buf(), `* NAMESPACE (("" "/")) ((`...)
	out = imapwire.AppendMailbox(out, otherUsers+"/", c.s.utf8)
	c.s.w.SetBuf(append(out, " \"/\")) NIL\r\n"...))
	return nil
}
