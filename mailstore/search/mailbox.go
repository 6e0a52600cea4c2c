package search

import (
	"bytes"
	"context"
	"math"
	"slices"

	"altmail.se/altmail/mailstore"
)

// Mailbox is a mailbox that is searched.
type Mailbox struct {
	ID mailstore.MailboxID
	// Validity and Generation stay the same for as long as each UID means the same content.
	Validity   uint32
	Generation uint64
	Messages   int
	Next       mailstore.UID // UIDNEXT
	List       Lister
}

// Lister calls fn for the messages of a mailbox above a UID, in ascending order and with no view of the
// state open.
type Lister func(after mailstore.UID, fn func(mailstore.UID, mailstore.ContentID) error) error

// MinNarrowed is the number of messages from which Narrow is worth its listing.
const MinNarrowed = 1000

const (
	// maxUnlisted is how many UIDs may be assigned in a mailbox before its listing is extended.
	maxUnlisted = 256
	// listedPerDocument bounds the listings of an account by the size of its index.
	listedPerDocument = 2
	// visitsPerHit is about how many messages are visited in order in the time that one is looked up.
	visitsPerHit = 8
)

// listing leads from contents to their UIDs in one mailbox. Messages only arrive above all others, and
// the caller notices those that are gone, so a listing never becomes wrong. It is not changed once it is
// kept.
type listing struct {
	validity   uint32
	generation uint64
	last       mailstore.UID   // the highest UID that is listed
	next       mailstore.UID   // UIDNEXT when messages were last added; 0 before
	messages   []listedMessage // by content
	// unknown has the messages whose text is not in the segments of the given version.
	unknown []mailstore.UID
	version uint64
}

type listedMessage struct {
	content mailstore.ContentID
	uid     mailstore.UID
}

func compareContents(x, y mailstore.ContentID) int { return bytes.Compare(x[:], y[:]) }

// Narrow returns UIDs outside of which no message of a mailbox has the text. It returns false if those
// are not much fewer than all. See Match for tick. The only error is the context's.
func (q *Query) Narrow(ctx context.Context, box *Mailbox, tick func()) (uids mailstore.UIDSet, ok bool, err error) {
	err = q.runLookup(ctx, tick, func(l *lookup) error {
		if !l.canKeepListing(box) {
			return nil
		}
		contents, few, err := l.listPossibleContents(box.Messages / visitsPerHit)
		if err != nil || !few {
			return err
		}
		list, err := l.findListing(box)
		if err != nil {
			return err
		}
		uids = list.findUIDs(contents, l.reader.pace)
		ok = true
		return nil
	})
	return uids, ok, err
}

// listPossibleContents returns the indexed contents that have the needle or may have it. few is false if
// there are more than limit, or if a segment is damaged or none exists.
func (l *lookup) listPossibleContents(limit int) (contents []mailstore.ContentID, few bool, err error) {
	for seg, s := range l.segs {
		res, err := l.findResult(seg)
		if err != nil {
			return nil, false, l.dropIfDamaged(seg, err)
		}
		docs := res.listPossible()
		if len(contents)+docs.countMembers() > limit {
			return nil, false, nil
		}
		for doc := range docs.listMembers() {
			if doc >= len(s.footer.docs) {
				return nil, false, l.dropIfDamaged(seg, damagedError("the places of a word"))
			}
			contents = append(contents, s.footer.docs[doc].id)
		}
	}
	return contents, len(l.segs) > 0, nil
}

// findUIDs returns the UIDs of some contents, of the unknown messages, and of all that are not listed.
func (list *listing) findUIDs(contents []mailstore.ContentID, pace *pacer) mailstore.UIDSet {
	uids := slices.Clone(list.unknown)
	for _, id := range contents {
		i, _ := slices.BinarySearchFunc(list.messages, id, func(m listedMessage, id mailstore.ContentID) int {
			return compareContents(m.content, id)
		})
		for ; i < len(list.messages) && list.messages[i].content == id; i++ {
			uids = append(uids, list.messages[i].uid)
		}
		pace.countStep()
	}
	slices.Sort(uids)
	set := mailstore.UIDSetOf(slices.Compact(uids))
	if list.last == math.MaxUint32 {
		return set
	}
	return set.AddRange(mailstore.Range{First: list.last + 1, Last: math.MaxUint32})
}

// canKeepListing reports whether the account's bound has room for a mailbox's listing. A mailbox that is
// larger consists mostly of copies or of unindexed messages.
func (l *lookup) canKeepListing(box *Mailbox) bool {
	return box.Messages <= listedPerDocument*countDocuments(l.segs)
}

// findListing returns a mailbox's listing for the segments of the lookup.
func (l *lookup) findListing(box *Mailbox) (*listing, error) {
	list := listing{validity: box.Validity, generation: box.Generation}
	if kept := l.account.findKeptListing(box.ID); kept != nil && kept.isUsableFor(box) {
		list = *kept
	}
	isShort := list.next == 0 || box.Next-list.next > maxUnlisted
	if !isShort && list.version == l.version {
		return &list, nil
	}
	if isShort {
		if err := list.addNewMessages(box, l.reader.pace); err != nil {
			return nil, err
		}
	}
	list.unknown = l.listUnknown(list.messages)
	list.version = l.version
	l.account.keepListing(box.ID, &list)
	return &list, nil
}

// isUsableFor reports whether the listing is true for a mailbox, and not mostly of messages that are gone.
func (list *listing) isUsableFor(box *Mailbox) bool {
	isSame := list.validity == box.Validity && list.generation == box.Generation && list.next <= box.Next
	return isSame && len(list.messages) <= 2*box.Messages
}

// addNewMessages replaces list.messages by a copy that also has the messages above list.last.
func (list *listing) addNewMessages(box *Mailbox, pace *pacer) error {
	messages := make([]listedMessage, 0, max(box.Messages, len(list.messages)))
	messages = append(messages, list.messages...)
	err := box.List(list.last, func(uid mailstore.UID, content mailstore.ContentID) error {
		messages = append(messages, listedMessage{content: content, uid: uid})
		list.last = uid
		pace.countStep()
		return nil
	})
	if err != nil {
		return err
	}
	list.next = box.Next
	slices.SortFunc(messages, func(x, y listedMessage) int {
		pace.countStep()
		return compareContents(x.content, y.content)
	})
	list.messages = messages
	return nil
}

// listUnknown returns the ascending UIDs of the messages whose text is in no segment.
func (l *lookup) listUnknown(messages []listedMessage) []mailstore.UID {
	var unknown []mailstore.UID
	locator := documentLocator{segs: l.segs}
	for _, m := range messages {
		seg, doc, ok := locator.findDocument(m.content)
		if !ok || l.segs[seg].footer.docs[doc].unknown {
			unknown = append(unknown, m.uid)
		}
		l.reader.pace.countStep()
	}
	slices.Sort(unknown)
	return unknown
}

func (a *account) findKeptListing(id mailstore.MailboxID) *listing {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.listings[id]
}

// keepListing keeps a listing, unless the segments have changed meanwhile. It drops others to make room.
func (a *account) keepListing(id mailstore.MailboxID, list *listing) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.listings, id)
	room := listedPerDocument*countDocuments(a.segs) - len(list.messages)
	if list.version != a.version || room < 0 {
		return
	}
	for otherID, other := range a.listings {
		if len(other.messages) > room {
			delete(a.listings, otherID)
			continue
		}
		room -= len(other.messages)
	}
	if a.listings == nil {
		a.listings = map[mailstore.MailboxID]*listing{}
	}
	a.listings[id] = list
}

// dropListings forgets the listings, which may name deleted messages. Deleted mail must be erased
// in time (P6).
func (a *account) dropListings() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.listings = nil
	a.version++
}
