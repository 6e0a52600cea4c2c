package imap

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
)

// notify holds a client's NOTIFY settings (RFC 5465) and the last reported state of
// the unselected mailboxes. The feed hints where to look, and the client receives the
// differences.
type notify struct {
	groups []imapwire.NotifyGroup // except the group for the selected mailbox
	events imapwire.NotifyEvents  // the union over groups

	selected imapwire.NotifyEvents
	delayed  bool // SELECTED-DELAYED
	atts     []imapwire.FetchAtt

	boxes map[mailstore.MailboxID]watched
	// left holds the names of deleted or renamed mailboxes; the next mailbox with such a
	// name has different UIDs. It is bounded like the watched mailboxes.
	left map[string]struct{}
	subs map[string]struct{}
	// metadata holds the watched annotations, by mailbox; 0 is the account.
	metadata map[mailstore.MailboxID]noted

	pending map[mailstore.MailboxID]struct{}
	list    bool // the list of mailboxes or subscriptions
	all     bool // everything is to be compared

	// The session's own changes cause no notification: messages it added to the selected
	// mailbox, and names it changed.
	mine     mailstore.UIDSet
	ownNames map[string]struct{}
}

func newNotify() *notify {
	return &notify{
		pending:  map[mailstore.MailboxID]struct{}{},
		left:     map[string]struct{}{},
		ownNames: map[string]struct{}{},
	}
}

// watched is the last reported state of a mailbox.
type watched struct {
	name           string
	next           mailstore.UID
	modseq         mailstore.ModSeq
	exists, unseen uint32
	// anew is set if the mailbox replaced another of the same name, so its UIDs differ.
	anew bool
}

func newWatched(m *mailstore.Mailbox) watched {
	return watched{name: m.Name, next: m.UIDNext, modseq: m.HighestModSeq, exists: m.Exists, unseen: m.Unseen}
}

const (
	// maxPending bounds the changed mailboxes that are tracked individually.
	maxPending = 500
	// maxMine bounds the record of messages that the session added itself.
	maxMine = 100
)

// badEvent lists the supported events (section 3.1).
const badEvent = codeBadEvent + " (MessageNew MessageExpunge FlagChange MailboxName SubscriptionChange MailboxMetadataChange ServerMetadataChange)"

// cmdNotify implements RFC 5465 section 3.1.
func cmdNotify(c *call) error {
	q := c.args.Notify()
	if err := c.args.End(); err != nil {
		return err
	}
	n := newNotify()
	for _, g := range q.Groups {
		if q.Unknown {
			return no(badEvent, "Unsupported event")
		}
		if g.Filter == imapwire.NotifySelected || g.Filter == imapwire.NotifySelectedDelayed {
			n.selected = g.Events
			n.delayed = g.Filter == imapwire.NotifySelectedDelayed
			n.atts = withoutSeen(g.Atts)
			continue
		}
		n.groups = append(n.groups, g)
		n.events |= g.Events
	}
	if _, err := c.sync(); err != nil {
		return err
	}
	s := c.s
	old := s.notify
	s.notify = nil
	if s.box != nil && len(q.Groups) > 0 {
		// NOTIFY implies a NOOP.
		if err := s.announceChanges(announce{expunge: true, uid: c.isUIDCommand(), force: true}); err != nil {
			s.notify = old
			return err
		}
	}
	// Later changes are compared with the state read now.
	s.notify = n
	if err := c.beginNotify(q.Status); err != nil {
		s.notify = old
		if old != nil {
			old.all = true // the new settings consumed its events
		}
		return err
	}
	return nil
}

// beginNotify records the baseline state and, if status is set, sends it.
func (c *call) beginNotify(status bool) error {
	s := c.s
	n := s.notify
	if n.events == 0 {
		return nil
	}
	nodes, err := c.buildHierarchy(nil)
	if err != nil {
		return err
	}
	n.boxes, n.subs = n.takeBaseline(nodes)
	if len(n.boxes) > s.srv.config().Limits.Watched {
		return no(codeNotificationOverflow, "Too many mailboxes to watch")
	}
	if err := n.noteMetadata(s.account, nodes); err != nil {
		return err
	}
	if !status {
		return nil
	}

	for _, node := range nodes {
		if node.box == nil || s.isSelected(s.account, node.box.ID) {
			continue
		}
		var items []imapwire.StatusItem
		ev := n.eventsFor(node.name, node.subscribed)
		if ev&imapwire.NotifyMessages != 0 {
			items = append(items, imapwire.StatusMessages, imapwire.StatusUIDNext, imapwire.StatusUIDValidity)
		}
		if ev&imapwire.NotifyFlags != 0 {
			items = append(items, imapwire.StatusHighestModSeq)
		}
		if len(items) > 0 {
			s.writeStatusItems(s.account, node.box, items, 0)
		}
	}
	return nil
}

// eventsFor returns the events to report for an unselected mailbox.
func (n *notify) eventsFor(name string, subscribed bool) (ev imapwire.NotifyEvents) {
	for i := range n.groups {
		if g := &n.groups[i]; groupMatches(g, name, subscribed) {
			ev |= g.Events
		}
	}
	return ev
}

// takeBaseline returns the baseline for later comparisons.
func (n *notify) takeBaseline(nodes []*node) (map[mailstore.MailboxID]watched, map[string]struct{}) {
	boxes := make(map[mailstore.MailboxID]watched)
	subs := map[string]struct{}(nil)
	if n.events&imapwire.NotifySubscription != 0 {
		subs = make(map[string]struct{})
	}
	for _, node := range nodes {
		// MailboxName tracks all mailboxes, because any may be renamed to a watched name.
		if node.box != nil && (n.events&imapwire.NotifyName != 0 || n.eventsFor(node.name, node.subscribed) != 0) {
			boxes[node.box.ID] = newWatched(node.box)
		}
		if node.subscribed && subs != nil {
			subs[node.name] = struct{}{}
		}
	}
	return boxes, subs
}

// recordHints remembers where to look.
func (n *notify) recordHints(evs []mailstore.Event) {
	for i := range evs {
		switch ev := &evs[i]; {
		case ev.Reset:
			n.all = true
		case ev.Mailbox == 0:
			n.list = true
		case len(n.pending) < maxPending:
			n.pending[ev.Mailbox] = struct{}{}
		default:
			n.all = true
		}
	}
}

// takeEvents returns what the feed hinted at.
func (s *clientSession) takeEvents() []mailstore.Event {
	evs := s.sub.Take()
	if s.notify != nil {
		s.notify.recordHints(evs)
	}
	return evs
}

// recordOwnNames notes that this session changed names.
func (n *notify) recordOwnNames(names ...string) {
	if n == nil {
		return
	}
	for _, name := range names {
		n.ownNames[name] = struct{}{}
	}
}

// mutesSelected reports whether all changes by others to the selected mailbox are suppressed.
func (n *notify) mutesSelected() bool { return n != nil && n.selected == 0 }

// mutesFlags reports whether FlagChange is suppressed.
func (n *notify) mutesFlags() bool { return n != nil && n.selected&imapwire.NotifyFlags == 0 }

// reportAll sends all pending updates. It sends EXPUNGE only if expunge is set.
func (s *clientSession) reportAll(expunge bool) error {
	n := s.notify
	switch {
	case s.box == nil:
		s.signal = false
		s.takeEvents()
	case n.mutesSelected():
		s.mayHaveChanged()
	default:
		if err := s.announceChanges(announce{expunge: expunge, uid: true}); err != nil {
			return err
		}
	}
	return s.reportElsewhere()
}

// reportElsewhere sends the updates for unselected mailboxes.
func (s *clientSession) reportElsewhere() error {
	n := s.notify
	if !n.list && !n.all && len(n.pending) == 0 {
		return nil
	}
	pending, all := n.pending, n.all
	n.pending = map[mailstore.MailboxID]struct{}{}
	n.all = false
	list := n.list || all
	n.list = false
	if n.events == 0 {
		return nil
	}
	err := s.reportMailboxChanges(pending, list, all)
	if err == nil || isFatal(err) {
		return err
	}
	// The next event repeats the comparison.
	s.srv.log.Warn("imap: could not read mailbox changes for NOTIFY", "err", err)
	n.all = true
	return nil
}

// reportMailboxChanges compares the pending mailboxes with what the client knows. If list is set
// it first compares the names, and if all is set every watched mailbox counts as pending.
func (s *clientSession) reportMailboxChanges(pending map[mailstore.MailboxID]struct{}, list, all bool) error {
	n := s.notify
	if list {
		nodes, err := (&call{s: s, ctx: s.ctx}).buildHierarchy(nil)
		if err != nil {
			return err
		}
		s.compareNames(nodes)
		limit := s.srv.config().Limits.Watched
		n.updateWatched(nodes, pending, limit)
		if len(n.boxes) > limit {
			s.notify = newNotify()
			s.w.Status("*", goimap.StatusResponseTypeOK, codeNotificationOverflow, "Too many mailboxes to watch: NOTIFY is off")
			return s.w.Err()
		}
	}
	if all {
		pending = make(map[mailstore.MailboxID]struct{}, len(n.boxes))
		for id := range n.boxes {
			pending[id] = struct{}{}
		}
	}
	if list {
		// Hints for account annotations name no mailbox.
		if err := s.compareMetadata(0, "", false); err != nil {
			return err
		}
	}
	if n.events&(imapwire.NotifyMessageEvents|imapwire.NotifyMetadata) == 0 {
		return nil
	}
	for _, id := range slices.Sorted(maps.Keys(pending)) {
		if err := s.reportMailboxChange(id); err != nil {
			return err
		}
	}
	return s.w.Err()
}

// reportMailboxChange reports the changes of one mailbox, if it is watched.
func (s *clientSession) reportMailboxChange(id mailstore.MailboxID) error {
	n := s.notify
	old, ok := n.boxes[id]
	if !ok {
		return nil
	}
	box, err := s.account.MailboxByID(id)
	if errors.Is(err, mailstore.ErrNoMailbox) {
		return nil // its name is compared when the list is
	}
	if err != nil {
		return err
	}
	if box.Name != old.name {
		// The mailbox was just renamed. Report the new name first.
		n.pending[id] = struct{}{}
		return nil
	}
	if err := s.compareMetadata(id, box.Name, box.Subscribed); err != nil {
		return err
	}
	n.boxes[id] = newWatched(&box)
	if !s.isSelected(s.account, id) {
		s.reportStatus(&box, &old)
	}
	return nil
}

// updateWatched makes the watched mailboxes and subscriptions those of nodes. It adds the new
// mailboxes that the client must hear of to pending. limit bounds the names in n.left.
func (n *notify) updateWatched(nodes []*node, pending map[mailstore.MailboxID]struct{}, limit int) {
	fresh, subs := n.takeBaseline(nodes)
	for id, w := range n.boxes {
		now, exists := fresh[id]
		hasLeftName := !exists || now.name != w.name
		if hasLeftName && len(n.left) < limit {
			n.left[w.name] = struct{}{}
		}
	}
	for id, w := range fresh {
		if old, ok := n.boxes[id]; ok {
			old.name = w.name
			fresh[id] = old
			continue
		}
		if _, anew := n.left[w.name]; anew || w.next > 1 {
			// Its existing messages count as new.
			fresh[id] = watched{name: w.name, next: 1, anew: anew}
			pending[id] = struct{}{}
			delete(n.left, w.name)
		}
	}
	maps.DeleteFunc(n.metadata, func(id mailstore.MailboxID, _ noted) bool {
		_, there := fresh[id]
		return id != 0 && !there
	})
	n.boxes, n.subs = fresh, subs
}

// reportStatus reports how a mailbox differs from what the client knows of it (sections
// 5.1 to 5.3).
func (s *clientSession) reportStatus(box *mailstore.Mailbox, old *watched) {
	ev := s.notify.eventsFor(box.Name, box.Subscribed)
	var items []imapwire.StatusItem
	if ev&imapwire.NotifyMessageEvents != 0 && old.anew {
		items = append(items, imapwire.StatusMessages, imapwire.StatusUIDNext, imapwire.StatusUIDValidity) // section 5.1
	}
	if ev&imapwire.NotifyMessages != 0 && (box.UIDNext != old.next || box.Exists != old.exists) {
		items = append(items, imapwire.StatusMessages, imapwire.StatusUIDNext)
		if s.condStore {
			items = append(items, imapwire.StatusHighestModSeq)
		}
	}
	if ev&imapwire.NotifyFlags != 0 && box.HighestModSeq != old.modseq {
		if s.condStore {
			items = append(items, imapwire.StatusHighestModSeq, imapwire.StatusUIDValidity)
		}
		if box.Unseen != old.unseen || old.anew {
			items = append(items, imapwire.StatusUIDValidity, imapwire.StatusUnseen)
		}
	}
	if len(items) > 0 {
		slices.Sort(items)
		s.writeStatusItems(s.account, box, slices.Compact(items), 0)
	}
}

// notifyUntilCommand sends notifications until a command arrives.
func (s *clientSession) notifyUntilCommand() error {
	lim := &s.srv.config().Limits
	timeout := time.NewTimer(lim.Idle)
	defer timeout.Stop()
	// Send no keepalives: a client outside IDLE does not expect them.
	for !s.rd.Buffered() {
		if err := s.reportAll(!s.notify.delayed); err != nil {
			return err
		}
		if err := s.w.Flush(); err != nil {
			return &connError{err}
		}
		if err := s.conn.SetReadDeadline(time.Time{}); err != nil {
			return &connError{err}
		}
		if err := s.link.Ending(); err != nil {
			return err
		}
		if err := s.awaitOnce(timeout.C); err != nil {
			return err
		}
	}
	return nil
}

// awaitOnce waits for the client or for news.
func (s *clientSession) awaitOnce(timeout <-chan time.Time) error {
	return s.watchInput(func(input <-chan struct{}) error { return s.notifyUntilInput(input, timeout) })
}

// notifyUntilInput sends updates until the client sends something or the wait must end.
func (s *clientSession) notifyUntilInput(input <-chan struct{}, timeout <-chan time.Time) error {
	for {
		select {
		case <-input:
			return nil
		case <-s.boxNews():
			if err := s.reportAll(!s.notify.delayed); err != nil {
				return err
			}
			if err := s.w.Flush(); err != nil {
				return &connError{err}
			}
		case <-s.sub.C():
			s.signal = true
			if err := s.reportAll(!s.notify.delayed); err != nil {
				return err
			}
			if err := s.w.Flush(); err != nil {
				return &connError{err}
			}
		case <-timeout:
			return errIdleOver
		case <-s.srv.conns.Closing():
			return errShutdown
		case <-s.ctx.Done():
			return &connError{s.ctx.Err()}
		}
	}
}

// groupMatches reports whether a group is about a mailbox.
func groupMatches(g *imapwire.NotifyGroup, name string, subscribed bool) bool {
	switch g.Filter {
	case imapwire.NotifyPersonal, imapwire.NotifyInboxes:
		// All are personal, and a filter may deliver to any (section 6.3).
		return true
	case imapwire.NotifySubscribed:
		return subscribed
	case imapwire.NotifySubtree:
		return slices.ContainsFunc(g.Mailboxes, func(top string) bool {
			rest, ok := strings.CutPrefix(name, top)
			return ok && (rest == "" || rest[0] == '/')
		})
	case imapwire.NotifyMailboxes:
		return slices.Contains(g.Mailboxes, name)
	}
	return false
}
