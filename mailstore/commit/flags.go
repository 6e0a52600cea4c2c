package commit

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state"
)

// maxFew is the most UIDs that are proposed without checking that they exist.
const maxFew = 16

// Store changes the flags of the existing messages in the ranges, in pieces of at most
// 1000. Each piece is atomic, and they take effect in order. Small UID sets are
// proposed without an existence check. After an error, the result covers the completed
// pieces.
func (w *Writer) Store(
	ctx context.Context, a *lookup.Account, box mailstore.MailboxID, uids []mailstore.Range, ch FlagChange,
) (StoreResult, error) {
	var done StoreResult
	c, rights, err := buildStore(a, box, ch)
	if err != nil {
		return done, err
	}
	var exist []mailstore.UID
	if few := mailstore.MergeRanges(uids); few.Count() <= maxFew {
		// Which of them exist is decided at Apply (H16); to look here first
		// would cost as much as the change.
		exist = few.UIDs()
	} else {
		exist, err = w.listExistingUIDs(a, box, uids)
		if err != nil {
			return done, err
		}
	}
	err = w.proposePieces(ctx, a, exist, largeChange{
		build: func(_ context.Context, uids []*commandpb.UIDRange) (*commandpb.Command, []need, error) {
			piece := proto.CloneOf(c)
			piece.Uids = uids
			return &commandpb.Command{Op: &commandpb.Command_StoreFlags{StoreFlags: piece}}, []need{{box, rights}}, nil
		},
		collect: done.addPiece,
	})
	return done, err
}

var storeModes = map[Mode]commandpb.StoreFlags_Mode{
	Set: commandpb.StoreFlags_SET, Add: commandpb.StoreFlags_ADD, Remove: commandpb.StoreFlags_REMOVE,
}

// buildStore returns the command for a flag change, without UIDs, and the rights that it needs.
func buildStore(
	a *lookup.Account, box mailstore.MailboxID, ch FlagChange,
) (*commandpb.StoreFlags, mailstore.Rights, error) {
	restriction, err := restrictFlags(a, box, &ch)
	if err != nil {
		return nil, 0, err
	}
	mayCreate, err := mayCreateKeywords(a, ch.Keywords)
	if err != nil {
		return nil, 0, err
	}
	if !mayCreate && ch.Mode != Remove {
		return nil, 0, fmt.Errorf("%w: too many keywords", mailstore.ErrLimit)
	}
	words, err := sealKeywords(a.Keys(), ch.Keywords)
	if err != nil {
		return nil, 0, err
	}
	mode, ok := storeModes[ch.Mode]
	if !ok {
		return nil, 0, fmt.Errorf("unknown mode %d", ch.Mode)
	}
	c := &commandpb.StoreFlags{
		Account:      uint64(a.ID()),
		Mailbox:      uint32(box),
		Mode:         mode,
		Flags:        uint32(ch.Flags & mailstore.AllFlags),
		Keywords:     words,
		Keep:         uint32(restriction.keep),
		KeepKeywords: restriction.keepKeywords,
	}
	if ch.UnchangedSince != nil {
		since := uint64(*ch.UnchangedSince)
		c.UnchangedSince = &since
	}
	return c, restriction.needs, nil
}

// addPiece adds the result of one command.
func (r *StoreResult) addPiece(res *commandpb.Result) {
	if len(res.Changed) > 0 {
		r.Steps++
	}
	r.Changed = append(r.Changed, command.DecodeUIDs(res.Changed).UIDs()...)
	for _, u := range res.Modified {
		r.Modified = append(r.Modified, mailstore.UID(u))
	}
	r.ModSeq = max(r.ModSeq, mailstore.ModSeq(res.Modseq))
}

// mayCreateKeywords reports whether the user may create those of the keywords that are new.
// Keywords are never removed, so other users must leave half of the account's limit to
// the owner.
func mayCreateKeywords(a *lookup.Account, words []string) (bool, error) {
	if _, shared := a.Actor(); !shared || len(words) == 0 {
		return true, nil
	}
	v := a.Read()
	defer v.Close()
	known, err := v.Keywords()
	if err != nil {
		return false, err
	}
	fresh := 0
	for _, w := range words {
		if !slices.ContainsFunc(known, func(k string) bool { return strings.EqualFold(k, w) }) {
			fresh++
		}
	}
	return fresh == 0 || len(known)+fresh <= state.MaxKeywordsPerAccount/2, nil
}

// listExistingUIDs returns those UIDs of the ranges that exist on this node.
func (w *Writer) listExistingUIDs(
	a *lookup.Account, box mailstore.MailboxID, ranges []mailstore.Range,
) ([]mailstore.UID, error) {
	v := a.Read()
	defer v.Close()
	m, err := v.Mailbox(box)
	if err != nil {
		return nil, err
	}
	set := mailstore.MergeRanges(ranges)
	if n := set.Count(); n <= maxFew && n < uint64(m.Exists) {
		// Looking up a few messages is cheaper than listing the mailbox.
		var uids []mailstore.UID
		err := v.Messages(box, set, func(msg *mailstore.Message) error {
			uids = append(uids, msg.UID)
			return nil
		})
		return uids, err
	}
	uids, err := v.UIDs(box)
	if err != nil {
		return nil, err
	}
	return set.Filter(uids), nil
}

// Expunge removes the messages in the ranges that have \Deleted set at apply time (RFC
// 9051 section 6.4.3, RFC 4315 section 2.1). The ranges cover the messages that the
// session has seen; others stay. It returns the removed UIDs and their modification
// sequence, also for the part completed before an error.
func (w *Writer) Expunge(
	ctx context.Context, a *lookup.Account, box mailstore.MailboxID, uids []mailstore.Range,
) ([]mailstore.Range, mailstore.ModSeq, error) {
	// \Deleted may have been set through another node. A commit catches up as a read index
	// does, so the first pass usually leaves the second nothing to wait for or to do.
	at := w.cfg.Lookup.Now()
	gone, seq, err := w.expungeMarked(ctx, a, box, uids)
	if err != nil && !errors.Is(err, mailstore.ErrNoMailbox) {
		return gone, seq, err
	}
	if err := w.cfg.Lookup.SyncTo(ctx, a.Group(), at); err != nil {
		return gone, seq, err
	}
	more, last, err := w.expungeMarked(ctx, a, box, uids)
	return mailstore.MergeRanges(append(gone, more...)), max(seq, last), err
}

// expungeMarked is Expunge for the messages that have \Deleted on this node. Filtering here
// saves one command per thousand undeleted messages.
func (w *Writer) expungeMarked(
	ctx context.Context, a *lookup.Account, box mailstore.MailboxID, uids []mailstore.Range,
) ([]mailstore.Range, mailstore.ModSeq, error) {
	v := a.Read()
	defer v.Close()
	m, err := v.Mailbox(box)
	if err != nil {
		return nil, m.HighestModSeq, err
	}
	if m.Deleted == 0 {
		return nil, m.HighestModSeq, nil
	}
	var marked []mailstore.UID
	err = v.Messages(box, mailstore.MergeRanges(uids), func(msg *mailstore.Message) error {
		if msg.Flags&mailstore.FlagDeleted != 0 {
			marked = append(marked, msg.UID)
		}
		return nil
	})
	if err != nil {
		return nil, 0, err
	}
	v.Close()
	seq := m.HighestModSeq
	var gone []mailstore.Range
	err = w.proposePieces(ctx, a, marked, largeChange{
		build: func(_ context.Context, uids []*commandpb.UIDRange) (*commandpb.Command, []need, error) {
			c := &commandpb.Expunge{Account: uint64(a.ID()), Mailbox: uint32(box), Uids: uids}
			cmd := &commandpb.Command{Op: &commandpb.Command_Expunge{Expunge: c}}
			return cmd, []need{{box, mailstore.RightExpunge}}, nil
		},
		collect: func(res *commandpb.Result) {
			gone = append(gone, command.DecodeUIDs(res.Expunged)...)
			seq = max(seq, mailstore.ModSeq(res.Modseq))
		},
	})
	return mailstore.MergeRanges(gone), seq, err
}

// Remove expunges the messages of the ranges that still exist, whether or not
// they have \Deleted set: the second half of a move to another account. It takes
// the rights of a move (RFC 6851 section 3.3).
func (w *Writer) Remove(ctx context.Context, a *lookup.Account, box mailstore.MailboxID, uids []mailstore.Range) error {
	exist, err := w.listExistingUIDs(a, box, uids)
	if err != nil {
		return err
	}
	return w.proposePieces(ctx, a, exist, largeChange{
		build: func(_ context.Context, uids []*commandpb.UIDRange) (*commandpb.Command, []need, error) {
			c, needs := buildRemove(a, box, uids)
			return c, needs, nil
		},
		collect: func(*commandpb.Result) {},
	})
}

// buildRemove returns the command that expunges messages whatever their flags, and the rights that
// it needs.
func buildRemove(a *lookup.Account, box mailstore.MailboxID, uids []*commandpb.UIDRange) (*commandpb.Command, []need) {
	c := &commandpb.Expunge{Account: uint64(a.ID()), Mailbox: uint32(box), Uids: uids, Any: true}
	cmd := &commandpb.Command{Op: &commandpb.Command_Expunge{Expunge: c}}
	return cmd, []need{{box, mailstore.RightDeleted | mailstore.RightExpunge}}
}

// RemoveAtOnce is Remove for ascending UIDs, without pacing. Up to 10,000 messages, the most
// that one command may change, go all together or not at all.
func (w *Writer) RemoveAtOnce(
	ctx context.Context, a *lookup.Account, box mailstore.MailboxID, uids []mailstore.UID,
) error {
	for uids := range slices.Chunk(uids, state.MaxAffected) {
		c, needs := buildRemove(a, box, command.EncodeUIDs(mailstore.UIDSetOf(uids)))
		_, err := w.proposeAsUser(ctx, a, c, needs...)
		if err != nil {
			return err
		}
	}
	return nil
}

// Copy adds the messages of the ranges that still exist to another mailbox of
// the account; with move, each leaves its mailbox in the same step. It works in
// pieces. After an error, a move returns what it has moved (RFC 6851 section
// 3.3), and a copy removes the copies it has made (RFC 9051 section 6.4.7).
func (w *Writer) Copy(
	ctx context.Context, a *lookup.Account, box mailstore.MailboxID, uids []mailstore.Range,
	target mailstore.MailboxID, move bool,
) (Copied, error) {
	return w.copyTo(ctx, a, box, uids, Destination{ID: target}, move)
}

func (w *Writer) copyTo(
	ctx context.Context, a *lookup.Account, box mailstore.MailboxID, uids []mailstore.Range, to Destination,
	move bool,
) (Copied, error) {
	exist, err := w.listExistingUIDs(a, box, uids)
	if err != nil {
		return Copied{}, err
	}
	if len(exist) == 0 {
		return copyNothing(ctx, a, to)
	}
	if !move {
		if err := w.checkReserveForCopy(ctx, a, to); err != nil {
			return Copied{}, err
		}
	}
	var done Copied
	err = w.proposePieces(ctx, a, exist, largeChange{
		build: func(ctx context.Context, uids []*commandpb.UIDRange) (*commandpb.Command, []need, error) {
			return w.buildCopy(ctx, a, box, uids, to, move)
		},
		collect: func(res *commandpb.Result) {
			step := decodeCopied(res)
			to = Destination{ID: step.Mailbox} // all pieces go to one mailbox
			done.Mailbox = step.Mailbox
			done.Source = append(done.Source, step.Source...)
			done.Dest = append(done.Dest, step.Dest...)
			done.Expunged = append(done.Expunged, step.Expunged...)
			done.UIDValidity = step.UIDValidity
			done.ModSeq = max(done.ModSeq, step.ModSeq)
		},
	})
	if err != nil && !move {
		return Copied{}, w.UndoCopy(ctx, a, done.Mailbox, done.Dest, err)
	}
	return done, err
}

// copyNothing returns the result of a copy without messages. A missing target must still be
// reported (RFC 9051 section 6.4.7), from a current state, because negative answers need a read
// index (H8).
func copyNothing(ctx context.Context, a *lookup.Account, to Destination) (Copied, error) {
	err := a.Sync(ctx)
	if err != nil {
		return Copied{}, err
	}
	m, err := findDestination(a, to)
	if err != nil {
		return Copied{}, err
	}
	return Copied{Mailbox: m.ID, UIDValidity: m.UIDValidity, ModSeq: m.HighestModSeq}, nil
}

// UndoCopy removes the messages that a copy stored before it failed with cause.
// It returns cause, or cluster.ErrUnavailable if some may remain. It acts with the
// owner's rights, because a user who may insert may lack the right to expunge,
// and it continues after ctx has ended.
func (w *Writer) UndoCopy(
	ctx context.Context, a *lookup.Account, box mailstore.MailboxID, uids []mailstore.UID, cause error,
) error {
	if len(uids) == 0 {
		return cause
	}
	err := w.removeAsOwner(context.WithoutCancel(ctx), a.ID(), box, uids)
	if err == nil || errors.Is(err, mailstore.ErrNoMailbox) {
		return cause
	}
	w.cfg.Logger.Warn("could not undo a failed COPY; the user may see duplicates",
		"account", a.ID(), "messages", len(uids), "err", err)
	return fmt.Errorf("%w: copy failed (%v) and could not be undone (%v)", cluster.ErrUnavailable, cause, err)
}

// removeAsOwner is Remove with the rights of the account's owner.
func (w *Writer) removeAsOwner(
	ctx context.Context, id mailstore.AccountID, box mailstore.MailboxID, uids []mailstore.UID,
) error {
	owner, err := w.cfg.Lookup.Open(ctx, id)
	if err != nil {
		return err
	}
	return w.Remove(ctx, owner, box, mailstore.UIDSetOf(uids))
}

// buildCopy returns the command for one piece of a copy, and the rights that it needs.
func (w *Writer) buildCopy(
	ctx context.Context, a *lookup.Account, box mailstore.MailboxID, uids []*commandpb.UIDRange, dest Destination,
	move bool,
) (_ *commandpb.Command, _ []need, err error) {
	c := &commandpb.Copy{Account: uint64(a.ID()), Mailbox: uint32(box), Uids: uids, Move: move}
	cmd := &commandpb.Command{Op: &commandpb.Command_Copy{Copy: c}}
	c.Target, c.TargetName, err = encodeDestination(a, dest)
	if err != nil {
		return nil, nil, err
	}
	c.ToTrash, err = isTrash(a, dest)
	if err != nil {
		return nil, nil, err
	}
	from := need{box, mailstore.RightRead}
	to := need{mailstore.MailboxID(c.Target), mailstore.RightInsert}
	if move {
		from.rights |= mailstore.RightDeleted | mailstore.RightExpunge
	}
	if _, shared := a.Actor(); shared {
		// RFC 4314 section 4: flags that the user could not set there are lost.
		r, err := a.Rights(to.box)
		if err != nil {
			return nil, nil, err
		}
		to.rights |= r & flagRights
		c.Drop = uint32(mailstore.AllFlags &^ changeableFlags(r))
		c.DropKeywords = !r.Has(mailstore.RightWrite)
	}
	return cmd, []need{from, to}, nil
}

func decodeCopied(res *commandpb.Result) Copied {
	done := Copied{
		Mailbox:     mailstore.MailboxID(res.Mailbox),
		UIDValidity: res.UidValidity,
		ModSeq:      mailstore.ModSeq(res.Modseq),
		Source:      make([]mailstore.UID, len(res.Stored)),
		Dest:        make([]mailstore.UID, len(res.Stored)),
		Expunged:    command.DecodeUIDs(res.Expunged),
	}
	for i, s := range res.Stored {
		done.Source[i] = mailstore.UID(s.Source)
		done.Dest[i] = mailstore.UID(s.Uid)
	}
	return done
}

// maxTouches bounds the low-water marks that wait to be proposed. They are
// hints: when there are more, the newest are left out.
const maxTouches = 1024

// touch names a mailbox whose mark waits to be proposed.
type touch struct {
	group   cluster.GroupID
	account mailstore.AccountID
	mailbox mailstore.MailboxID
}

// TouchRecent raises the mark below which no message of the mailbox is \Recent any more. The mark
// is replicated (H23). The call returns at once; the mark is proposed in the background and is
// lost, to no harm, when that fails.
func (w *Writer) TouchRecent(a *lookup.Account, box mailstore.MailboxID, uid mailstore.UID) {
	if _, shared := a.Actor(); shared {
		return // \Recent belongs to the owner
	}
	t := touch{a.Group(), a.ID(), box}
	w.touchMu.Lock()
	defer w.touchMu.Unlock()
	if old, ok := w.touches[t]; ok || len(w.touches) < maxTouches {
		w.touches[t] = max(old, uid)
	}
	if !w.touching && !w.closed {
		w.touching = true
		w.background.Go(w.sendTouches)
	}
}

// sendTouches proposes the waiting marks until none is left or the Writer is closed.
func (w *Writer) sendTouches() {
	for {
		w.touchMu.Lock()
		batch := w.touches
		w.touches = map[touch]mailstore.UID{}
		if len(batch) == 0 || w.closed {
			w.touching = false
			w.touchMu.Unlock()
			return
		}
		w.touchMu.Unlock()
		for t, uid := range batch {
			c := &commandpb.TouchRecent{Account: uint64(t.account), Mailbox: uint32(t.mailbox), Uid: uint32(uid)}
			cmd := &commandpb.Command{Op: &commandpb.Command_TouchRecent{TouchRecent: c}}
			_, err := w.propose(w.ctx, t.group, NewOp(), cmd, nil)
			if err != nil {
				w.stats.lostTouches.Add(1)
				w.cfg.Logger.Debug("a mark of recent messages was not stored", "group", t.group, "error", err)
			}
		}
	}
}
