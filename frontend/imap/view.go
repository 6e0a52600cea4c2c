package imap

import (
	"errors"
	"slices"
	"strconv"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/change"
	"altmail.se/altmail/mailstore/lookup"
)

// view is the selected mailbox as the client knows it.
type view struct {
	// owner is the mailbox's account, opened for this user, and rights are the user's
	// rights. sub is the owner's feed if the mailbox is shared.
	owner       *lookup.Account
	rights      mailstore.Rights
	sub         *change.Subscription
	id          mailstore.MailboxID
	uidValidity uint32
	readOnly    bool
	// list holds the announced messages, including those in gone.
	list uidList
	// gone are messages of list that were expunged and not announced yet,
	// ascending.
	gone []mailstore.UID
	// goneFrom is the value of modseq before the first message entered gone.
	goneFrom mailstore.ModSeq
	// next is the UIDNEXT up to which new messages are in list.
	next mailstore.UID
	// modseq is the state that list, gone and the announcements reflect.
	modseq mailstore.ModSeq
	// account is the account's modification sequence when modseq was read.
	account mailstore.ModSeq
	// mutedFrom is the value of modseq when NOTIFY suppressed a flag change; 0 if it
	// never did.
	mutedFrom mailstore.ModSeq
	// shown is the highest MODSEQ in a FETCH response since the last tagged response.
	// lowered is set if the client received a lower HIGHESTMODSEQ. finishCommand uses both.
	shown   mailstore.ModSeq
	lowered bool
	// limited is set while later commands of a pipeline are not answered. Changes after
	// ownUpTo, the session's latest answered one, are then held back.
	limited bool
	ownUpTo mailstore.ModSeq
	// saidFlags is set if unsolicited flags were sent since the last tagged response.
	saidFlags bool
	// sentFlags holds the flags that the FETCH commands of the current pipeline have sent with \Seen.
	sentFlags map[mailstore.UID]sentFlags
	// keywords are those in the FLAGS response, sorted.
	keywords []string
	// recentFrom is the first UID that is \Recent in this session (RFC 3501
	// section 2.3.2).
	recentFrom mailstore.UID
	// saved is the result of the last SEARCH with SAVE (RFC 5182), as UIDs.
	saved mailstore.UIDSet
	// contexts are the searches with UPDATE (RFC 5267).
	contexts []*searchContext
	// reads follows the FETCH commands that read bodies.
	reads lookup.Sequence
}

func (b *view) countRecent() uint32 { return b.list.n - b.list.countBefore(b.recentFrom) }

func (b *view) isGone(u mailstore.UID) bool {
	_, ok := slices.BinarySearch(b.gone, u)
	return ok
}

// recordExpunged records vanished messages. A message that was never announced gets no
// EXPUNGE.
func (b *view) recordExpunged(rs mailstore.UIDSet) {
	n := len(b.gone)
	for _, r := range rs {
		b.list.each(r, func(u mailstore.UID) { b.gone = append(b.gone, u) })
	}
	if len(b.gone) > n {
		slices.Sort(b.gone)
		b.gone = slices.Compact(b.gone)
	}
}

// announce holds the options for announcing changes.
type announce struct {
	expunge bool // EXPUNGE may be sent now
	uid     bool // FETCH responses to what this session did have the UID, too
	omitUID bool // no FETCH response has the UID
	force   bool // look for changes even if nothing hinted at them
	// silent lists, ascending, the messages whose new flags the client asked not to
	// receive. Changes after silentTo come from other sessions and are sent.
	silent   []mailstore.UID
	silentTo mailstore.ModSeq
	// own are the messages of which this session has just changed the flags,
	// ascending, and ownSeq is the modification sequence of that.
	own    []mailstore.UID
	ownSeq mailstore.ModSeq
	// onSent is called for each message whose flags were sent.
	onSent func(mailstore.UID)
}

// mayHaveChanged reports whether the selected mailbox may have changed.
func (s *clientSession) mayHaveChanged() bool {
	if s.box.sub != nil {
		s.recordEvents(s.box.sub.Take())
	}
	select {
	case <-s.sub.C():
	default:
		if !s.signal {
			return s.stale
		}
	}
	s.signal = false
	evs := s.takeEvents()
	if s.box.sub == nil {
		s.recordEvents(evs)
	}
	return s.stale
}

// recordEvents notes which of the events of an account are about its selected mailbox.
func (s *clientSession) recordEvents(evs []mailstore.Event) {
	a := s.box.owner
	for _, ev := range evs {
		// An event without a mailbox is about the list of mailboxes: this one
		// may be gone.
		coversAccount := ev.Group == a.Group() && (ev.Account == 0 || ev.Account == a.ID())
		coversMailbox := ev.Mailbox == s.box.id || ev.Mailbox == 0
		if (ev.Reset && coversAccount) || coversMailbox {
			s.stale = true
			s.reset = s.reset || ev.Reset
		}
	}
}

// announceChanges sends the changes of the selected mailbox to the client.
func (s *clientSession) announceChanges(o announce) error {
	b := s.box
	if !o.force && s.notify.mutesSelected() {
		return nil
	}
	var n news
	mustLook := s.mayHaveChanged() || o.force
	mustWait := b.limited && (b.ownUpTo <= b.modseq || s.reset)
	if mustLook && !mustWait {
		var err error
		n, err = s.takeNews(&o)
		if b.limited && errors.Is(err, errBoxGone) {
			return nil // the last command of the pipeline ends the session
		}
		if err != nil {
			return err
		}
	}
	if o.expunge {
		s.reportGone()
	}
	return s.reportNews(&n, &o)
}

// takeNews reads the changes and records the expunged messages in the view. After an error the view
// is stale, so that the next announcement tries again.
func (s *clientSession) takeNews(o *announce) (news, error) {
	s.stale = false
	meter := s.budget.Meter(s.ctx)
	n, err := s.readNews(o)
	meter.Pay()
	if errors.Is(err, mailstore.ErrNoMailbox) || errors.Is(err, mailstore.ErrNoAccount) {
		err = errBoxGone
	}
	if err != nil {
		s.stale = true
		return news{}, err
	}
	s.reset = false
	b := s.box
	b.account = n.account
	if len(b.gone) == 0 {
		b.goneFrom = b.modseq
	}
	b.recordExpunged(n.Vanished)
	return n, nil
}

// reportNews announces new keywords, new messages and changed flags, and advances the view.
func (s *clientSession) reportNews(n *news, o *announce) error {
	b := s.box
	ch := &n.Changes
	if ch.HighestModSeq == 0 {
		return nil
	}
	if n.keywords != nil {
		s.reportKeywords(n.keywords)
	}
	exists := b.list.n
	changed := ch.Messages[:0]
	for i := range ch.Messages {
		m := ch.Messages[i]
		if m.UID >= b.next {
			if n.uids == nil {
				b.list.add(m.UID)
			}
			continue
		}
		changed = append(changed, m)
	}
	for _, u := range n.uids {
		if u >= b.next {
			b.list.add(u)
		}
	}
	first := b.next
	b.next = max(b.next, ch.UIDNext)
	modseq := b.modseq
	b.modseq = ch.HighestModSeq
	if b.list.n != exists {
		s.w.UntaggedNum(b.list.n, "EXISTS").CRLF()
		if !s.rev2 {
			s.w.UntaggedNum(b.countRecent(), "RECENT").CRLF()
			s.touchRecent(ch.RecentFrom)
		}
	}
	if !o.force && len(changed) > 0 && s.notify.mutesFlags() {
		// These changes are suppressed, so the client's state is incomplete.
		b.recordUnannounced(modseq)
		changed = nil
	}
	s.reportChangedFlags(changed, o)
	return s.reportUpdates(first)
}

// reportChangedFlags sends the flags of announced messages, which are in the order of their UIDs.
func (s *clientSession) reportChangedFlags(changed []mailstore.Message, o *announce) {
	b := s.box
	cur := cursor{list: &b.list}
	silent, own := o.silent, o.own
	for i := range changed {
		m := &changed[i]
		for len(silent) > 0 && silent[0] < m.UID {
			silent = silent[1:]
		}
		isSilent := len(silent) > 0 && silent[0] == m.UID && m.ModSeq <= o.silentTo
		seq := cur.seq(m.UID)
		if seq == 0 || b.isGone(m.UID) || (isSilent && !s.condStore) || s.hasSentFlags(m) {
			continue
		}
		for len(own) > 0 && own[0] < m.UID {
			own = own[1:]
		}
		asked := len(own) > 0 && own[0] == m.UID
		needsUID := o.uid || s.condStore || !asked // RFC 9051 section 7.5.2, RFC 5465 section 5.1
		s.reportFlags(seq, m, needsUID && !o.omitUID, isSilent)
		if o.onSent != nil {
			o.onSent(m.UID)
		}
	}
}

// news holds the changes to announce.
type news struct {
	lookup.Changes
	// account is the modification sequence of the account.
	account mailstore.ModSeq
	// uids lists all messages if the state was replaced.
	uids []mailstore.UID
	// keywords are those of the account, when one of them is new.
	keywords []string
}

// readNews reads the changes since the last announcement. It returns errBoxGone for
// changes that this session cannot announce.
func (s *clientSession) readNews(o *announce) (n news, err error) {
	b := s.box
	v := b.owner.Read()
	defer v.Close()
	// A closed account is served no further, though its rows and this
	// session's keys are still there (H2).
	n.account, err = v.HighestModSeq()
	if err != nil {
		return news{}, err
	}
	if b.limited {
		n.account = min(n.account, b.ownUpTo)
	}
	rights, err := s.readSelectedRights(v)
	if err != nil {
		return news{}, err
	}

	if err := s.readChanges(v, o, &n); err != nil {
		return news{}, err
	}
	if n.Reset {
		return news{}, errBoxGone
	}
	if s.reset {
		if err := b.readReplacedState(v, &n); err != nil {
			return news{}, err
		}
	}

	rightsChanged := rights != b.rights
	b.rights = rights
	if rightsChanged || b.hasNewKeyword(n.Messages) {
		n.keywords, err = s.keywordsOf(v, b.id)
		if err != nil {
			return news{}, err
		}
	}
	return n, nil
}

// readSelectedRights returns the user's rights on the selected mailbox, or errBoxGone if the user
// may no longer read it. RFC 4314 section 5.1.1 allows closing the connection then.
func (s *clientSession) readSelectedRights(v *lookup.View) (mailstore.Rights, error) {
	if !s.isShared(s.box.owner) {
		return mailstore.AllRights, nil
	}
	rights, err := v.Rights(s.box.id)
	if err != nil {
		return 0, err
	}
	if !rights.Has(mailstore.RightRead) {
		return 0, errBoxGone
	}
	return rights, nil
}

// readReplacedState sets n.uids and n.Vanished by comparing all messages with the view.
func (b *view) readReplacedState(v *lookup.View, n *news) error {
	box, err := v.Mailbox(b.id)
	if err != nil {
		return err
	}
	n.uids, err = v.UIDs(b.id)
	if err != nil {
		return err
	}
	missing, ok := b.compareAfterInstall(n.uids, n.UIDNext)
	if !ok || box.UIDValidity != b.uidValidity {
		return errBoxGone
	}
	n.Vanished = missing
	return nil
}

// hasNewKeyword reports whether one of the messages has a keyword that was not announced.
func (b *view) hasNewKeyword(messages []mailstore.Message) bool {
	for i := range messages {
		if !b.knowsKeywords(messages[i].Keywords) {
			return true
		}
	}
	return false
}

// readChanges fills in n.Changes. It reads no more rows than it must.
func (s *clientSession) readChanges(v *lookup.View, o *announce, n *news) (err error) {
	b := s.box
	if s.onlyOwn(o, n.account) {
		n.HighestModSeq, n.UIDNext = o.ownSeq, b.next
		n.Messages = make([]mailstore.Message, 0, len(o.own))
		own := mailstore.UIDSetOf(o.own)
		err = v.Messages(b.id, own, func(m *mailstore.Message) error {
			if m.ModSeq == o.ownSeq {
				n.Messages = append(n.Messages, *m)
			}
			return nil
		})
	} else if b.limited {
		n.Changes, err = v.ChangesUpTo(b.id, b.modseq, b.ownUpTo, b.next)
	} else {
		n.Changes, err = v.Changes(b.id, b.modseq)
	}
	return err
}

// keywordsOf returns the keywords to announce for a mailbox.
func (s *clientSession) keywordsOf(v *lookup.View, box mailstore.MailboxID) (words []string, err error) {
	if s.isShared(s.box.owner) {
		words, err = keywordsIn(v, box)
	} else {
		words, err = v.Keywords()
	}
	if words == nil {
		words = []string{} // an empty list is announced too
	}
	return words, err
}

// onlyOwn reports whether a small change by this session is the account's only change
// between the last read and now. If so, only the rows of those messages must be read.
func (s *clientSession) onlyOwn(o *announce, now mailstore.ModSeq) bool {
	return len(o.own) > 0 && len(o.own) <= 16 && o.ownSeq == now && s.box.account+1 == now && !s.reset
}

// touchRecent makes the announced messages no longer \Recent for other sessions, unless the stored
// mark is past them. It does not wait for the commit of that replicated mark (H23).
func (s *clientSession) touchRecent(stored mailstore.UID) {
	if b := s.box; !b.readOnly && b.next > stored {
		s.srv.config().Commit.TouchRecent(b.owner, b.id, b.next)
	}
}

// reportGone announces the expunged messages.
func (s *clientSession) reportGone() {
	b := s.box
	if len(b.gone) == 0 {
		return
	}
	s.reportRemoved()
	if s.qresync || s.uidonly {
		// RFC 7162 section 3.2.10.2, RFC 9586 section 3.3.
		rs := mailstore.UIDSetOf(b.gone)
		s.reportVanished(false, rs)
	} else {
		// Go backwards, so the client's sequence numbers stay valid.
		for _, u := range slices.Backward(b.gone) {
			s.w.UntaggedNum(b.list.seq(u), "EXPUNGE").CRLF()
		}
	}
	recent := b.countRecent()
	b.list.remove(b.gone)
	b.gone = nil
	if !s.rev2 && b.countRecent() != recent {
		// KMail 26.08 fetches new mail only if EXISTS or RECENT differs from the last such response.
		s.w.UntaggedNum(b.countRecent(), "RECENT").CRLF()
	}
}

// reportFlags writes a FETCH response with the flags of a message. With modseq
// alone the flags are left out (RFC 7162 section 3.1.3 on .SILENT).
func (s *clientSession) reportFlags(seq uint32, m *mailstore.Message, uid, modseqOnly bool) {
	delete(s.box.sentFlags, m.UID)
	out := s.beginFetch(s.w.Buf(), seq, m.UID)
	if uid && !s.uidonly {
		out = append(out, "UID "...)
		out = strconv.AppendUint(out, uint64(m.UID), 10)
		out = append(out, ' ')
	}
	if !modseqOnly {
		out = append(out, "FLAGS ("...)
		out = s.appendFlags(out, m.Flags, m)
		out = append(out, ')')
		s.box.saidFlags = true
	}
	if s.condStore {
		if !modseqOnly {
			out = append(out, ' ')
		}
		out = append(out, "MODSEQ ("...)
		out = strconv.AppendUint(out, uint64(m.ModSeq), 10)
		out = append(out, ')')
		s.box.shown = max(s.box.shown, m.ModSeq)
	}
	s.w.SetBuf(append(out, ")\r\n"...))
}

// systemFlags are written in this order.
var systemFlags = []struct {
	bit  mailstore.Flags
	name goimap.Flag
}{
	{mailstore.FlagAnswered, goimap.FlagAnswered}, {mailstore.FlagFlagged, goimap.FlagFlagged},
	{mailstore.FlagDeleted, goimap.FlagDeleted}, {mailstore.FlagSeen, goimap.FlagSeen}, {mailstore.FlagDraft, goimap.FlagDraft},
}

// flagTexts holds each combination of system flags as it is written.
var flagTexts = func() (t [mailstore.AllFlags + 1]string) {
	for f := range t {
		for _, sys := range systemFlags {
			if mailstore.Flags(f)&sys.bit != 0 {
				if t[f] != "" {
					t[f] += " "
				}
				t[f] += string(sys.name)
			}
		}
	}
	return t
}()

// appendFlags appends system flags, and the keywords and \Recent of a message, without parentheses.
func (s *clientSession) appendFlags(out []byte, flags mailstore.Flags, m *mailstore.Message) []byte {
	n := len(out)
	out = append(out, flagTexts[flags&mailstore.AllFlags]...)
	for _, k := range m.Keywords {
		if len(out) > n {
			out = append(out, ' ')
		}
		out = append(out, k...)
	}
	if !s.rev2 && m.UID >= s.box.recentFrom {
		if len(out) > n {
			out = append(out, ' ')
		}
		out = append(out, `\Recent`...)
	}
	return out
}

// resolveSet resolves a set to the UID ranges of announced messages, after the earlier
// commands on which it depends. missing is set if a message named by sequence number was
// expunged.
func (c *call) resolveSet(set imapwire.NumSet) (uids mailstore.UIDSet, missing bool, err error) {
	uids, missing, err = c.pickMessages(set)
	p := c.s.pipeline
	if p == nil {
		return uids, missing, err
	}
	if err == nil && !p.affectsSet(c, set, uids) {
		return uids, missing, nil
	}
	// After the earlier commands, even a set that was refused may be valid.
	if err := c.s.finishPipeline(); err != nil {
		return nil, false, err
	}
	return c.pickMessages(set)
}

// pickMessages resolves a set in the view as it is.
func (c *call) pickMessages(set imapwire.NumSet) (uids mailstore.UIDSet, missing bool, err error) {
	b := c.s.box
	switch {
	case set.Saved:
		return b.clipToKnown(b.saved), false, nil
	case c.isUIDCommand():
		return b.pickUIDs(set), false, nil
	}
	for _, r := range set.Resolve(b.list.n) {
		// RFC 9051 section 9, seq-number.
		if r.Last > b.list.n {
			return nil, false, bad("No message has that sequence number")
		}
		uids = append(uids, mailstore.Range{First: b.list.at(r.First), Last: b.list.at(r.Last)})
	}
	for _, u := range b.gone {
		if uids.Contains(u) {
			return uids, true, nil
		}
	}
	return uids, false, nil
}

// pickUIDs resolves a set of UIDs. Messages that were not announced yet are
// not in it.
func (b *view) pickUIDs(set imapwire.NumSet) mailstore.UIDSet {
	last := b.list.last()
	var uids mailstore.UIDSet
	for _, r := range set.Resolve(uint32(last)) {
		f := mailstore.UID(r.First)
		l := min(mailstore.UID(r.Last), last)
		if f <= l {
			uids = append(uids, mailstore.Range{First: f, Last: l})
		}
	}
	return uids
}

// clipToKnown cuts ranges down to what the client knows.
func (b *view) clipToKnown(rs mailstore.UIDSet) mailstore.UIDSet {
	last := b.list.last()
	var out mailstore.UIDSet
	for _, r := range rs {
		r.Last = min(r.Last, last)
		if r.First <= r.Last {
			out = append(out, r)
		}
	}
	return out
}

// countKnown returns how many messages the client knows in ranges.
func (b *view) countKnown(rs mailstore.UIDSet) int {
	n := 0
	for _, r := range rs {
		n += int(b.list.count(r))
	}
	return n
}

// numRanges makes wire ranges of ascending UIDs.
func numRanges(uids []mailstore.UID) []imapwire.NumRange {
	var b imapwire.SetBuilder
	for _, u := range uids {
		b.Add(uint32(u))
	}
	return b.Ranges
}
