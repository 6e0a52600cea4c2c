package commit

import (
	"context"
	"errors"
	"fmt"
	"math"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
)

// maxConflicts bounds how often a change of the mailbox list starts again
// because somebody else changed the list meanwhile.
const maxConflicts = 20

// retryListChange repeats fn while it conflicts with concurrent changes of the mailbox list.
func retryListChange(fn func() error) error {
	var err error
	for range maxConflicts {
		err = fn()
		if !errors.Is(err, mailstore.ErrConflict) {
			return err
		}
	}
	return err
}

// Create makes a mailbox, and the superiors it lacks (RFC 9051 section 6.3.4).
// Its errors are mailstore.ErrMailboxExists, ErrBadName, ErrLimit and cluster's.
func (w *Writer) Create(
	ctx context.Context, a *lookup.Account, name string, use mailstore.SpecialUse,
) (mailstore.MailboxID, error) {
	clean, err := lookup.CleanName(name)
	if err != nil {
		return 0, err
	}
	if clean == lookup.Inbox {
		return 0, mailstore.ErrMailboxExists
	}
	// The name itself is decided when the command is applied. Superiors come
	// first, so that a failure in between leaves whole, if empty, mailboxes.
	up, err := w.createSuperiors(ctx, a, clean)
	if err != nil {
		return 0, err
	}
	return w.createMailbox(ctx, a, clean, up, use)
}

// createMailbox makes a mailbox below its parent up, which is 0 at the top level.
func (w *Writer) createMailbox(
	ctx context.Context, a *lookup.Account, clean string, up mailstore.MailboxID, use mailstore.SpecialUse,
) (mailstore.MailboxID, error) {
	if _, shared := a.Actor(); shared && up == 0 {
		return 0, mailstore.ErrNotPermitted
	}
	cmd := buildCreate(a, clean, parentMailbox{id: up}, use)
	res, err := w.proposeAsUser(ctx, a, cmd, need{up, mailstore.RightCreate})
	if err != nil {
		return 0, err
	}
	return mailstore.MailboxID(res.Mailbox), nil
}

// parentMailbox names a parent by its id or by the hash of its name. It is zero at the top level.
type parentMailbox struct {
	id   mailstore.MailboxID
	hash []byte
}

// buildCreate returns the command for a mailbox that inherits its parent's access list
// (RFC 4314 section 4). What the owner creates with an app password is private instead, because
// clients and filters may choose it for later mail by its name or special use. A weak credential
// leaves no right behind (H31). Another user always inherits, and could not use the mailbox
// otherwise.
func buildCreate(a *lookup.Account, clean string, up parentMailbox, use mailstore.SpecialUse) *commandpb.Command {
	c := &commandpb.CreateMailbox{
		Account:    uint64(a.ID()),
		Name:       sealMailboxName(a.Keys(), clean),
		SpecialUse: uint32(use),
	}
	if _, shared := a.Actor(); shared || a.CheckMayGrant() == nil {
		c.Inherit = uint32(up.id)
		c.InheritName = up.hash
	}
	return &commandpb.Command{Op: &commandpb.Command_CreateMailbox{CreateMailbox: c}}
}

// createSuperiors makes the mailboxes above a clean name that are not there, and
// returns the one right above it, 0 if there is none. Each takes a commit with a time
// limit of its own, because distant nodes need a second for one.
func (w *Writer) createSuperiors(
	ctx context.Context, a *lookup.Account, clean string,
) (above mailstore.MailboxID, err error) {
	for _, name := range lookup.Superiors(clean) {
		m, err := a.Mailbox(name)
		switch {
		case errors.Is(err, mailstore.ErrNoMailbox):
			above, err = w.createSuperior(ctx, a, name, above)
			if err != nil {
				return 0, fmt.Errorf("creating a parent mailbox: %w", err)
			}
		case err != nil:
			return 0, err
		default:
			above = m.ID
		}
	}
	return above, nil
}

// createSuperior makes a mailbox below up and returns its id, also if somebody else was faster.
func (w *Writer) createSuperior(
	ctx context.Context, a *lookup.Account, clean string, up mailstore.MailboxID,
) (mailstore.MailboxID, error) {
	id, err := w.createMailbox(ctx, a, clean, up, 0)
	if !errors.Is(err, mailstore.ErrMailboxExists) {
		return id, err
	}
	if err := a.Sync(ctx); err != nil {
		return 0, err
	}
	m, err := a.Mailbox(clean)
	return m.ID, err
}

// Delete removes a mailbox and its messages; inferiors stay, and INBOX cannot be
// removed (RFC 9051 section 6.3.5). Apply checks the list counter, so that the id
// still belongs to this name.
func (w *Writer) Delete(ctx context.Context, a *lookup.Account, name string) error {
	clean, err := lookup.CleanName(name)
	if err != nil {
		return mailstore.ErrNoMailbox
	}
	if clean == lookup.Inbox {
		return fmt.Errorf("%w: INBOX cannot be deleted", mailstore.ErrNotPermitted)
	}
	ctx, cancel := w.withDefaultTimeout(ctx)
	defer cancel()
	var shared []mailstore.AccountID
	err = retryListChange(func() error {
		if err := a.Sync(ctx); err != nil {
			return err
		}
		m, list, err := readMailboxAndList(a, clean)
		if err != nil {
			return err
		}
		shared, err = listGrantees(a, m.ID)
		if err != nil {
			return err
		}
		c := &commandpb.DeleteMailbox{Account: uint64(a.ID()), Mailbox: uint32(m.ID), List: &list}
		cmd := &commandpb.Command{Op: &commandpb.Command_DeleteMailbox{DeleteMailbox: c}}
		_, err = w.proposeAsUser(ctx, a, cmd, need{m.ID, mailstore.RightDelete})
		return err
	})
	if err != nil {
		return err
	}
	w.Wake()
	w.settleShares(ctx, a, shared...)
	return nil
}

// listGrantees returns whom a mailbox is shared with.
func listGrantees(a *lookup.Account, box mailstore.MailboxID) ([]mailstore.AccountID, error) {
	acl, err := a.ACL(box)
	if err != nil {
		return nil, err
	}
	out := make([]mailstore.AccountID, len(acl))
	for i := range acl {
		out[i] = acl[i].Account
	}
	return out, nil
}

// readMailboxAndList returns a mailbox and the list counter of the same view.
func readMailboxAndList(a *lookup.Account, clean string) (mailstore.Mailbox, uint64, error) {
	v := a.Read()
	defer v.Close()
	m, err := v.MailboxByName(clean)
	if err != nil {
		return m, 0, err
	}
	list, err := v.List()
	return m, list, err
}

// Rename gives a mailbox and its inferiors new names in one step, making the
// superiors the new name lacks. Renaming INBOX moves its messages to a new
// mailbox and leaves it and its inferiors where they are (RFC 9051 section
// 6.3.6). An app password gets mailstore.ErrAppPassword if a renamed mailbox is shared.
func (w *Writer) Rename(ctx context.Context, a *lookup.Account, from, to string) error {
	src, err := lookup.CleanName(from)
	if err != nil {
		return mailstore.ErrNoMailbox
	}
	dst, err := lookup.CleanName(to)
	if err != nil {
		return err
	}
	switch {
	case dst == lookup.Inbox || dst == src:
		return mailstore.ErrMailboxExists
	case lookup.Inferior(dst, src) && src != lookup.Inbox:
		return fmt.Errorf("%w: a mailbox cannot be moved into itself", mailstore.ErrNotPermitted)
	}
	if src == lookup.Inbox {
		if _, shared := a.Actor(); shared {
			return fmt.Errorf("%w: another user's INBOX cannot be renamed", mailstore.ErrNotPermitted)
		}
		return w.renameInbox(ctx, a, dst)
	}
	return retryListChange(func() error { return w.renameTree(ctx, a, src, dst) })
}

// renameTree makes one attempt to rename a mailbox and its inferiors.
func (w *Writer) renameTree(ctx context.Context, a *lookup.Account, src, dst string) error {
	if err := a.Sync(ctx); err != nil {
		return err
	}
	// Check first, so that a failing rename creates no superiors.
	if err := checkNameIsFree(a, dst); err != nil {
		return err
	}
	if _, err := buildRename(a, src, dst); err != nil {
		return err
	}

	up, err := w.createSuperiors(ctx, a, dst)
	if err != nil {
		return err
	}
	// New superiors have changed the list counter, so build the command again.
	c, err := buildRename(a, src, dst)
	if err != nil {
		return err
	}
	if _, shared := a.Actor(); shared && up == 0 {
		return mailstore.ErrNotPermitted
	}
	cmd := &commandpb.Command{Op: &commandpb.Command_RenameMailboxes{RenameMailboxes: c}}
	renamed := mailstore.MailboxID(c.Items[0].Mailbox)
	_, err = w.proposeAsUser(ctx, a, cmd, need{renamed, mailstore.RightDelete}, need{up, mailstore.RightCreate})
	return err
}

// checkNameIsFree returns mailstore.ErrMailboxExists if a mailbox has the name.
func checkNameIsFree(a *lookup.Account, name string) error {
	_, err := a.Mailbox(name)
	if errors.Is(err, mailstore.ErrNoMailbox) {
		return nil
	}
	if err != nil {
		return err
	}
	return mailstore.ErrMailboxExists
}

// buildRename makes the command that renames a mailbox and its inferiors.
func buildRename(a *lookup.Account, src, dst string) (*commandpb.RenameMailboxes, error) {
	boxes, list, err := a.Mailboxes()
	if err != nil {
		return nil, err
	}
	c := &commandpb.RenameMailboxes{Account: uint64(a.ID()), List: &list}
	found := false
	for i := range boxes {
		m := &boxes[i]
		if m.Name != src && !lookup.Inferior(m.Name, src) {
			continue
		}
		if m.Name == src {
			found = true
		}
		if err := checkMayRename(a, m.ID); err != nil {
			return nil, err
		}
		// The new name is checked like any other: it may have become too long.
		clean, err := lookup.CleanName(dst + m.Name[len(src):])
		if err != nil {
			return nil, err
		}
		c.Items = append(c.Items, &commandpb.RenameMailboxes_Item{
			Mailbox: uint32(m.ID),
			Name:    sealMailboxName(a.Keys(), clean),
			Trashed: m.SpecialUse != 0 && isBelowTrash(boxes, clean),
		})
	}
	if !found {
		return nil, mailstore.ErrNoMailbox
	}
	return c, nil
}

// checkMayRename keeps an app password from renaming a shared mailbox. Under its new name, the
// mailbox could get the mail that clients and filters mean for a private one. A weak credential
// leaves no right behind (H31).
func checkMayRename(a *lookup.Account, box mailstore.MailboxID) error {
	refusal := a.CheckMayGrant()
	if refusal == nil {
		return nil
	}
	acl, err := a.ACL(box)
	if err != nil {
		return err
	}
	if len(acl) == 0 {
		return nil
	}
	return refusal
}

// renameInbox moves all messages of INBOX to a new mailbox. Each step is one
// command; when it ends between two of them, the messages are in INBOX and in
// the new mailbox, each in one of them. Each has its own time limit where the
// caller sets none.
func (w *Writer) renameInbox(ctx context.Context, a *lookup.Account, dst string) error {
	if err := a.Sync(ctx); err != nil {
		return err
	}
	inbox, err := a.Mailbox(lookup.Inbox)
	if err != nil {
		return err
	}
	// Check first, so that a failing rename creates no superiors.
	if err := checkNameIsFree(a, dst); err != nil {
		return err
	}
	up, err := w.createSuperiors(ctx, a, dst)
	if err != nil {
		return err
	}
	target, err := w.createMailbox(ctx, a, dst, up, 0)
	if err != nil {
		return err
	}
	if err := w.copyMetadata(ctx, a, inbox.ID, target); err != nil {
		return err
	}
	_, err = w.Copy(ctx, a, inbox.ID, []mailstore.Range{{First: 1, Last: math.MaxUint32}}, target, true)
	return err
}

// Subscribe adds a name to the subscriptions or removes it; no mailbox of that
// name need exist (RFC 9051 section 6.3.7).
func (w *Writer) Subscribe(ctx context.Context, a *lookup.Account, mailbox string, on bool) error {
	c, err := buildSubscribe(a, mailbox, on)
	if err != nil {
		return err
	}
	_, err = w.propose(ctx, a.Group(), NewOp(), c, nil)
	if !on && errors.Is(err, ErrNoSuch) {
		return nil
	}
	return err
}

func buildSubscribe(a *lookup.Account, mailbox string, on bool) (*commandpb.Command, error) {
	clean, err := lookup.CleanName(mailbox)
	if err != nil {
		return nil, err
	}
	c := &commandpb.Subscribe{Account: uint64(a.ID()), Name: sealMailboxName(a.Keys(), clean), Remove: !on}
	return &commandpb.Command{Op: &commandpb.Command_Subscribe{Subscribe: c}}, nil
}
