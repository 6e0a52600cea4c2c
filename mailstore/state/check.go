package state

import (
	"context"
	"encoding/binary"
	"math/bits"
	"slices"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/machine"
)

// Check reads a snapshot of the entire mail group and returns violations of these
// rules:
//
//  1. every row is in a known table and can be decoded;
//  2. the digest of all rows is the running digest;
//  3. a mailbox's counts and sizes are the sums over its messages;
//  4. UIDNEXT is above every UID, and the mailbox's HIGHESTMODSEQ not below any
//     message's MODSEQ nor above the account's;
//  5. the modification sequence index and the messages match one to one;
//  6. every content is shared by as many messages as its references say, every
//     message has its content, and both name the same thread and size;
//  7. every body has as many references as contents, handoffs and queue entries
//     name it, and no row stays without any;
//  8. the account's used quota, and its number of mailboxes, subscriptions and
//     keywords, are the sums;
//  9. every thread hash has as many references as contents carry it;
//  10. the name index and the mailboxes match one to one, and INBOX exists;
//  11. the keyword registry is dense, its index matches, and messages use only
//     registered keywords;
//  12. messages are in mailboxes that exist or are dying; a closed account has
//     rows only while it is dying;
//  13. vanished UIDs are below UIDNEXT and no message has one, and each
//     mailbox's log ascends;
//  14. remembered operations and their ages match one to one;
//  15. annotations are of mailboxes that exist, within their limits, and their
//     sums are right;
//  16. access lists are of mailboxes that exist, within their limits, and their
//     number is right;
//  17. imports are of mailboxes that exist, no UIDVALIDITY is that of two
//     mailboxes, and one that the account did not count itself is recorded;
//  18. a queue entry has a pending recipient and a key, a finished one has
//     neither, and the counters of senders and known recipients are the sums;
//  19. the versions of scripts and their texts match one to one, within the limits;
//  20. lessons have consecutive numbers, and only the oldest beyond the limit are gone;
//  21. remembered keys, their expiry index and their counts match;
//  22. hidden messages, their deletions, their index by content and their sums match,
//     and Purge is due no later than the oldest deletion expires;
//  23. events of the trace are within their limits, and none outlasts its account;
//  24. the number and the bytes of offloaded bodies are the sums;
//  25. each excerpt belongs to one offloaded body, and none that a body names is missing;
//  26. preserved messages have their folders, share no content, and match the sums.
//
// It holds one account's ids, and the ids of all bodies, in memory.
func (m *Mail) Check(ctx context.Context) ([]machine.Problem, error) {
	r := m.Read()
	c := &checker{m.Checker(ctx, &r.Snapshot)}
	bodies := make(map[mailstore.BodyID]uint64)
	return c.Run(
		func() error { return c.checkAccounts(r, bodies) },
		func() error { return c.checkQueue(r, bodies) },
		func() error { return c.checkBodies(r, bodies) },
		c.checkLessons,
		func() error { return c.checkTrace(r) },
		c.checkMarks,
		c.checkDue,
	)
}

// checker checks the rules of a mail group.
type checker struct{ *machine.Checker }

// account accumulates the totals of one account's rows.
type account struct {
	c        *checker
	r        *Reader
	row      AccountRow
	boxes    map[mailstore.MailboxID]*box
	dying    map[mailstore.MailboxID]bool // mailbox 0 stands for the account
	contents map[mailstore.ContentID]*sharing
	keywords map[uint16]bool
}

// hasMailbox reports whether a mailbox has a row. A deleted one may still have messages.
func (a *account) hasMailbox(id mailstore.MailboxID) bool {
	b := a.boxes[id]
	return b != nil && b.row.ID != 0
}

// box holds a mailbox's row and the totals of its messages.
type box struct {
	row     MailboxRow       // zero for a deleted mailbox
	sum     MailboxRow       // the counters that its messages give
	top     mailstore.UID    // the highest of its messages
	high    mailstore.ModSeq // the highest of its messages
	modseqs int              // the messages that it should have in tabModSeq
}

// sharing describes the messages that share a content.
type sharing struct {
	messages uint64
	thread   mailstore.ContentID
	size     uint32
}

// checkAccounts checks the rows of every account, and adds their references to bodies.
func (c *checker) checkAccounts(r *Reader, bodies map[mailstore.BodyID]uint64) error {
	ids := make(map[mailstore.AccountID]bool)
	err := r.Accounts(func(row *AccountRow) error {
		ids[row.ID] = true
		a := &account{
			c:        c,
			r:        r,
			row:      *row,
			boxes:    make(map[mailstore.MailboxID]*box),
			dying:    make(map[mailstore.MailboxID]bool),
			contents: make(map[mailstore.ContentID]*sharing),
			keywords: make(map[uint16]bool),
		}
		steps := []func() error{
			a.checkMailboxes,
			a.checkKeywords,
			a.checkMessages,
			a.checkHidden,
			a.checkPreserved,
			a.checkIndex,
			func() error { return a.checkContents(bodies) },
			a.checkVanished,
			a.checkMetadata,
			a.checkACLs,
			a.checkImports,
			a.checkScripts,
			a.checkTotals,
		}
		for _, step := range steps {
			if err := step(); err != nil {
				return err
			}
		}
		return c.Context.Err()
	})
	if err != nil {
		return err
	}
	return c.checkOwners(ids)
}

// accountTables are the tables whose keys begin with an account that must have a row.
var accountTables = []byte{
	tabMailbox, tabName, tabSub, tabKeyword, tabKeywordHash, tabMessage, tabContent, tabContentRefs,
	tabModSeq, tabVanished, tabThread, tabDying, tabMetadata, tabACL, tabImport, tabValidity,
	tabMemory, tabMemoryUse, tabScripts, tabScriptText, tabUndelete, tabDeletion, tabHidden, tabHiddenCopy,
	tabPreservation, tabPreservedFolder, tabPreserved, tabPreservedEvent,
}

// checkOwners checks that every row of accountTables belongs to one of the given accounts.
func (c *checker) checkOwners(ids map[mailstore.AccountID]bool) error {
	for _, tab := range accountTables {
		err := c.Scan(c.TableKey(nil, tab), func(k, _ []byte) error {
			owned := len(k) >= 8 && ids[mailstore.AccountID(binary.BigEndian.Uint64(k))]
			c.Want(12, owned, "a row of no account in table %#x", tab)
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// checkMailboxes collects the account's mailboxes and checks rule 10.
func (a *account) checkMailboxes() error {
	c, id := a.c, a.row.ID
	err := c.Scan(c.AccountKey(nil, tabDying, id), func(k, _ []byte) error {
		a.dying[mailstore.MailboxID(u32at(k))] = true
		return nil
	})
	if err != nil {
		return err
	}
	rows, err := a.r.Mailboxes(id)
	if err != nil {
		return err
	}
	for _, row := range rows {
		b := &box{row: row}
		a.boxes[row.ID] = b
		got, found, err := a.r.MailboxByName(id, row.Hash)
		if err != nil {
			return err
		}
		if a.row.Closed {
			continue
		}
		c.Want(10, found && got.ID == row.ID, "account %s: mailbox %d is not found by its name", id, row.ID)
	}
	names, err := c.Count(c.AccountKey(nil, tabName, id))
	if err != nil {
		return err
	}
	if !a.row.Closed {
		c.Want(10, names == len(rows), "account %s: %d names for %d mailboxes", id, names, len(rows))
		c.Want(10, a.boxes[Inbox] != nil, "account %s has no INBOX", id)
	}
	return nil
}

// checkKeywords collects the account's keywords and checks rule 11.
func (a *account) checkKeywords() error {
	c, id := a.c, a.row.ID
	rows, err := a.r.Keywords(id)
	if err != nil {
		return err
	}
	if a.row.Closed {
		return nil
	}
	for i, k := range rows {
		a.keywords[k.ID] = true
		c.Want(11, int(k.ID) == i, "account %s: keyword ids are not dense", id)
		found, err := c.Get(c.HashKey(nil, tabKeywordHash, id, k.Hash[:]), func(v []byte) error {
			d := machine.Decoder{Rest: v}
			if d.Uint32() != uint32(k.ID) {
				d.Fail()
			}
			return d.Done("keyword")
		})
		if err != nil {
			return err
		}
		c.Want(11, found, "account %s: keyword %d is not found by its hash", id, k.ID)
	}
	n, err := c.Count(c.AccountKey(nil, tabKeywordHash, id))
	if err != nil {
		return err
	}
	c.Want(11, n == len(rows), "account %s: %d keyword hashes for %d keywords", id, n, len(rows))
	c.Want(8, int(a.row.Keywords) == len(rows), "account %s: keyword count %d, has %d", id, a.row.Keywords, len(rows))
	return nil
}

// checkMessages counts the account's messages for their mailboxes and contents.
func (a *account) checkMessages() error {
	c, id := a.c, a.row.ID
	var row MessageRow
	return c.Scan(c.AccountKey(nil, tabMessage, id), func(k, v []byte) error {
		if len(k) != 8 {
			return machine.Corrupt("message key")
		}
		boxID := mailstore.MailboxID(u32at(k))
		row.UID = mailstore.UID(u32at(k[4:]))
		if err := row.decode(v); err != nil {
			c.Add(1, "account %s: message %d/%d: %v", id, boxID, row.UID, err)
			return nil
		}
		a.countReference(boxID, &row)
		block, bit := locateMessage(boxKey{id, boxID}, &row)
		isIndexed := false
		_, err := c.Get(block.appendKey(&c.Keys, nil), func(v []byte) error {
			var index modSeqRow
			isIndexed = index.decode(v) == nil && index.uids&bit != 0 // checkIndex reports damage
			return nil
		})
		if err != nil {
			return err
		}
		c.Want(5, isIndexed, "account %s: message %d/%d is not in the modification sequence index", id, boxID, row.UID)
		b := a.boxes[boxID]
		if b == nil {
			c.Want(12, a.dying[boxID] || a.dying[0],
				"account %s: message in mailbox %d, which does not exist", id, boxID)
			a.boxes[boxID] = &box{}
			b = a.boxes[boxID]
		}
		b.countMessage(&row)
		return nil
	})
}

// countReference counts a message for its content, and checks its keywords.
func (a *account) countReference(box mailstore.MailboxID, row *MessageRow) {
	c, id := a.c, a.row.ID
	s := a.contents[row.Content]
	if s == nil {
		s = &sharing{thread: row.Thread, size: row.Size}
		a.contents[row.Content] = s
	}
	s.messages++
	c.Want(6, s.thread == row.Thread && s.size == row.Size, "account %s: copies of one content differ", id)
	for _, kw := range row.Keywords {
		c.Want(11, a.row.Closed || a.keywords[kw],
			"account %s: message %d/%d has an unregistered keyword", id, box, row.UID)
	}
}

// countMessage adds a message to what a mailbox's counters should be.
func (b *box) countMessage(r *MessageRow) {
	b.top = max(b.top, r.UID)
	b.high = max(b.high, r.ModSeq)
	b.modseqs++
	s := &b.sum
	s.Exists++
	s.Size += uint64(r.Size)
	if r.Flags&mailstore.FlagSeen == 0 {
		s.Unseen++
	}
	if r.Flags&mailstore.FlagDeleted != 0 {
		s.Deleted++
		s.DeletedSize += uint64(r.Size)
	}
}

// checkIndex checks the other half of rule 5 by counting: every message was found
// in the index, so equal counts mean that there is nothing else.
func (a *account) checkIndex() error {
	c, id := a.c, a.row.ID
	seen := make(map[mailstore.MailboxID]int)
	err := c.Scan(c.AccountKey(nil, tabModSeq, id), func(k, v []byte) error {
		if len(k) != 16 {
			return machine.Corrupt("modification sequence key")
		}
		var row modSeqRow
		if err := row.decode(v); err != nil {
			c.Add(1, "account %s: index: %v", id, err)
			return nil
		}
		seen[mailstore.MailboxID(u32at(k))] += bits.OnesCount64(row.uids)
		return nil
	})
	if err != nil {
		return err
	}
	for box, n := range seen {
		b := a.boxes[box]
		c.Want(5, b != nil && b.modseqs == n,
			"account %s: mailbox %d has %d messages in the modification sequence index, too many or few", id, box, n)
	}
	return nil
}

// checkContents checks rules 6 and 9, and adds the contents' references to bodies.
func (a *account) checkContents(bodies map[mailstore.BodyID]uint64) error {
	c, id := a.c, a.row.ID
	threads := make(map[mailstore.Hash]uint64)
	n := 0
	var row ContentRow
	err := c.Scan(c.AccountKey(nil, tabContent, id), func(k, v []byte) error {
		if len(k) != 16 {
			return machine.Corrupt("content key")
		}
		n++
		row.ID = mailstore.ContentID(k)
		if err := row.decode(v); err != nil {
			c.Add(1, "account %s: content: %v", id, err)
			return nil
		}
		bodies[row.Body.ID]++
		for _, h := range row.Threads {
			threads[h]++
		}
		refs := uint64(1)
		found, err := c.Get(c.HashKey(nil, tabContentRefs, id, row.ID[:]), decodeContentRefs(&refs))
		if err != nil {
			return err
		}
		c.Want(6, !found || refs > 1, "account %s: a row for %d references to a content", id, refs)
		s := a.contents[row.ID]
		if s == nil {
			c.Add(6, "account %s: a content without a message", id)
			return nil
		}
		c.Want(6, s.messages == refs, "account %s: a content has %d references and %d messages", id, refs, s.messages)
		c.Want(6, s.size == row.Size && s.thread == row.Thread, "account %s: a message and its content differ", id)
		return nil
	})
	if err != nil {
		return err
	}
	c.Want(6, n == len(a.contents), "account %s: messages name %d contents, there are %d", id, len(a.contents), n)
	err = c.Scan(c.AccountKey(nil, tabContentRefs, id), func(k, _ []byte) error {
		s := a.contents[mailstore.ContentID(k)]
		c.Want(6, s != nil, "account %s: references to no content", id)
		return nil
	})
	if err != nil {
		return err
	}
	return a.checkThreads(threads)
}

func (a *account) checkThreads(want map[mailstore.Hash]uint64) error {
	c, id := a.c, a.row.ID
	n := 0
	err := c.Scan(c.AccountKey(nil, tabThread, id), func(k, v []byte) error {
		n++
		var t threadRow
		if err := t.decode(v); err != nil {
			c.Add(1, "account %s: thread: %v", id, err)
			return nil
		}
		c.Want(9, want[mailstore.Hash(k)] == t.refs,
			"account %s: a thread hash has %d references, contents carry it %d times", id, t.refs,
			want[mailstore.Hash(k)])
		return nil
	})
	if err != nil {
		return err
	}
	c.Want(9, n == len(want), "account %s: %d thread rows for %d hashes", id, n, len(want))
	return nil
}

// checkVanished checks rule 13.
func (a *account) checkVanished() error {
	c, id := a.c, a.row.ID
	return c.Scan(c.AccountKey(nil, tabVanished, id), func(k, v []byte) error {
		if len(k) != 12 {
			return machine.Corrupt("vanished key")
		}
		var row vanishedRow
		if err := row.decode(v); err != nil {
			c.Add(1, "account %s: vanished: %v", id, err)
			return nil
		}
		boxID := mailstore.MailboxID(u32at(k))
		b := a.boxes[boxID]
		if b == nil || b.row.ID == 0 {
			c.Want(12, a.dying[boxID] || a.dying[0],
				"account %s: vanished UIDs of mailbox %d, which does not exist", id, boxID)
			return nil
		}
		wasAssigned := len(row.ranges) > 0 && row.ranges[len(row.ranges)-1].Last < b.row.UIDNext
		c.Want(13, wasAssigned, "account %s: mailbox %d: a UID vanished that never was", id, boxID)
		seq := mailstore.ModSeq(binary.BigEndian.Uint64(k[4:]))
		c.Want(13, seq <= b.row.HighestModSeq, "account %s: mailbox %d: vanished above HIGHESTMODSEQ", id, boxID)
		return a.r.Messages(id, boxID, row.ranges, func(m *MessageRow) error {
			c.Add(13, "account %s: mailbox %d: UID %d vanished and is there", id, boxID, m.UID)
			return nil
		})
	})
}

// checkTotals checks rules 3, 4, 8 and 12.
func (a *account) checkTotals() error {
	if a.row.Closed {
		return a.checkPurged()
	}
	c, id := a.c, a.row.ID
	row := &a.row
	var bytes, messages uint64
	var boxes uint32
	for boxID, b := range a.boxes {
		if b.row.ID == 0 { // a deleted mailbox counts nowhere
			continue
		}
		boxes++
		bytes += b.sum.Size
		messages += uint64(b.sum.Exists)
		a.checkCounters(boxID, b)
	}
	c.Want(8, row.UsedBytes == bytes && row.UsedMessages == messages,
		"account %s: uses %d bytes and %d messages, has %d and %d", id, row.UsedBytes, row.UsedMessages, bytes,
		messages)
	c.Want(8, row.Mailboxes == boxes, "account %s: %d mailboxes, has %d", id, row.Mailboxes, boxes)

	subs, err := a.r.Subscriptions(id)
	if err != nil {
		return err
	}
	c.Want(8, int(row.Subscriptions) == len(subs),
		"account %s: %d subscriptions, has %d", id, row.Subscriptions, len(subs))
	return nil
}

// checkCounters checks rules 3 and 4 for one mailbox.
func (a *account) checkCounters(boxID mailstore.MailboxID, b *box) {
	c, id := a.c, a.row.ID
	m, s := &b.row, &b.sum
	sameCounts := m.Exists == s.Exists && m.Unseen == s.Unseen && m.Deleted == s.Deleted
	sameSizes := m.Size == s.Size && m.DeletedSize == s.DeletedSize
	c.Want(3, sameCounts && sameSizes,
		"account %s: mailbox %d: counts %d/%d/%d, %d/%d bytes; messages give %d/%d/%d, %d/%d", id, boxID,
		m.Exists, m.Unseen, m.Deleted, m.Size, m.DeletedSize, s.Exists, s.Unseen, s.Deleted, s.Size, s.DeletedSize)
	c.Want(4, b.top < m.UIDNext, "account %s: mailbox %d: UIDNEXT %d, message %d", id, boxID, m.UIDNext, b.top)
	c.Want(4, b.high <= m.HighestModSeq && m.HighestModSeq <= a.row.ModSeq && m.HighestModSeq > 0,
		"account %s: mailbox %d: HIGHESTMODSEQ %d, messages up to %d, account %d",
		id, boxID, m.HighestModSeq, b.high, a.row.ModSeq)
	c.Want(4, boxID < mailstore.MailboxID(a.row.NextMailbox) && m.UIDValidity < a.row.NextValidity,
		"account %s: mailbox %d: id or UIDVALIDITY not below the counter", id, boxID)
}

// checkPurged checks that a closed account has no rows once Purge has finished with it.
func (a *account) checkPurged() error {
	if a.dying[0] {
		return nil
	}
	c, id := a.c, a.row.ID
	empty := []byte{tabMailbox, tabName, tabSub, tabKeyword, tabKeywordHash}
	if len(a.dying) == 0 { // the remaining rows of a deleted mailbox are purged with that mailbox
		empty = append(empty, tabMessage, tabContent, tabVanished, tabThread)
	}
	empty = append(empty, tabScripts, tabScriptText)
	for _, tab := range empty {
		err := c.Scan(c.AccountKey(nil, tab, id), func(_, _ []byte) error {
			c.Add(12, "account %s is closed and purged, and has rows in table %#x", id, tab)
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// checkBodies checks rules 7 and 24. want holds the references of contents and queue entries.
func (c *checker) checkBodies(r *Reader, want map[mailstore.BodyID]uint64) error {
	err := r.Handoffs(func(h *HandoffRow) error {
		want[h.Body.ID]++
		return nil
	})
	if err != nil {
		return err
	}
	offload, err := r.Offload()
	if err != nil {
		return err
	}
	n := 0
	var excerpts []uint64
	err = c.Scan(c.TableKey(nil, tabBody), func(k, v []byte) error {
		n++
		var b bodyRow
		if err := b.decode(v); err != nil {
			c.Add(1, "body: %v", err)
			return nil
		}
		if b.suffix != 0 {
			offload.removeBody(b.size)
		}
		if b.excerpt != 0 {
			excerpts = append(excerpts, b.excerpt)
		}
		got := want[cluster.BodyID(k)]
		c.Want(7, got == b.refs && got > 0, "body %x: %d references, named %d times", k[:4], b.refs, got)
		return nil
	})
	if err != nil {
		return err
	}
	c.Want(24, offload.Bodies == 0 && offload.Bytes == 0,
		"the sums of offloaded bodies are off by %d and %d bytes", int64(offload.Bodies), int64(offload.Bytes))
	c.Want(7, n == len(want), "%d body rows for %d bodies", n, len(want))
	return c.checkExcerpts(excerpts, offload.LastExcerpt)
}

// checkExcerpts compares the excerpts with the numbers that the bodies name. last is the highest
// number that was given out.
func (c *checker) checkExcerpts(named []uint64, last uint64) error {
	var stored []uint64
	err := c.Scan(c.TableKey(nil, tabExcerpt), func(k, _ []byte) error {
		if len(k) != 8 {
			c.Add(1, "excerpt: key of %d bytes", len(k))
			return nil
		}
		number := binary.BigEndian.Uint64(k)
		c.Want(25, number <= last, "excerpt %d is above the last, %d", number, last)
		stored = append(stored, number)
		return nil
	})
	if err != nil {
		return err
	}
	slices.Sort(named)
	c.Want(25, slices.Equal(stored, named), "the %d excerpts are not the %d that bodies name", len(stored), len(named))
	return nil
}
