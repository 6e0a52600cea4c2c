package importjob

import (
	"context"
	"errors"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// sealTime is about the CPU time to compress and encrypt a byte. A meter cannot tell that work from
// the wait for the commit.
const sealTime = 10 * time.Nanosecond

// errNoTarget means that the account cannot have another mailbox.
var errNoTarget = errors.New("the mailbox cannot be created")

// isRejection reports whether the store will never take one of some messages as it is.
func isRejection(err error) bool {
	return errors.Is(err, mailstore.ErrLimit) || errors.Is(err, mailstore.ErrTooBig) || errors.Is(err, cluster.ErrTooLarge)
}

// storeMessages appends messages to the folder's target, and returns how many leading ones it stored.
//
// The messages continue the mailbox's count of imported messages from where the inventory saw it,
// and apply refuses a number that is used. So if another turn has stored anything there since, even
// one whose node only believes that it leads, the result is mailstore.ErrConflict and no second copy.
func (c *copier) storeMessages(ctx context.Context, batch []fetched) (int, error) {
	box, err := c.openTarget(ctx)
	if err != nil {
		return 0, err
	}
	last, keepsUIDs, err := c.account.Imported(box.ID)
	if err != nil {
		return 0, err
	}
	if last != c.inventory.positions[box.ID] {
		return 0, mailstore.ErrConflict
	}
	if keepsUIDs { // after an import by the operator, the numbers are the UIDs
		last = box.UIDNext - 1
	}
	messages := make([]commit.ImportMessage, len(batch))
	for i, f := range batch {
		messages[i] = f.message
		messages[i].Source = last + 1 + mailstore.UID(i)
		c.budget.share.Work(ctx, time.Duration(len(f.message.Raw))*sealTime)
	}
	stored := 0
	storeErr := c.changeAccount(ctx, len(batch), func() (err error) {
		stored, err = c.Commit.Import(ctx, c.account, box.ID, messages, keepsUIDs)
		return err
	})
	for i, f := range batch[:stored] {
		c.inventory.positions[box.ID] = messages[i].Source
		c.inventory.addFingerprint(f.fingerprint)
		c.noteDoubts(f)
		c.rec.Copied++
		c.rec.Bytes += uint64(len(f.message.Raw))
		if err := c.countDone(f.index); err != nil {
			return stored, err
		}
	}
	return stored, storeErr
}

// changeAccount makes a change of so many messages within the account's fair share, if the turn is
// still entitled to.
func (t *turn) changeAccount(ctx context.Context, messages int, change func() error) error {
	defer t.budget.meter.Skip()
	done, err := t.budget.share.AdmitChange(ctx, messages)
	if err != nil {
		return err
	}
	defer done()
	if err := t.checkTurn(ctx); err != nil {
		return err
	}
	return change()
}

// openTarget returns the mailbox that gets the folder's messages. It follows a rename, except
// one into Trash or Junk, which is how many mail programs delete a folder.
func (c *copier) openTarget(ctx context.Context) (mailstore.Mailbox, error) {
	if c.folder.Target != 0 {
		box, err := c.account.MailboxByID(c.folder.Target)
		isDeleted := errors.Is(err, mailstore.ErrNoMailbox) || (err == nil && c.inventory.isBelowBin(box.Name))
		if !isDeleted {
			return box, err
		}
	}
	box, err := c.chooseTarget(ctx)
	if err != nil {
		return mailstore.Mailbox{}, err
	}
	c.folder.Target = box.ID
	return box, nil
}

// chooseTarget returns the mailbox with the folder's special use, or else the one with its name, which
// it creates and subscribes if needed. Mail that only a virtual folder has goes to the archive.
func (c *copier) chooseTarget(ctx context.Context) (mailstore.Mailbox, error) {
	name, use := c.box.Name, c.box.SpecialUse
	if c.isVirtual() {
		name, use = "Archive", mailstore.UseArchive
	}
	if use != 0 && name != lookup.Inbox {
		boxes, _, err := c.account.Mailboxes()
		if err != nil {
			return mailstore.Mailbox{}, err
		}
		for _, box := range boxes {
			if box.SpecialUse&use != 0 {
				return box, nil
			}
		}
	}
	box, err := c.account.Mailbox(name)
	if !errors.Is(err, mailstore.ErrNoMailbox) {
		return box, err
	}
	err = c.changeAccount(ctx, 1, func() error {
		// The subscription comes first, because a later turn leaves an existing mailbox alone.
		if err := c.Commit.Subscribe(ctx, c.account, name, true); err != nil {
			return err
		}
		_, err := c.Commit.Create(ctx, c.account, name, 0)
		return err
	})
	if errors.Is(err, mailstore.ErrLimit) {
		return mailstore.Mailbox{}, errNoTarget
	}
	if err != nil && !errors.Is(err, mailstore.ErrMailboxExists) {
		return mailstore.Mailbox{}, err
	}
	return c.account.Mailbox(name)
}
