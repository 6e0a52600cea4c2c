package lookup

import (
	"math"
	"slices"
	"sync"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state"
)

// uidCache caches the UIDs of mailboxes as runs, for later SELECTs. An entry is valid
// for one HIGHESTMODSEQ and is updated from the changes since.
type uidCache struct {
	mu   sync.Mutex
	by   *simplelru.LRU[uidKey, *uidEntry]
	size int // bytes
}

type uidKey struct {
	account mailstore.AccountID
	box     mailstore.MailboxID
}

// uidEntry is never changed once it is in the cache.
type uidEntry struct {
	key        uidKey
	validity   uint32
	generation uint64
	modseq     mailstore.ModSeq
	next       mailstore.UID
	runs       mailstore.UIDSet
}

// Bounds in bytes of the cache and of what one mailbox may have of it.
const (
	maxUIDCache = 8 << 20
	maxUIDEntry = maxUIDCache / 8
)

func (e *uidEntry) size() int { return 160 + 8*len(e.runs) }

func newUIDCache() *uidCache {
	c := new(uidCache)
	c.by = newLRU(math.MaxInt, func(_ uidKey, e *uidEntry) { c.size -= e.size() })
	return c
}

func (c *uidCache) get(k uidKey) *uidEntry {
	c.mu.Lock()
	defer c.mu.Unlock()
	e, _ := c.by.Get(k)
	return e
}

func (c *uidCache) put(e *uidEntry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.by.Remove(e.key)
	if e.size() > maxUIDEntry {
		return
	}
	c.by.Add(e.key, e)
	c.size += e.size()
	for c.size > maxUIDCache {
		c.by.RemoveOldest()
	}
}

// UIDs returns the UIDs of a mailbox, ascending, or mailstore.ErrNoMailbox.
func (v *View) UIDs(id mailstore.MailboxID) ([]mailstore.UID, error) {
	runs, err := v.UIDRuns(id)
	if err != nil {
		return nil, err
	}
	return runs.UIDs(), nil
}

// UIDRuns returns the UIDs of a mailbox as ascending runs without gaps, or
// mailstore.ErrNoMailbox. They are not to be changed. In most mailboxes they
// are few, however many messages there are.
func (v *View) UIDRuns(id mailstore.MailboxID) (mailstore.UIDSet, error) {
	if _, err := v.readAccountRow(); err != nil {
		return nil, err
	}
	row, ok, err := v.r.Mailbox(v.a.id, id)
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, mailstore.ErrNoMailbox
	}
	v.box = id
	return v.readUIDRuns(&row)
}

// readUIDRuns returns the UIDs of a mailbox as runs, which are not to be changed.
func (v *View) readUIDRuns(row *state.MailboxRow) (mailstore.UIDSet, error) {
	e := &uidEntry{
		key:        uidKey{v.a.id, row.ID},
		validity:   row.UIDValidity,
		generation: v.a.reader.generation.Load(),
		modseq:     row.HighestModSeq,
		next:       row.UIDNext,
	}
	c := v.a.reader.uids
	old := c.get(e.key)
	if old != nil && (old.validity != e.validity || old.generation != e.generation) {
		old = nil
	}
	switch {
	case old != nil && old.modseq == e.modseq:
		return old.runs, nil
	case old != nil && old.modseq < e.modseq:
		runs, err := v.updateRuns(row, old)
		if err != nil {
			return nil, err
		}
		// runs is a superset of the UIDs, so equal counts prove it exact.
		if runs.Count() == uint64(row.Exists) {
			e.runs = runs
			c.put(e)
			return runs, nil
		}
	}
	runs, err := v.r.UIDRuns(v.a.id, row.ID, row.Exists)
	if err != nil {
		return nil, err
	}
	e.runs = runs
	if old == nil || old.modseq < e.modseq {
		c.put(e)
	}
	return runs, nil
}

// updateRuns updates cached runs without reading messages: the old UIDs plus all assigned
// since, minus vanished ones. If the count differs from the mailbox's, UIDs were
// skipped and the mailbox must be read.
func (v *View) updateRuns(row *state.MailboxRow, old *uidEntry) (mailstore.UIDSet, error) {
	gone, err := v.r.Vanished(v.a.id, row.ID, old.modseq, state.Latest)
	if err != nil {
		return nil, err
	}
	all := old.runs
	if row.UIDNext > old.next {
		given := mailstore.Range{First: old.next, Last: row.UIDNext - 1}
		all = slices.Clone(old.runs).AddRange(given)
	}
	if len(gone) > 0 {
		all = all.Without(gone)
	}
	return all, nil
}
