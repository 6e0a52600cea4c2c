package commit

import (
	"context"
	"fmt"
	"slices"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/rowseal"
)

// MetadataChange sets an annotation, or removes it where Value is nil.
type MetadataChange struct {
	Name  string
	Value []byte
}

// SetMetadata atomically changes annotations of a mailbox or of the account (mailbox
// 0) and returns the modification sequence. A non-owner may change only a mailbox's
// shared annotations. Errors are mailstore.ErrBadName, ErrTooBig (one value), ErrLimit
// (count), ErrOverQuota (total size), ErrNoMailbox and those of cluster.
func (w *Writer) SetMetadata(
	ctx context.Context, a *lookup.Account, box mailstore.MailboxID, changes []MetadataChange,
) (mailstore.ModSeq, error) {
	if len(changes) == 0 || len(changes) > command.MaxMetadataEntries {
		return 0, fmt.Errorf("%w: %d annotations at once", mailstore.ErrLimit, len(changes))
	}
	if _, shared := a.Actor(); shared && box == 0 {
		return 0, mailstore.ErrNotPermitted
	}
	c := &commandpb.SetMetadata{Account: uint64(a.ID()), Mailbox: uint32(box)}
	at := make(map[mailstore.Hash]int, len(changes))
	for i := range changes {
		name, err := lookup.CleanEntry(changes[i].Name)
		if err != nil {
			return 0, err
		}
		if _, shared := a.Actor(); shared && lookup.PrivateEntry(name) {
			// RFC 5464 section 3.3: a private one of another user would be
			// another annotation.
			return 0, mailstore.ErrNotPermitted
		}
		if len(changes[i].Value) > lookup.MaxMetadataValue {
			return 0, fmt.Errorf("%w: an annotation of %d bytes", mailstore.ErrTooBig, len(changes[i].Value))
		}
		s := rowseal.Sealed{Hash: a.Keys().EntryHash(name)}
		if changes[i].Value != nil {
			s = a.Keys().SealMetadata(name, changes[i].Value)
		}
		e := &commandpb.SetMetadata_Entry{Hash: s.Hash[:], Sealed: s.Sealed}
		// The last one of a name counts.
		if k, twice := at[s.Hash]; twice {
			c.Entries[k] = e
			continue
		}
		at[s.Hash] = len(c.Entries)
		c.Entries = append(c.Entries, e)
	}
	cmd := &commandpb.Command{Op: &commandpb.Command_SetMetadata{SetMetadata: c}}
	res, err := w.proposeAsUser(ctx, a, cmd, need{box, mailstore.RightWrite})
	if err != nil {
		return 0, err
	}
	return mailstore.ModSeq(res.Modseq), nil
}

// metadataAtOnce keeps a command with annotations of the greatest size below
// maxCommand.
const metadataAtOnce = 10

// copyMetadata gives a new mailbox the annotations of another.
func (w *Writer) copyMetadata(ctx context.Context, a *lookup.Account, from, to mailstore.MailboxID) error {
	all, err := a.Metadata(from)
	if err != nil {
		return err
	}
	for piece := range slices.Chunk(all, metadataAtOnce) {
		var changes []MetadataChange
		for _, entry := range piece {
			changes = append(changes, MetadataChange{Name: entry.Name, Value: entry.Value})
		}
		if _, err := w.SetMetadata(ctx, a, to, changes); err != nil {
			return fmt.Errorf("copying annotations: %w", err)
		}
	}
	return nil
}
