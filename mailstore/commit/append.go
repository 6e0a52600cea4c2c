package commit

import (
	"context"
	"errors"
	"fmt"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
)

// MaxAppend bounds the messages of one Append.
const MaxAppend = 500

// Destination is the mailbox that gets messages: the one with Name when the change is
// applied or, without a name, the one with ID. Only the owner of an account can give a name.
type Destination struct {
	ID   mailstore.MailboxID
	Name string
}

// encodeDestination returns a destination as an id or as the hash of its name.
func encodeDestination(a *lookup.Account, to Destination) (id uint32, name []byte, err error) {
	if to.Name == "" {
		return uint32(to.ID), nil, nil
	}
	clean, err := lookup.CleanName(to.Name)
	if err != nil {
		return 0, nil, mailstore.ErrNoMailbox
	}
	h := a.Keys().NameHash(clean)
	return 0, h[:], nil
}

// Append adds messages to one mailbox, all of them or none. With replace, the
// message of that UID is expunged in the same step (RFC 8508).
func (w *Writer) Append(
	ctx context.Context, a *lookup.Account, box mailstore.MailboxID, msgs []AppendMessage, replace mailstore.UID,
) (Appended, error) {
	return w.appendMessages(ctx, a, Destination{ID: box}, &commandpb.Append{Replace: uint32(replace)}, msgs)
}

// Replace adds a message to a mailbox and expunges another one, of the same or
// another mailbox of the account, in the same step: both or neither (RFC 8508).
// It returns mailstore.ErrExpunged if the other message is gone.
func (w *Writer) Replace(
	ctx context.Context, a *lookup.Account, to Destination, msg AppendMessage, from mailstore.MailboxID,
	uid mailstore.UID,
) (Appended, error) {
	ap := &commandpb.Append{Replace: uint32(uid), ReplaceMailbox: uint32(from)}
	done, err := w.appendMessages(ctx, a, to, ap, []AppendMessage{msg})
	if errors.Is(err, ErrNoSuch) {
		return Appended{}, mailstore.ErrExpunged
	}
	return done, err
}

func (w *Writer) appendMessages(
	ctx context.Context, a *lookup.Account, to Destination, ap *commandpb.Append, msgs []AppendMessage,
) (Appended, error) {
	x := w.newAppend(a, to, ap, msgs)
	w.commitWrites(ctx, a, []*write{x})
	if x.err != nil {
		return Appended{}, x.err
	}
	return decodeAppended(x.result, len(msgs))
}

// newAppend returns the write that completes ap with messages.
func (w *Writer) newAppend(a *lookup.Account, to Destination, ap *commandpb.Append, msgs []AppendMessage) *write {
	x := &write{
		messages: len(msgs),
		build: func(ctx context.Context) (*commandpb.Command, []*sealed, error) {
			return w.buildAppend(ctx, a, to, ap, msgs)
		},
	}
	for i := range msgs {
		x.octets += int64(len(msgs[i].Raw))
	}
	return x
}

// buildAppend seals messages and returns the command that stores them.
func (w *Writer) buildAppend(
	ctx context.Context, a *lookup.Account, dest Destination, ap *commandpb.Append, msgs []AppendMessage,
) (_ *commandpb.Command, bodies []*sealed, err error) {
	if len(msgs) == 0 || len(msgs) > MaxAppend {
		return nil, nil, fmt.Errorf("%w: %d messages in one append", mailstore.ErrLimit, len(msgs))
	}
	if err := w.checkMayChange(a); err != nil {
		return nil, nil, err
	}
	if err := w.CheckReserve(ctx, a.Group(), a.ID()); err != nil {
		return nil, nil, err
	}

	ap.Account = uint64(a.ID())
	ap.Mailbox, ap.MailboxName, err = encodeDestination(a, dest)
	if err != nil {
		return nil, nil, err
	}
	to := need{mailstore.MailboxID(ap.Mailbox), mailstore.RightInsert}
	_, shared := a.Actor()
	var rights mailstore.Rights
	if shared {
		rights, err = a.Rights(to.box)
		if err != nil {
			return nil, nil, err
		}
	}
	for i := range msgs {
		p := msgs[i].Placement
		if shared {
			if err := restrictPlacement(a, &p, rights); err != nil {
				return nil, nil, err
			}
			to.rights |= rightsFor(p.Flags, len(p.Keywords) > 0)
		}
		body, placed, err := w.sealAndPlace(a, &msgs[i].Message, &p)
		if err != nil {
			return nil, nil, err
		}
		ap.Messages = append(ap.Messages, placed)
		bodies = append(bodies, body)
	}

	c := &commandpb.Command{Op: &commandpb.Command_Append{Append: ap}}
	return withActor(a, c, listAppendNeeds(ap, to)...), bodies, nil
}

// sealAndPlace seals a message and encodes it for an account. It wipes the key of the body.
func (w *Writer) sealAndPlace(a *lookup.Account, m *Message, p *Placement) (*sealed, *commandpb.Placed, error) {
	body, err := w.sealBody(m)
	if err != nil {
		return nil, nil, err
	}
	defer body.wipeKey()
	placed, err := w.placeMessage(a.Keys(), body, nil, p)
	if err != nil {
		return nil, nil, err
	}
	return body, placed, nil
}

// listAppendNeeds returns the rights that an Append needs: to, and those to expunge the message
// that it replaces.
func listAppendNeeds(ap *commandpb.Append, to need) []need {
	if ap.Replace == 0 {
		return []need{to}
	}
	from := mailstore.MailboxID(ap.ReplaceMailbox)
	if from == 0 {
		from = to.box
	}
	return []need{to, {from, mailstore.RightDeleted | mailstore.RightExpunge}}
}

// restrictPlacement drops the flags and keywords that a user with these rights may not set (RFC 4314
// section 4).
func restrictPlacement(a *lookup.Account, p *Placement, rights mailstore.Rights) error {
	mayCreate, err := mayCreateKeywords(a, p.Keywords)
	if err != nil {
		return err
	}
	p.Flags &= changeableFlags(rights)
	if !mayCreate || !rights.Has(mailstore.RightWrite) {
		p.Keywords = nil
	}
	return nil
}

// decodeAppended converts the result of an Append of n messages.
func decodeAppended(res *commandpb.Result, n int) (Appended, error) {
	done := Appended{
		Mailbox:     mailstore.MailboxID(res.Mailbox),
		UIDValidity: res.UidValidity,
		ModSeq:      mailstore.ModSeq(res.Modseq),
	}
	for _, s := range res.Stored {
		done.UIDs = append(done.UIDs, mailstore.UID(s.Uid))
	}
	if len(done.UIDs) != n {
		return done, fmt.Errorf("%w: %d results for %d messages", command.ErrInvalid, len(done.UIDs), n)
	}
	return done, nil
}
