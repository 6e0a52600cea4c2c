package imap

import (
	"maps"
	"slices"
	"strings"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
)

// parentName returns the name above another; "" if there is none.
func parentName(name string) string {
	if at := strings.LastIndexByte(name, '/'); at > 0 {
		return name[:at]
	}
	return ""
}

// nameNews compares the names that a client knows with the current ones (RFC 5465
// sections 5.4 and 5.5).
type nameNews struct {
	s      *clientSession
	n      *notify
	own    map[string]struct{}
	byName map[string]*node
	there  map[mailstore.MailboxID]*node
	// names holds the client's mailbox names after the responses sent so far.
	names    map[mailstore.MailboxID]string
	holders  map[string]mailstore.MailboxID // the same by name
	affected map[string]struct{}            // names whose current state must be sent
}

// compareNames reports which mailboxes were made, deleted, renamed, subscribed and
// unsubscribed.
func (s *clientSession) compareNames(nodes []*node) {
	n := s.notify
	own := n.ownNames
	n.ownNames = map[string]struct{}{}
	if n.events&(imapwire.NotifyName|imapwire.NotifySubscription) == 0 {
		return
	}
	c := nameNews{
		s:        s,
		n:        n,
		own:      own,
		byName:   make(map[string]*node, len(nodes)),
		there:    make(map[mailstore.MailboxID]*node, len(nodes)),
		names:    make(map[mailstore.MailboxID]string, len(n.boxes)),
		holders:  make(map[string]mailstore.MailboxID, len(n.boxes)),
		affected: map[string]struct{}{},
	}
	for _, node := range nodes {
		c.byName[node.name] = node
		if node.box != nil {
			c.there[node.box.ID] = node
		}
	}
	for id, old := range n.boxes {
		c.names[id], c.holders[old.name] = old.name, id
	}
	if n.events&imapwire.NotifyName != 0 {
		// Renames come first, because another mailbox may now use an old name.
		c.reportRenamed()
		c.markCreatedAndDeleted()
	}
	if n.events&imapwire.NotifySubscription != 0 {
		c.reportSubscriptions(nodes)
	}
	for _, name := range slices.SortedFunc(maps.Keys(c.affected), compareByName) {
		c.reportName(name, "")
	}
}

func compareByName(a, b string) int { return strings.Compare(sortKey(a), sortKey(b)) }

// isRequested reports whether the client asked for this event on this name.
func (c *nameNews) isRequested(name string, what imapwire.NotifyEvents) bool {
	node := c.byName[name]
	return c.n.eventsFor(name, node != nil && node.subscribed)&what != 0
}

func (c *nameNews) markAffected(name string, what imapwire.NotifyEvents) {
	if _, mine := c.own[name]; !mine && name != "" && c.isRequested(name, what) {
		c.affected[name] = struct{}{}
	}
}

// reportName writes a LIST response, with the old name of a mailbox that was renamed.
func (c *nameNews) reportName(name, oldName string) {
	at := c.byName[name]
	if at == nil {
		at = &node{name: name}
	}
	c.s.writeListHead("LIST", at, &imapwire.List{Extended: true, ReturnSubscribed: true})
	c.s.oldName(oldName)
	c.s.w.CRLF()
}

// oldName ends a LIST response with the name that a mailbox had, or that a client
// gave it (RFC 9051 section 6.3.9.7).
func (s *clientSession) oldName(name string) {
	if name != "" {
		s.w.Raw(` ("OLDNAME" (`).Mailbox(name).Raw("))")
	}
}

// renamedMailboxes returns the mailboxes that the client knows by an old name, superiors first.
func (c *nameNews) renamedMailboxes() (ids []mailstore.MailboxID) {
	for id := range c.names {
		if c.isRenamed(id) {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, func(a, b mailstore.MailboxID) int { return compareByName(c.names[a], c.names[b]) })
	return ids
}

func (c *nameNews) isRenamed(id mailstore.MailboxID) bool {
	node, name := c.there[id], c.names[id]
	return name != "" && node != nil && node.name != name
}

// reportRenamed sends renames in an order that a client can replay. A client moves
// inferiors along with a name, so no mailbox may move to or below a name that another
// has yet to leave.
func (c *nameNews) reportRenamed() {
	for ids := c.renamedMailboxes(); len(ids) > 0; ids = c.renamedMailboxes() {
		moved := false
		for _, id := range ids {
			if c.isRenamed(id) && c.isTargetFree(id) {
				c.reportRename(id)
				moved = true
			}
		}
		if !moved {
			// The names form a cycle, which no order of renames can express.
			c.markAffected(c.names[ids[0]], imapwire.NotifyName)
			c.reportAsCreated(ids[0])
		}
	}
}

// isTargetFree reports whether no mailbox has yet to leave this one's new name or a superior
// of it.
func (c *nameNews) isTargetFree(id mailstore.MailboxID) bool {
	for up := c.there[id].name; up != ""; up = parentName(up) {
		if other, reserved := c.holders[up]; reserved && other != id && c.isRenamed(other) {
			return false
		}
	}
	return true
}

// reportAsCreated causes a mailbox to be reported as newly created.
func (c *nameNews) reportAsCreated(id mailstore.MailboxID) {
	c.n.left[c.names[id]] = struct{}{} // the client still has its counts under this name
	c.releaseName(id)
	delete(c.names, id)
	delete(c.n.boxes, id)
	c.n.left[c.there[id].name] = struct{}{}
}

// reportRename reports one rename, unless the client did it itself or does not want to know.
func (c *nameNews) reportRename(id mailstore.MailboxID) {
	name, old := c.there[id].name, c.names[id]
	_, mine := c.own[name]
	if !mine {
		if !c.isRequested(name, imapwire.NotifyName) && c.n.eventsFor(old, false)&imapwire.NotifyName == 0 {
			c.releaseName(id)
			c.recordName(id, name)
			return
		}
		c.reportName(name, old)
	}
	along := map[mailstore.MailboxID]string{}
	for other, at := range c.names {
		if below, ok := strings.CutPrefix(at, old); ok && (below == "" || below[0] == '/') {
			along[other] = name + below
			c.releaseName(other)
		}
	}
	for other, to := range along {
		c.recordName(other, to)
	}
}

// releaseName records that a mailbox has lost its name.
func (c *nameNews) releaseName(id mailstore.MailboxID) {
	if name := c.names[id]; c.holders[name] == id {
		delete(c.holders, name)
	}
}

// recordName records the client's new name for a mailbox. The client loses any other mailbox
// of that name.
func (c *nameNews) recordName(id mailstore.MailboxID, name string) {
	if other, reserved := c.holders[name]; reserved && c.there[other] != nil {
		c.reportAsCreated(other)
	}
	c.names[id], c.holders[name] = name, id
}

// markCreatedAndDeleted finds names that got or lost a mailbox. Those above them may
// have other attributes now.
func (c *nameNews) markCreatedAndDeleted() {
	for id, node := range c.there {
		if _, known := c.names[id]; !known {
			c.markAffected(node.name, imapwire.NotifyName)
			c.markAffected(parentName(node.name), imapwire.NotifyName)
		}
	}
	for id, name := range c.names {
		if c.there[id] == nil {
			c.markAffected(name, imapwire.NotifyName)
			c.markAffected(parentName(name), imapwire.NotifyName)
		}
	}
}

func (c *nameNews) reportSubscriptions(nodes []*node) {
	for _, node := range nodes {
		if _, was := c.n.subs[node.name]; was != node.subscribed {
			c.markAffected(node.name, imapwire.NotifySubscription)
		}
	}
	for name := range c.n.subs {
		if c.byName[name] == nil {
			c.markAffected(name, imapwire.NotifySubscription)
		}
	}
}
