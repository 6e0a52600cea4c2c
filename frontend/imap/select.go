package imap

import (
	"errors"
	"fmt"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/change"
	"altmail.se/altmail/mailstore/lookup"
)

func cmdSelect(c *call) error  { return c.selectMailbox(false) }
func cmdExamine(c *call) error { return c.selectMailbox(true) }

// maxUnseenScan bounds the search for the first unseen message.
const maxUnseenScan = 2000

// opened is what SELECT reads, from one view of the state.
type opened struct {
	box      mailstore.Mailbox
	rights   mailstore.Rights
	uids     mailstore.UIDSet
	keywords []string
	unseen   mailstore.UID // the first one; 0 if it is not known
	since    *lookup.Since // for QRESYNC
}

// readOpened reads all that SELECT reports about a mailbox.
func (c *call) readOpened(sel *imapwire.Select, owner *lookup.Account, name string) (opened, error) {
	v := owner.Read()
	defer v.Close()
	o, err := c.s.findOpened(v, owner, name)
	if err != nil {
		return opened{}, err
	}
	o.uids, err = v.UIDRuns(o.box.ID)
	if err != nil {
		return opened{}, err
	}
	// RFC 3501 section 6.3.1 allows omitting UNSEEN, which avoids a long scan.
	if !c.s.rev2 && !c.s.uidonly && o.box.Unseen > 0 {
		o.unseen, err = firstUnseen(v, o.box.ID)
		if err != nil {
			return opened{}, err
		}
	}
	if q := sel.QResync; q != nil && q.UIDValidity == o.box.UIDValidity {
		since, err := v.Since(o.box.ID, mailstore.ModSeq(q.ModSeq))
		if err != nil {
			return opened{}, err
		}
		o.since = &since
	}
	return o, nil
}

// findOpened returns the named mailbox with the user's rights and the keywords to announce.
func (s *clientSession) findOpened(v *lookup.View, owner *lookup.Account, name string) (opened, error) {
	if s.isShared(owner) {
		f, err := s.findIn(v, owner, name, mailstore.RightRead)
		if err != nil {
			return opened{}, err
		}
		keywords, err := keywordsIn(v, f.box.ID)
		if err != nil {
			return opened{}, err
		}
		return opened{box: f.box, rights: f.rights, keywords: keywords}, nil
	}
	box, err := v.MailboxByName(name)
	if err != nil {
		return opened{}, err
	}
	keywords, err := v.Keywords()
	if err != nil {
		return opened{}, err
	}
	return opened{box: box, rights: mailstore.AllRights, keywords: keywords}, nil
}

// selectMailbox is SELECT and EXAMINE (RFC 9051 section 6.3.2).
func (c *call) selectMailbox(examine bool) error {
	s := c.s
	sel := c.args.Select()
	if err := c.beginSelect(&sel); err != nil {
		return err
	}
	owner, name, err := c.locateName(sel.Mailbox)
	if err != nil {
		return err
	}
	var sub *change.Subscription
	stale := false
	if s.isShared(owner) {
		sub = s.srv.config().Feed.Subscribe(owner.ID())
		defer func() {
			if s.box == nil { // the command failed, so no view owns the subscription
				sub.Close()
			}
		}()
		err = c.syncOwner(owner)
	} else {
		stale, err = c.sync()
	}
	if err != nil {
		return err
	}

	if sel.CondStore {
		s.condStore = true
	}
	s.takeEvents() // the read below covers all hints so far
	s.stale, s.reset = false, false
	meter := s.budget.Meter(c.ctx)
	o, err := c.readOpened(&sel, owner, name)
	meter.Tick()
	if err != nil {
		return err
	}
	err = owner.CheckDeletable()
	accountReadOnly := errors.Is(err, mailstore.ErrReadOnly)
	if err != nil && !accountReadOnly {
		return err
	}

	box := &o.box
	b := &view{
		owner:       owner,
		rights:      o.rights,
		sub:         sub,
		id:          box.ID,
		uidValidity: box.UIDValidity,
		readOnly:    examine || stale || accountReadOnly || o.rights&writable == 0,
		list:        newUIDList(o.uids),
		next:        box.UIDNext,
		modseq:      box.HighestModSeq,
		recentFrom:  box.RecentFrom,
	}
	s.box = b
	c.reportOpened(&o)
	if o.since != nil {
		if err := c.reportResync(sel.QResync, o.since); err != nil {
			s.deselect()
			return err
		}
		// The HIGHESTMODSEQ above overrides any MODSEQ sent.
		b.shown = 0
	}
	s.touchRecent(box.RecentFrom)
	c.concludeSelect(examine, stale)
	return nil
}

// concludeSelect sets the tagged response of SELECT or EXAMINE, and warns if the state may be stale.
func (c *call) concludeSelect(examine, stale bool) {
	s := c.s
	c.code = codeReadWrite
	if s.box.readOnly {
		c.code = codeReadOnly
	}
	c.text = "SELECT completed"
	if examine {
		c.text = "EXAMINE completed"
	}
	if stale {
		s.w.Status("*", goimap.StatusResponseTypeOK, goimap.ResponseCodeAlert,
			"This server cannot reach the rest of its cluster: mailboxes are read-only and may be out of date")
	}
}

// beginSelect checks the arguments of SELECT, and closes the selected mailbox unless the
// response is BAD.
func (c *call) beginSelect(sel *imapwire.Select) error {
	s := c.s
	invalid := c.args.End()
	if isBad(invalid) {
		return invalid
	}
	if sel.QResync != nil && !s.qresync {
		return bad("QRESYNC needs ENABLE QRESYNC") // RFC 7162 section 3.2.5
	}
	if sel.QResync != nil && sel.QResync.MatchSeqs != nil && s.uidonly {
		return errUIDRequired // they are sequence numbers
	}
	if s.box != nil {
		// Whether it succeeds or not, nothing is selected afterwards.
		s.deselect()
		s.w.Status("*", goimap.StatusResponseTypeOK, codeClosed, "Mailbox closed")
	}
	return invalid
}

// reportOpened writes the untagged responses that describe the newly selected mailbox.
func (c *call) reportOpened(o *opened) {
	s := c.s
	b := s.box
	box := &o.box
	w := s.w
	w.UntaggedNum(b.list.n, "EXISTS").CRLF()
	if s.rev2 {
		// RFC 9051 section 6.3.2 wants a LIST response.
		w.Untagged("LIST () \"/\" ").Mailbox(box.Name)
		s.oldName(c.args.Given())
		w.CRLF()
	} else {
		w.UntaggedNum(b.countRecent(), "RECENT").CRLF()
		if o.unseen != 0 {
			w.Status("*", goimap.StatusResponseTypeOK, withArgs(codeUnseen, "%d", b.list.seq(o.unseen)), "First unseen")
		}
	}
	s.reportKeywords(o.keywords)
	w.Status("*", goimap.StatusResponseTypeOK, withArgs(codeUIDValidity, "%d", box.UIDValidity), "UIDs valid")
	w.Status("*", goimap.StatusResponseTypeOK, withArgs(codeUIDNext, "%d", box.UIDNext), "Predicted next UID")
	s.reportHighestModSeq(box.HighestModSeq) // RFC 7162 section 3.1.2.1
	id := withArgs(codeMailboxID, "(%s)", s.objectID(b.owner, box.ID))
	w.Status("*", goimap.StatusResponseTypeOK, id, "Object id") // RFC 8474 section 4.1
}

// errStop ends a scan of messages early.
var errStop = errors.New("found")

// unseenReader is the part of a lookup.View that firstUnseen needs.
type unseenReader interface {
	Messages(mailstore.MailboxID, mailstore.UIDSet, func(*mailstore.Message) error) error
}

// firstUnseen returns the first message without \Seen, 0 if it was not found.
func firstUnseen(v unseenReader, id mailstore.MailboxID) (first mailstore.UID, err error) {
	n := 0
	err = v.Messages(id, mailstore.UIDSet{{First: 1, Last: 1<<32 - 1}}, func(m *mailstore.Message) error {
		if m.Flags&mailstore.FlagSeen == 0 {
			first = m.UID
			return errStop
		}
		n++
		if n >= maxUnseenScan {
			return errStop
		}
		return nil
	})
	if errors.Is(err, errStop) {
		err = nil
	}
	return first, err
}

// sync is syncOwner for the session's account, because SELECT and LIST need a read index (H7). It
// returns true if that fails and the operator allows stale reads.
func (c *call) sync() (stale bool, err error) {
	err = c.syncOwner(c.s.account)
	if c.s.srv.config().StaleReads && errors.Is(err, cluster.ErrUnavailable) {
		return true, nil
	}
	return false, err
}

// ownMailbox returns the named mailbox of the session's account. It syncs before it reports a
// missing mailbox, because negative answers need a read index (H8).
func (c *call) ownMailbox(name string) (mailstore.Mailbox, error) {
	box, err := c.s.account.Mailbox(name)
	if !errors.Is(err, mailstore.ErrNoMailbox) {
		return box, err
	}
	if err := c.syncOwner(c.s.account); err != nil {
		return box, err
	}
	return c.s.account.Mailbox(name)
}

// cmdNoop makes the session read the state even without a hint. An earlier command may
// have missed a message whose expunge the feed has not published yet.
func cmdNoop(c *call) error {
	if s := c.s; s.box != nil {
		s.stale = true
	}
	return c.args.End()
}

func cmdUnselect(c *call) error {
	if err := c.args.End(); err != nil {
		return err
	}
	c.s.deselect()
	return nil
}

// cmdClose implements RFC 9051 section 6.4.1. It expunges without sending EXPUNGE
// responses.
func cmdClose(c *call) error {
	if err := c.args.End(); err != nil {
		return err
	}
	// RFC 4314 section 4: without the right it only closes.
	if !c.s.box.readOnly && c.s.box.rights.Has(mailstore.RightExpunge) {
		err := c.expungeAll()
		// A mailbox that another client deleted is closed like any other.
		isGone := errors.Is(err, errBoxGone) || errors.Is(err, mailstore.ErrNoMailbox)
		if err != nil && !isGone && !errors.Is(err, errNoneDeleted) {
			return err
		}
	}
	c.s.deselect()
	return nil
}

// cmdExpunge removes the \Deleted messages that the client knows of. It cannot have meant later
// ones. Apply decides which of them have the flag (H16).
func cmdExpunge(c *call) error {
	if err := c.args.End(); err != nil {
		return err
	}
	if !c.s.box.rights.Has(mailstore.RightExpunge) {
		return mailstore.ErrNotPermitted
	}
	if err := c.expungeAll(); err != nil {
		return err
	}
	return c.reportExpunged()
}

// cmdUIDExpunge implements RFC 4315 section 2.1.
func cmdUIDExpunge(c *call) error {
	c.args.SP()
	set := c.args.NumSet()
	if err := c.args.End(); err != nil {
		return err
	}
	uids, _, err := c.resolveSet(set)
	if err != nil {
		return err
	}
	s := c.s
	if !s.box.rights.Has(mailstore.RightExpunge) {
		return mailstore.ErrNotPermitted
	}
	uids = c.applyMessageLimit(uids)
	if s.box.countKnown(uids) == 0 {
		s.openPipeline()
		c.finish = c.reportExpunged
		return nil
	}
	expunged := s.openPipeline().batch.Expunge(s.box.owner, s.box.id, uids)
	c.finish = func() error {
		seq, err := expunged(c.ctx)
		s.recordOwnChange(seq)
		if err != nil {
			return err
		}
		return c.reportExpunged()
	}
	return nil
}

// reportExpunged announces what the command has expunged.
func (c *call) reportExpunged() error {
	if err := c.s.announceChanges(announce{expunge: true, uid: c.isUIDCommand(), force: true}); err != nil {
		return err
	}
	c.highest = true
	return nil
}

// errNoneDeleted means that as far as this node knows there is nothing to expunge.
var errNoneDeleted = errors.New("no message is marked")

// hasDeleted reports whether this node knows of a message with \Deleted in the selected mailbox.
func (s *clientSession) hasDeleted() (bool, error) {
	box, err := s.box.owner.MailboxByID(s.box.id)
	if errors.Is(err, mailstore.ErrNoMailbox) {
		return false, errBoxGone
	}
	if err != nil {
		return false, err
	}
	return box.Deleted != 0, nil
}

// expungeAll removes the announced messages that have \Deleted.
func (c *call) expungeAll() error {
	s := c.s
	if s.box.list.n == 0 {
		return nil
	}
	deleted, err := s.hasDeleted()
	if err != nil {
		return err
	}
	if !deleted {
		// A \Deleted that was set on another node may not be known here yet.
		if err := c.syncOwner(s.box.owner); err != nil {
			return fmt.Errorf("%w: %w", errNoneDeleted, err)
		}
		deleted, err = s.hasDeleted()
		if err != nil {
			return err
		}
	}
	if !deleted {
		return nil
	}
	_, _, err = s.srv.config().Commit.Expunge(c.ctx, s.box.owner, s.box.id, mailstore.UIDSet{{First: 1, Last: s.box.list.last()}})
	return err
}
