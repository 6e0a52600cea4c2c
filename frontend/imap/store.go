package imap

import (
	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
)

// cmdStore implements RFC 9051 section 6.4.6 and RFC 7162 section 3.1.3.
func cmdStore(c *call) error {
	st := c.args.Store()
	if err := c.args.End(); err != nil {
		return err
	}
	s := c.s
	change, err := parseFlagChange(&st)
	if err != nil {
		return err
	}
	if change.UnchangedSince != nil {
		if err := s.enableCondstoreInOrder(); err != nil {
			return err
		}
	}

	uids, missing, err := c.resolveSet(st.Set)
	if err != nil {
		return err
	}
	if s.box.countKnown(uids) == 0 {
		return nil
	}
	if change.UnchangedSince != nil && s.exceedsMessageLimit(uids) {
		// There is one code in an answer, and MODIFIED has to be in it.
		return s.tooMany()
	}
	uids = c.applyMessageLimit(uids)

	if mayExceedRights(&change, s.box.rights) {
		// The client must see which flags it lacked the right to change.
		st.Silent = false
	}
	if st.Silent {
		// Catch up first, so the code below can detect concurrent changes.
		if err := s.announceChanges(announce{uid: c.isUIDCommand(), force: true}); err != nil {
			return err
		}
	}

	p := s.openPipeline()
	if !st.Silent || change.UnchangedSince != nil {
		p.willReport(uids)
	}
	before := s.box.account
	saidFlags := s.box.saidFlags
	stored := p.batch.Store(s.box.owner, s.box.id, uids, change)
	c.finish = func() error {
		res, err := stored(c.ctx)
		if len(res.Changed) > 0 {
			s.recordOwnChange(res.ModSeq)
		}
		if err != nil {
			return err
		}
		// Send the flags despite .SILENT if they may include another session's change that
		// would never be announced, or if the client has just received the old flags and
		// would keep them (RFC 9051 section 6.4.6).
		maySuppress := !saidFlags && !s.box.saidFlags && res.ModSeq == before+mailstore.ModSeq(res.Steps)
		return c.reportStored(uids, &res, st.Silent, maySuppress, missing)
	}
	return nil
}

// parseFlagChange returns the change that the arguments of STORE ask for.
func parseFlagChange(st *imapwire.Store) (commit.FlagChange, error) {
	flags, keywords, err := parseFlags(st.Flags)
	if err != nil {
		return commit.FlagChange{}, err
	}
	change := commit.FlagChange{Mode: commit.Set, Flags: flags, Keywords: keywords}
	switch st.Mode {
	case goimap.StoreFlagsAdd:
		change.Mode = commit.Add
	case goimap.StoreFlagsDel:
		change.Mode = commit.Remove
	}
	if st.UnchangedSince != nil {
		change.UnchangedSince = new(mailstore.ModSeq(*st.UnchangedSince))
	}
	return change, nil
}

// mayExceedRights reports whether a change may touch a flag that the user has no right to change.
func mayExceedRights(change *commit.FlagChange, rights mailstore.Rights) bool {
	allowed := permanentFlags(rights)
	if allowed == mailstore.AllFlags {
		return false
	}
	return change.Mode == commit.Set || change.Flags&^allowed != 0 || len(change.Keywords) > 0
}

// reportStored sends the responses of a STORE. If silent and maySuppress are set, the new flags are
// not sent.
func (c *call) reportStored(uids mailstore.UIDSet, res *commit.StoreResult, silent, maySuppress, missing bool) error {
	s := c.s
	reported := announce{uid: c.isUIDCommand(), force: true, own: res.Changed, ownSeq: res.ModSeq}
	var done []mailstore.UID
	if silent && maySuppress {
		reported.silent = res.Changed
		reported.silentTo = res.ModSeq
	} else if !silent {
		reported.onSent = func(u mailstore.UID) {
			if uids.Contains(u) {
				done = append(done, u)
			}
		}
	}
	if err := s.announceChanges(reported); err != nil {
		return err
	}
	if !silent && len(done) < s.box.countKnown(uids) {
		// Also send the flags of unchanged messages.
		if err := c.reportOthers(uids, done); err != nil {
			return err
		}
	}
	if len(res.Modified) > 0 {
		c.code = withArgs(codeModified, "%s", imapwire.AppendSet(nil, c.wireRanges(res.Modified)))
		c.text = "Conditional STORE failed for some messages"
		if missing {
			// There is one code in an answer, and MODIFIED has to be in it (RFC 7162
			// section 3.1.3).
			return no(c.code, "Some were changed, and some expunged meanwhile")
		}
	}
	if missing {
		// RFC 5530, RFC 2180 section 4.2.1.
		return c.expungeIssued()
	}
	return nil
}

// wireRanges makes wire ranges of ascending UIDs: of UIDs for a UID command, of
// sequence numbers for any other.
func (c *call) wireRanges(uids []mailstore.UID) []imapwire.NumRange {
	if c.isUIDCommand() {
		return numRanges(uids)
	}
	var b imapwire.SetBuilder
	cur := cursor{list: &c.s.box.list}
	for _, u := range uids {
		if seq := cur.seq(u); seq != 0 {
			b.Add(seq)
		}
	}
	return b.Ranges
}

// reportOthers sends the flags of the messages that are in uids but not in reported. Both
// ascend.
func (c *call) reportOthers(uids mailstore.UIDSet, reported []mailstore.UID) error {
	s := c.s
	cur := cursor{list: &s.box.list}
	return c.forEachRow(uids, func(m *mailstore.Message) error {
		for len(reported) > 0 && reported[0] < m.UID {
			reported = reported[1:]
		}
		if len(reported) > 0 && reported[0] == m.UID {
			return nil
		}
		if seq := cur.seq(m.UID); seq != 0 {
			s.reportFlags(seq, m, c.isUIDCommand() || s.condStore, false)
		}
		return nil
	})
}

// copyUID returns the COPYUID code (RFC 4315 section 3), or "" if the user may not
// read the destination.
func copyUID(done *commit.Copied, to *found) goimap.ResponseCode {
	if !to.rights.Has(mailstore.RightRead) {
		return ""
	}
	return withArgs(codeCopyUID, "%d %s %s", done.UIDValidity,
		imapwire.AppendSet(nil, numRanges(done.Source)), imapwire.AppendSet(nil, numRanges(done.Dest)))
}

func cmdCopy(c *call) error { return c.copyMessages(false) }
func cmdMove(c *call) error { return c.copyMessages(true) }

// copyMessages is COPY (RFC 9051 section 6.4.7) and MOVE (6.4.8).
func (c *call) copyMessages(move bool) error {
	c.args.SP()
	set := c.args.NumSet()
	c.args.SP()
	name := c.args.Mailbox()
	if err := c.args.End(); err != nil {
		return err
	}
	s := c.s
	uids, missing, err := c.resolveSet(set)
	if err != nil {
		return err
	}
	if missing {
		// All or nothing (RFC 9051 section 6.4.7).
		return no(codeExpungeIssued, "Some of the messages were expunged meanwhile")
	}
	if move && !s.box.rights.Has(mailstore.RightDeleted|mailstore.RightExpunge) {
		return mailstore.ErrNotPermitted
	}
	if s.isShared(s.box.owner) {
		// A copy to the user's own account goes by the destination's id.
		if err := c.syncOwner(s.account); err != nil {
			return err
		}
	}
	target, err := c.findDestination(name)
	if err != nil {
		return err
	}
	if len(uids) == 0 {
		return nil
	}
	if !move && s.exceedsMessageLimit(uids) {
		return s.tooMany() // all or nothing
	}
	uids = c.applyMessageLimit(uids)
	if target.owner.ID() != s.box.owner.ID() {
		return c.copyAcross(uids, &target, move)
	}

	p := s.openPipeline()
	p.copies = p.copies || !move
	copied := p.batch.Copy(s.box.owner, s.box.id, uids, s.toDestination(&target), move)
	c.finish = func() error {
		done, err := copied(c.ctx)
		return c.finishCopy(&done, err, &target, move)
	}
	return nil
}

// finishCopy reports the outcome of a COPY or MOVE within one account. done holds what was
// committed, also if err is set.
func (c *call) finishCopy(done *commit.Copied, err error, target *found, move bool) error {
	s := c.s
	if len(done.Source) > 0 && (move || done.Mailbox == s.box.id) {
		s.recordOwnChange(done.ModSeq)
	}
	if move {
		c.reportMoved(done, target)
	}
	if err != nil {
		s.stale = true
		return s.explainMissingMailbox(err)
	}
	if done.Mailbox == s.box.id {
		s.notify.recordOwnMessages(done.Dest)
	}
	switch {
	case len(done.Source) == 0:
	case move:
		return c.reportExpunged()
	default:
		c.code = copyUID(done, target)
	}
	return nil
}
