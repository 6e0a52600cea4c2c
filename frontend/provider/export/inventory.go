package export

// This file lists the mail of an export in one view, before any of it is written. A message is then
// read by the id of its content, which no move, rename or undelete changes.

import (
	"context"
	"errors"
	"slices"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// entryMemory is about how many bytes an inventory needs for a message or a keyword.
const entryMemory = 128

// Inventory is the mail that an account had at one moment, within a limit. It holds no view, so it
// delays no erasure (P6). It is for one goroutine.
type Inventory struct {
	// Mailboxes has all mailboxes, sorted by name with INBOX first.
	Mailboxes []Folder
	deleted   []Folder // the recoverable mail; these folders have only a name

	a     *lookup.Account
	limit Limit
	// download is nil in the operator's export.
	download *download

	// contents has the contents that are listed, except those that were found to be gone.
	contents map[mailstore.ContentID]struct{}
	keywords keywordTable
	// preserved is the account's preservation when it was last read.
	preserved lookup.Preserved
	// hasGaps is set if a listed message was gone when its turn came.
	hasGaps bool
}

// Folder is a mailbox with its listed messages.
type Folder struct {
	mailstore.Mailbox
	entries []entry
}

// CountMessages returns the number of listed messages.
func (f Folder) CountMessages() int { return len(f.entries) }

// entry is what an export needs of a mailstore.Message, in about half of its memory.
type entry struct {
	content     mailstore.ContentID
	date, saved int64 // Unix times
	keywords    keywordSet
	zone        int32 // of date, in seconds east of UTC
	uid         mailstore.UID
	size        uint32
	flags       mailstore.Flags
}

func (e entry) buildMessage(table *keywordTable) mailstore.Message {
	return mailstore.Message{
		UID:          e.uid,
		Flags:        e.flags,
		Keywords:     table.decodeSet(e.keywords),
		InternalDate: time.Unix(e.date, 0).In(time.FixedZone("", int(e.zone))),
		SaveDate:     time.Unix(e.saved, 0).UTC(),
		Size:         e.size,
		Content:      e.content,
	}
}

// TakeInventory lists an account's mail for the operator's export, from this node's state.
func TakeInventory(a *lookup.Account, limit Limit) (*Inventory, error) {
	return takeInventory(a, limit, nil)
}

func takeInventory(a *lookup.Account, limit Limit, d *download) (*Inventory, error) {
	preserved, err := a.ReadPreserved()
	if err != nil {
		return nil, err
	}
	inv := &Inventory{
		a:         a,
		limit:     limit,
		download:  d,
		contents:  map[mailstore.ContentID]struct{}{},
		keywords:  keywordTable{numbers: map[string]int{}},
		preserved: preserved,
	}
	v := a.Read()
	defer v.Close()
	inv.Mailboxes, err = inv.listMailboxes(v, ListMailbox)
	if err != nil {
		return nil, err
	}
	deleted, err := listDeletedMail(v)
	if err != nil {
		return nil, err
	}
	for _, box := range deleted {
		f, err := inv.listFolder(v, mailstore.Mailbox{Name: box.name}, box.listings...)
		if err != nil {
			return nil, err
		}
		inv.deleted = append(inv.deleted, f)
	}
	return inv, nil
}

// listMailboxes returns a folder for each mailbox of a view.
func (inv *Inventory) listMailboxes(v *lookup.View, list func(mailstore.MailboxID) Listing) ([]Folder, error) {
	boxes, _, err := v.Mailboxes()
	if err != nil {
		return nil, err
	}
	folders := make([]Folder, len(boxes))
	for i, box := range boxes {
		folders[i], err = inv.listFolder(v, box, list(box.ID))
		if err != nil {
			return nil, err
		}
	}
	return folders, nil
}

// listFolder returns a folder with those messages of some listings that are within the limit.
func (inv *Inventory) listFolder(v *lookup.View, box mailstore.Mailbox, listings ...Listing) (Folder, error) {
	f := Folder{Mailbox: box}
	for _, list := range listings {
		err := list(v, 1, func(m *mailstore.Message) error { return inv.addEntry(&f, m) })
		if err != nil {
			return Folder{}, err
		}
	}
	return f, nil
}

func (inv *Inventory) addEntry(f *Folder, m *mailstore.Message) error {
	if !inv.limit.IncludesTime(m.InternalDate) {
		return nil
	}
	keywords, keywordMemory := inv.keywords.encodeSet(m.Keywords)
	_, zone := m.InternalDate.Zone()
	f.entries = append(f.entries, entry{
		content:  m.Content,
		date:     m.InternalDate.Unix(),
		saved:    m.SaveDate.Unix(),
		keywords: keywords,
		zone:     int32(zone),
		uid:      m.UID,
		size:     m.Size,
		flags:    m.Flags,
	})
	inv.contents[m.Content] = struct{}{}
	if inv.download == nil {
		return nil
	}
	return inv.download.reserveMemory(entryMemory + keywordMemory)
}

func (inv *Inventory) isListed(id mailstore.ContentID) bool {
	_, ok := inv.contents[id]
	return ok
}

// listArrivals returns the mailboxes that now have messages which are not listed, with only those.
func (inv *Inventory) listArrivals() ([]Folder, error) {
	v := inv.a.Read()
	defer v.Close()
	folders, err := inv.listMailboxes(v, inv.listUnknown)
	return slices.DeleteFunc(folders, func(f Folder) bool { return len(f.entries) == 0 }), err
}

// listUnknown returns the Listing of those messages of a mailbox whose content is not listed.
func (inv *Inventory) listUnknown(id mailstore.MailboxID) Listing {
	return func(v *lookup.View, first mailstore.UID, fn func(*mailstore.Message) error) error {
		return ListMailbox(id)(v, first, func(m *mailstore.Message) error {
			if inv.isListed(m.Content) {
				return nil
			}
			return fn(m)
		})
	}
}

// ReadFolder calls fn for each message of a folder, wherever it is now, with its body, which is nil if
// no node has it. It omits those that were destroyed meanwhile. Exporter.WriteData must follow, because
// a client may have uploaded them again.
func (inv *Inventory) ReadFolder(ctx context.Context, f Folder, fn func(*mailstore.Message, *lookup.Body) error) error {
	for entries := range slices.Chunk(f.entries, messagesPerPage) {
		page := make([]mailstore.Message, len(entries))
		for i, e := range entries {
			page[i] = e.buildMessage(&inv.keywords)
		}
		for i := range page {
			isGone, err := readMessage(ctx, inv.a, &page[i], page[i+1:], inv.openBody, fn)
			if err != nil {
				return err
			}
			if isGone {
				delete(inv.contents, page[i].Content)
				inv.hasGaps = true
			}
		}
	}
	return ctx.Err()
}

// openBody is the bodyOpener of an export.
func (inv *Inventory) openBody(ctx context.Context, c *lookup.Content, later []mailstore.Message) (*lookup.Body, error) {
	if inv.download != nil && inv.isListed(c.ID()) && c.MayBePreserved() {
		if err := inv.dropPreserved(); err != nil {
			return nil, err
		}
	}
	if !inv.isListed(c.ID()) {
		return nil, mailstore.ErrExpunged
	}
	if inv.limit.metadataOnly { // headers need no bucket, and so no read-ahead
		return inv.a.OpenHeader(ctx, c)
	}
	return inv.a.OpenInOrder(ctx, c, later)
}

// dropPreserved treats the contents that only a preservation keeps as gone. Otherwise a user could
// destroy a message during a download, and learn of the preservation by finding it there (H32).
// No index leads from a content to its message, so it scans all preserved mail if that has changed.
func (inv *Inventory) dropPreserved() error {
	now, err := inv.a.ReadPreserved()
	if err != nil || now == inv.preserved {
		return err
	}
	inv.preserved = now
	return scanPreservedFolders(inv.a, func(_ lookup.PreservedFolder, list Listing) error {
		return listFrom(inv.a, list, 1, func(m *mailstore.Message) error {
			delete(inv.contents, m.Content)
			return nil
		})
	})
}

var errPreservationEnded = errors.New("the account's preservation ended during the export, so the mail that it kept is gone")

// checkPreservation returns an error if the account was preserved, and that has ended since.
func (inv *Inventory) checkPreservation() error {
	now, err := inv.a.ReadPreserved()
	if err != nil {
		return err
	}
	if inv.preserved.Active && (!now.Active || now.Messages < inv.preserved.Messages) {
		return errPreservationEnded
	}
	return nil
}
