package importjob

import (
	"context"
	"math"
	"slices"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// inventoryBytes is about the memory of one entry in a map of an inventory.
const inventoryBytes = 64

// inventory is the mail that the account has. It needs no message's text, so it works while the
// account is locked.
type inventory struct {
	// copies has the messages from this source, wherever they are now, even if only undelete keeps them.
	copies map[mailstore.Origin]storedCopy
	// unmatched has the fingerprint of each message, and counts those that stand for no message of
	// the source yet. They came by another way, or were moved or renumbered at the source.
	unmatched map[mailstore.Hash]int
	// discarded is unmatched for the messages in Trash and Junk, or deleted from there. They
	// expire without a decision of the user, so they stand only for messages that would go there too.
	discarded map[mailstore.Hash]int
	// bins has the names of Trash and Junk.
	bins []string
	// doneIDs has the migrate.Entry.ID of the source's messages that need no more work.
	doneIDs map[string]bool
	// positions has each mailbox's count of imported messages; see storeMessages.
	positions map[mailstore.MailboxID]mailstore.UID
}

type storedCopy struct {
	fingerprint mailstore.Hash
	size        uint32
	isDiscarded bool // it is counted in inventory.discarded
}

// takeInventory prepares the account, and reads what it has.
func (t *turn) takeInventory(ctx context.Context) error {
	if err := t.prepareAccount(ctx); err != nil {
		return err
	}
	t.budget.meter.Skip()
	t.inventory = &inventory{
		copies:    map[mailstore.Origin]storedCopy{},
		unmatched: map[mailstore.Hash]int{},
		discarded: map[mailstore.Hash]int{},
		doneIDs:   map[string]bool{},
		positions: map[mailstore.MailboxID]mailstore.UID{},
	}
	// The positions are read first, so that a copy which the scan misses causes a conflict.
	boxes, _, err := t.account.Mailboxes()
	if err != nil {
		return err
	}
	for _, box := range boxes {
		t.inventory.positions[box.ID], _, err = t.account.Imported(box.ID)
		if err != nil {
			return err
		}
	}
	return t.scanAccount()
}

// prepareAccount lets the account take imported messages. It leaves an import of the operator as it is.
func (t *turn) prepareAccount(ctx context.Context) error {
	if err := t.account.Sync(ctx); err != nil {
		return err
	}
	begun, err := t.account.HasImport()
	if err != nil || begun {
		return err
	}
	return t.Commit.BeginImport(ctx, t.account, JobName, true)
}

// scanAccount reads one view, so that it also finds a message that is being moved.
func (t *turn) scanAccount() error {
	v := t.account.Read()
	defer v.Close()
	boxes, _, err := v.Mailboxes()
	if err != nil {
		return err
	}
	for _, box := range boxes {
		if box.SpecialUse&binUses != 0 {
			t.inventory.bins = append(t.inventory.bins, box.Name)
		}
	}
	all := mailstore.UIDSet{{First: 1, Last: math.MaxUint32}}
	for _, box := range boxes {
		at := place{isDiscarded: t.inventory.isDiscarding(box.Name, box.SpecialUse)}
		err := v.Messages(box.ID, all, func(m *mailstore.Message) error { return t.noteMessage(v, m, at) })
		if err != nil {
			return err
		}
	}
	deleted, err := v.ListDeletions()
	if err != nil {
		return err
	}
	for _, from := range deleted {
		at := place{isDiscarded: t.inventory.isDiscarding(from.Name, from.SpecialUse), isDeleted: true}
		for _, d := range from.Deletions {
			err := v.DeletedMessages(d.ID, 1, func(m *mailstore.Message) error { return t.noteMessage(v, m, at) })
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// binUses are the special uses of the mailboxes that may empty themselves.
const binUses = mailstore.UseTrash | mailstore.UseJunk

// isDiscarding reports whether a mailbox is Trash or Junk, or below one of them.
func (i *inventory) isDiscarding(name string, use mailstore.SpecialUse) bool {
	return use&binUses != 0 || i.isBelowBin(name)
}

func (i *inventory) isBelowBin(name string) bool {
	return slices.ContainsFunc(i.bins, func(bin string) bool { return lookup.Inferior(name, bin) })
}

// place says where the account has a message.
type place struct {
	isDiscarded bool // its mailbox is or was one for which isDiscarding holds
	isDeleted   bool // only undelete keeps it
}

// noteMessage adds a message to the inventory. A deleted one counts only if it is from this source.
// A copy that is in several places counts once, and as discarded only if no other mailbox has it.
func (t *turn) noteMessage(v *lookup.View, m *mailstore.Message, at place) error {
	t.scanned++
	origin := t.account.Origin(m.Content, t.rec.Sources[0].Salt, 0)
	noted, isNoted := t.inventory.copies[origin]
	switch {
	case noted.isDiscarded && !at.isDiscarded && !at.isDeleted:
		t.inventory.discarded[noted.fingerprint]--
	case isNoted, origin == 0 && at.isDeleted:
		return nil
	}
	identity, err := v.ReadIdentity(m.Content)
	if err != nil {
		return err
	}
	if origin != 0 {
		t.inventory.copies[origin] = storedCopy{identity.Fingerprint, m.Size, at.isDiscarded}
	}
	t.inventory.selectCounts(at.isDiscarded)[identity.Fingerprint]++
	return t.reserveInventory()
}

func (i *inventory) selectCounts(isDiscarded bool) map[mailstore.Hash]int {
	if isDiscarded {
		return i.discarded
	}
	return i.unmatched
}

// markMatched notes that a message here stands for one of the source, which a virtual folder may repeat.
func (i *inventory) markMatched(fingerprint mailstore.Hash, isDiscarded bool) {
	i.selectCounts(isDiscarded)[fingerprint]--
	i.addFingerprint(fingerprint)
}

func (t *turn) reserveInventory() error {
	i := t.inventory
	entries := len(i.copies) + len(i.unmatched) + len(i.discarded) + len(i.doneIDs)
	return t.budget.reserveMemory(&t.budget.inventory, int64(entries)*inventoryBytes)
}

// matchMessage reports whether the account has a message of the source by its fingerprint. Each
// message here stands for only one there, so that true duplicates are all copied. That does not
// apply to a virtual folder, which repeats the messages of others.
func (i *inventory) matchMessage(fingerprint mailstore.Hash, isVirtual, isDiscarded bool) bool {
	count, exists := i.unmatched[fingerprint]
	switch {
	case fingerprint == mailstore.Hash{}:
		return false
	case isVirtual:
		return exists
	case isDiscarded && i.discarded[fingerprint] > 0:
		i.markMatched(fingerprint, true)
		return true
	case count > 0:
		i.unmatched[fingerprint]--
	}
	return count > 0
}

// addFingerprint notes a copy that is matched already.
func (i *inventory) addFingerprint(fingerprint mailstore.Hash) {
	if _, exists := i.unmatched[fingerprint]; !exists {
		i.unmatched[fingerprint] = 0
	}
}
