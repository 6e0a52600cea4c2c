package imap

import (
	"errors"
	"strings"
	"time"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// specialUses are the attributes of RFC 6154 section 2.
var specialUses = []struct {
	bit  mailstore.SpecialUse
	name goimap.MailboxAttr
}{
	{mailstore.UseAll, goimap.MailboxAttrAll},
	{mailstore.UseArchive, goimap.MailboxAttrArchive},
	{mailstore.UseDrafts, goimap.MailboxAttrDrafts},
	{mailstore.UseFlagged, goimap.MailboxAttrFlagged},
	{mailstore.UseJunk, goimap.MailboxAttrJunk},
	{mailstore.UseSent, goimap.MailboxAttrSent},
	{mailstore.UseTrash, goimap.MailboxAttrTrash},
}

// cmdCreate implements RFC 9051 section 6.3.4 and RFC 6154 section 3.
func cmdCreate(c *call) error {
	name, uses := c.args.Create()
	if err := c.args.End(); err != nil {
		return err
	}
	var use mailstore.SpecialUse
next:
	for _, u := range uses {
		for _, known := range specialUses {
			if strings.EqualFold(u, string(known.name)) {
				use |= known.bit
				continue next
			}
		}
		return no(codeUseAttr, "No such special use")
	}
	// A hierarchy separator at the end declares that inferiors will follow,
	// which needs nothing here.
	name = strings.TrimSuffix(name, "/")
	owner, inner, err := c.locateNew(name)
	if err != nil {
		return err
	}
	if use != 0 && c.s.isShared(owner) {
		return no(codeUseAttr, "Only the owner can set a special use")
	}
	created := c.s.openPipeline().batch.Create(owner, inner, use)
	c.finish = func() error {
		id, err := created(c.ctx)
		if err != nil {
			return err
		}
		c.s.notify.recordOwnNames(name)
		c.reportNormalizedName("", name)
		c.code = withArgs(codeMailboxID, "(%s)", c.s.objectID(owner, id)) // RFC 8474 section 4.2
		return nil
	}
	return nil
}

// reportNormalizedName reports the NFC name of a mailbox if the client used another form.
func (c *call) reportNormalizedName(attr goimap.MailboxAttr, name string) {
	given := strings.TrimSuffix(c.args.Given(), "/")
	if given == "" || !c.s.rev2 { // IMAP4rev1 clients may not parse OLDNAME
		return
	}
	c.s.w.Untagged("LIST (" + string(attr) + ") \"/\" ").Mailbox(name)
	c.s.oldName(given)
	c.s.w.CRLF()
}

// readMailboxName reads the one mailbox name a command has.
func (c *call) readMailboxName() (string, error) {
	c.args.SP()
	name := c.args.Mailbox()
	return name, c.args.End()
}

// cmdDelete implements RFC 9051 section 6.3.5.
func cmdDelete(c *call) error {
	name, err := c.readMailboxName()
	if err != nil {
		return err
	}
	if name == "INBOX" {
		return no(goimap.ResponseCodeCannot, "INBOX cannot be deleted")
	}
	owner, inner, err := c.locateMovable(name)
	if err != nil {
		return err
	}
	if err := c.s.srv.config().Commit.Delete(c.ctx, owner, inner); err != nil {
		return err
	}
	c.s.notify.recordOwnNames(name)
	c.reportNormalizedName(goimap.MailboxAttrNonExistent, name)
	return c.s.leaveIfGone()
}

// leaveIfGone deselects a mailbox that this session deleted, so the connection can
// stay open.
func (s *clientSession) leaveIfGone() error {
	if s.box == nil {
		return nil
	}
	_, err := s.box.owner.MailboxByID(s.box.id)
	if err == nil {
		return nil
	}
	s.deselect()
	s.w.Status("*", goimap.StatusResponseTypeOK, codeClosed, "Selected mailbox was deleted")
	return nil
}

// cmdRename implements RFC 9051 section 6.3.6.
func cmdRename(c *call) error {
	c.args.SP()
	from := c.args.Mailbox()
	c.args.SP()
	to := strings.TrimSuffix(c.args.Mailbox(), "/")
	if err := c.args.End(); err != nil {
		return err
	}
	owner, innerFrom, err := c.locateMovable(from)
	if err != nil {
		return err
	}
	target, innerTo, err := c.locateNew(to)
	if err != nil && !errors.Is(err, mailstore.ErrNotPermitted) {
		return err
	}
	if err != nil || owner.ID() != target.ID() {
		// Both get one answer, which does not reveal whether the user exists.
		return no(goimap.ResponseCodeCannot, "Cannot move a mailbox to another account")
	}
	if err := c.s.srv.config().Commit.Rename(c.ctx, owner, innerFrom, innerTo); err != nil {
		return err
	}
	c.s.notify.recordOwnNames(from, to)
	c.reportNormalizedName("", to)
	return nil
}

// locateNew is locateName for a new mailbox. It reveals nothing about another account to a
// user who may not create mailboxes there.
func (c *call) locateNew(name string) (*lookup.Account, string, error) {
	owner, inner, err := c.locateName(name)
	switch {
	case errors.Is(err, mailstore.ErrNoMailbox):
		return nil, "", mailstore.ErrNotPermitted
	case err != nil:
		return nil, "", err
	case c.s.isShared(owner):
		return owner, inner, c.syncOwner(owner)
	case isOther(name):
		return nil, "", no(goimap.ResponseCodeCannot, "This name is reserved for shared mailboxes")
	}
	return owner, inner, nil
}

// locateMovable is locateName for a mailbox that is to be deleted or renamed.
func (c *call) locateMovable(name string) (*lookup.Account, string, error) {
	owner, inner, err := c.locateName(name)
	if err != nil {
		return nil, "", err
	}
	if c.s.isShared(owner) {
		if _, err := c.findMailbox(name, mailstore.RightDelete); err != nil {
			return nil, "", err
		}
	}
	return owner, inner, nil
}

func cmdSubscribe(c *call) error   { return c.setSubscription(true) }
func cmdUnsubscribe(c *call) error { return c.setSubscription(false) }

func (c *call) setSubscription(on bool) error {
	name, err := c.readMailboxName()
	if err != nil {
		return err
	}
	name = strings.TrimSuffix(name, "/")
	subscribed := c.s.openPipeline().batch.Subscribe(name, on)
	c.finish = func() error {
		err := subscribed(c.ctx)
		if err != nil {
			return err
		}
		c.s.notify.recordOwnNames(name)
		return nil
	}
	return nil
}

// cmdStatus implements RFC 9051 section 6.3.11.
func cmdStatus(c *call) error {
	name, items := c.args.Status()
	if err := c.args.End(); err != nil {
		return err
	}
	if _, err := c.sync(); err != nil {
		return err
	}
	f, err := c.findMailbox(name, mailstore.RightRead)
	if err != nil {
		return err
	}
	return c.s.writeStatus(&f, items)
}

// writeStatus writes a STATUS response.
func (s *clientSession) writeStatus(f *found, items []imapwire.StatusItem) error {
	recent := uint64(0)
	for _, it := range items {
		switch it {
		case imapwire.StatusHighestModSeq:
			s.enableCondstore()
		case imapwire.StatusRecent:
			var err error
			recent, err = s.countRecent(f)
			if err != nil {
				return err
			}
			s.budget.Work(s.ctx, time.Duration(recent)*cpuPerRow)
		}
	}
	s.writeStatusItems(f.owner, &f.box, items, recent)
	return nil
}

// writeStatusItems writes a STATUS response from values that were already read.
func (s *clientSession) writeStatusItems(owner *lookup.Account, box *mailstore.Mailbox, items []imapwire.StatusItem, recent uint64) {
	w := s.w
	w.Untagged("STATUS ").Mailbox(box.Name).SP().Open()
	for _, it := range items {
		w.Item()
		switch it {
		case imapwire.StatusMessages:
			w.Raw("MESSAGES ").Num(uint64(box.Exists))
		case imapwire.StatusRecent:
			w.Raw("RECENT ").Num(recent)
		case imapwire.StatusUIDNext:
			w.Raw("UIDNEXT ").Num(uint64(box.UIDNext))
		case imapwire.StatusUIDValidity:
			w.Raw("UIDVALIDITY ").Num(uint64(box.UIDValidity))
		case imapwire.StatusUnseen:
			w.Raw("UNSEEN ").Num(uint64(box.Unseen))
		case imapwire.StatusDeleted:
			w.Raw("DELETED ").Num(uint64(box.Deleted))
		case imapwire.StatusSize:
			w.Raw("SIZE ").Num(box.Size)
		case imapwire.StatusHighestModSeq:
			w.Raw("HIGHESTMODSEQ ").Num(uint64(box.HighestModSeq))
		case imapwire.StatusAppendLimit:
			w.Raw("APPENDLIMIT ").Num(uint64(s.srv.config().Limits.MessageSize))
		case imapwire.StatusMailboxID:
			w.Raw("MAILBOXID (").Raw(s.objectID(owner, box.ID)).Raw(")")
		case imapwire.StatusDeletedStorage:
			w.Raw("DELETED-STORAGE ").Num(box.DeletedSize)
		}
	}
	w.Close().CRLF()
}

// countRecent counts the messages that no session has yet seen as \Recent.
func (s *clientSession) countRecent(f *found) (n uint64, err error) {
	box := &f.box
	if s.rev2 || box.RecentFrom >= box.UIDNext {
		return 0, nil
	}
	v := f.owner.Read()
	defer v.Close()
	err = v.Messages(box.ID, mailstore.UIDSet{{First: max(box.RecentFrom, 1), Last: box.UIDNext}}, func(*mailstore.Message) error {
		n++
		return nil
	})
	return n, err
}
