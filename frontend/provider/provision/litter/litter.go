// Package litter finds the deleted messages that nobody has lost, so that undelete can leave them out:
// drafts that a later version replaced, and mail that a client moved by uploading it elsewhere.
//
// In doubt, a message is not litter. The package reads only this node's rows, and no message bodies.
package litter

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// maxBatch bounds the deleted messages that are in memory at once. The account's rows are read
	// once for each batch.
	maxBatch = 100_000
	// maxDeletion is the most messages that one expunge deletes. A larger deletion is a mailbox.
	maxDeletion = 10_000
	// notDeleted stands for the deletion of a message that is in a mailbox. It sorts last.
	notDeleted = mailstore.ModSeq(math.MaxUint64)
)

// place is a mailbox, or a deletion from one.
type place struct {
	use       mailstore.SpecialUse
	deletion  mailstore.ModSeq // or notDeleted
	deletedAt time.Time
	// staysOrReturns is set if the messages are in a mailbox after the undelete, unless they are litter.
	staysOrReturns bool
	// isNeverLitter is set for a mailbox, and for a deletion that returns whole.
	isNeverLitter bool
}

// item is a message in a place.
type item struct {
	*place
	uid     mailstore.UID
	content mailstore.ContentID
	isDraft bool
	savedAt time.Time // when it entered its mailbox
}

// candidate is a deleted message that may be litter.
type candidate struct {
	item
	isLitter bool
}

// finder finds the litter among the selected deletions of one account.
type finder struct {
	view     *lookup.View
	deleted  []lookup.DeletedFrom // all of the account's deletions
	selected map[mailstore.ModSeq]bool
}

// Remove takes the litter out of some of an account's deletions, and returns how many messages
// that is. It changes selected: a deletion with some litter gets UIDs, and one with nothing else
// is dropped. A deleted mailbox has no litter.
func Remove(ctx context.Context, a *lookup.Account, selected []lookup.DeletedFrom) (int, error) {
	deleted, err := a.ListDeletions()
	if err != nil {
		return 0, fmt.Errorf("list the deletions: %w", err)
	}
	f := &finder{view: a.Read(), deleted: deleted, selected: map[mailstore.ModSeq]bool{}}
	defer f.view.Close()
	for _, box := range selected {
		for _, d := range box.Deletions {
			f.selected[d.ID] = true
		}
	}

	// kept has an entry for each deletion with litter.
	kept := map[mailstore.ModSeq]mailstore.UIDSet{}
	for _, places := range f.splitIntoBatches() {
		if err := f.examineBatch(ctx, places, kept); err != nil {
			return 0, fmt.Errorf("look for replaced drafts and moved mail: %w", err)
		}
	}
	removed := 0
	for i := range selected {
		removed += narrowDeletions(&selected[i], kept)
	}
	return removed, nil
}

// narrowDeletions limits the deletions of a mailbox to the messages that are kept. It returns the
// number of the others.
func narrowDeletions(box *lookup.DeletedFrom, kept map[mailstore.ModSeq]mailstore.UIDSet) (removed int) {
	var rest []lookup.Deletion
	for _, d := range box.Deletions {
		uids, hasLitter := kept[d.ID]
		switch {
		case d.Replaced:
			removed += d.Messages
		case !hasLitter:
			rest = append(rest, d)
		case len(uids) == 0:
			removed += d.Messages
		default:
			removed += d.Messages - int(uids.Count())
			d.UIDs = uids
			rest = append(rest, d)
		}
	}
	box.Deletions = rest
	return removed
}

// describeDeletion returns the place of a deletion from box.
func (f *finder) describeDeletion(box *lookup.DeletedFrom, d lookup.Deletion) *place {
	return &place{
		use:            box.SpecialUse,
		deletion:       d.ID,
		deletedAt:      d.Time,
		staysOrReturns: f.selected[d.ID] && !d.Replaced,
		isNeverLitter:  d.Whole || d.Messages > maxDeletion,
	}
}

// splitIntoBatches returns the deletions that may have litter, in groups of up to maxBatch messages.
func (f *finder) splitIntoBatches() (batches [][]*place) {
	size := 0
	for i := range f.deleted {
		for _, d := range f.deleted[i].Deletions {
			p := f.describeDeletion(&f.deleted[i], d)
			if !p.staysOrReturns || p.isNeverLitter {
				continue
			}
			if len(batches) == 0 || size+d.Messages > maxBatch {
				batches = append(batches, nil)
				size = 0
			}
			last := len(batches) - 1
			batches[last] = append(batches[last], p)
			size += d.Messages
		}
	}
	return batches
}

// examineBatch compares the messages of some deletions with all others of the account. For each
// deletion with litter, it stores the UIDs of the other messages in kept.
func (f *finder) examineBatch(
	ctx context.Context, places []*place, kept map[mailstore.ModSeq]mailstore.UIDSet,
) error {
	copies := copyIndex{}
	drafts := newDraftIndex(f.view)
	candidates := map[mailstore.ModSeq][]*candidate{}
	for _, p := range places {
		err := f.view.DeletedMessages(p.deletion, 1, f.newVisitor(ctx, p, func(it item, id lookup.Identity) error {
			c := &candidate{item: it}
			candidates[p.deletion] = append(candidates[p.deletion], c)
			copies.addCandidate(c, id)
			return drafts.addCandidate(c, id)
		}))
		if err != nil {
			return err
		}
	}
	err := f.scanAccount(ctx, func(it item, id lookup.Identity) error {
		copies.noteMessage(it, id)
		return drafts.noteMessage(it, id)
	})
	if err != nil {
		return err
	}
	copies.markMoved()
	drafts.markReplaced()

	for deletion, list := range candidates {
		if slices.ContainsFunc(list, func(c *candidate) bool { return c.isLitter }) {
			kept[deletion] = listKeptUIDs(list)
		}
	}
	return nil
}

// listKeptUIDs returns the UIDs of the candidates that are not litter. list is sorted by UID.
func listKeptUIDs(list []*candidate) (uids mailstore.UIDSet) {
	for _, c := range list {
		if !c.isLitter {
			uids = uids.Add(c.uid)
		}
	}
	return uids
}

// scanAccount calls visit for each message in a mailbox, and for each that is recoverable.
func (f *finder) scanAccount(ctx context.Context, visit func(item, lookup.Identity) error) error {
	boxes, _, err := f.view.Mailboxes()
	if err != nil {
		return err
	}
	everything := mailstore.UIDSet{{First: 1, Last: math.MaxUint32}}
	for _, box := range boxes {
		p := &place{use: box.SpecialUse, deletion: notDeleted, staysOrReturns: true, isNeverLitter: true}
		if err := f.view.Messages(box.ID, everything, f.newVisitor(ctx, p, visit)); err != nil {
			return err
		}
	}
	for i := range f.deleted {
		for _, d := range f.deleted[i].Deletions {
			p := f.describeDeletion(&f.deleted[i], d)
			if err := f.view.DeletedMessages(d.ID, 1, f.newVisitor(ctx, p, visit)); err != nil {
				return err
			}
		}
	}
	return nil
}

// newVisitor returns a function that passes the messages of a place to visit, until ctx ends.
func (f *finder) newVisitor(
	ctx context.Context, p *place, visit func(item, lookup.Identity) error,
) func(*mailstore.Message) error {
	return func(m *mailstore.Message) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		// A message that is marked as deleted is about to go, so it stands in for no other.
		if p.deletion == notDeleted && m.Flags&mailstore.FlagDeleted != 0 {
			return nil
		}
		id, err := f.view.ReadIdentity(m.Content)
		if err != nil {
			return err
		}
		isDraft := m.Flags&mailstore.FlagDraft != 0 || p.use&mailstore.UseDrafts != 0
		return visit(item{place: p, uid: m.UID, content: m.Content, isDraft: isDraft, savedAt: m.SaveDate}, id)
	}
}
