package lookup

import (
	"context"
	"math"
	"slices"
	"time"

	"altmail.se/altmail/mailstore"
)

// A prefetch covers the first prefetchBodies offloaded ones among PrefetchMessages messages.
const (
	prefetchBodies   = 16
	PrefetchMessages = 128
)

// Prefetch begins to read the next offloaded bodies from the bucket, so that a reader of many
// messages does not wait for each. The caller will open the contents next(0) to next(n-1), in
// that order. Without whole, only the beginning of each body is read. It reports whether it could
// have covered further messages.
func (a *Account) Prefetch(ctx context.Context, n int, next func(int) mailstore.ContentID, whole bool) bool {
	bodies, ok := a.reader.cfg.Bodies.(offloader)
	if !ok {
		return false
	}
	v := a.Read()
	defer v.Close()
	if sums, err := v.r.Offload(); err != nil || sums.Bodies == 0 {
		return false
	}
	covered := 0
	for i := range min(n, PrefetchMessages) {
		row, found, err := v.r.Content(a.id, next(i))
		if err != nil || !found {
			continue // the caller meets any error when it opens that content
		}
		offloaded, more := bodies.Prefetch(ctx, a.group, a.findPayer(), row.Body.ID, whole)
		if offloaded {
			covered++
		}
		if !more || covered == prefetchBodies {
			return false
		}
	}
	return n < PrefetchMessages
}

// findPayer returns the account whose budget a read takes. In a shared mailbox, that is the guest's.
func (a *Account) findPayer() mailstore.AccountID {
	if a.actor != nil {
		return a.actor.id
	}
	return a.id
}

// OpenInOrder is OpenWholeBody for a caller that will read all of the later messages next.
func (a *Account) OpenInOrder(ctx context.Context, c *Content, later []mailstore.Message) (*Body, error) {
	b, err := a.OpenWholeBody(ctx, c)
	if err != nil {
		return nil, err
	}
	if b.IsOffloaded() {
		a.Prefetch(ctx, len(later), func(i int) mailstore.ContentID { return later[i].Content }, true)
	}
	return b, nil
}

// Forecast names the messages that a client is expected to read next. The zero value names none.
type Forecast struct {
	UIDs       mailstore.UIDSet // of at most PrefetchMessages messages
	Descending bool
}

// PrefetchForecast is Prefetch for the expected messages of a mailbox.
func (a *Account) PrefetchForecast(ctx context.Context, box mailstore.MailboxID, f Forecast, whole bool) {
	if len(f.UIDs) == 0 {
		return
	}
	ids, err := a.listContentIDs(box, f.UIDs)
	if err != nil {
		return // the client meets the error if it does ask for those messages
	}
	if f.Descending {
		slices.Reverse(ids)
	}
	a.Prefetch(ctx, len(ids), func(i int) mailstore.ContentID { return ids[i] }, whole)
}

func (a *Account) listContentIDs(box mailstore.MailboxID, uids mailstore.UIDSet) (ids []mailstore.ContentID, err error) {
	v := a.Read()
	defer v.Close()
	err = v.Messages(box, uids, func(m *mailstore.Message) error {
		ids = append(ids, m.Content)
		return nil
	})
	return ids, err
}

// MessageList is the messages of a mailbox that a session knows, ascending by UID.
type MessageList interface {
	// CountUpTo returns the number of messages whose UID is at most uid.
	CountUpTo(uid mailstore.UID) int
	// FindUID returns the UID of the message at an index, which counts from 0.
	FindUID(index int) mailstore.UID
}

const (
	// aheadPerRead is the number of messages by which a forecast grows for each one read in order.
	aheadPerRead = 2
	// maxJump is the number of messages that a client may skip without ending its sequence. The order
	// by date differs a little from that by UID.
	maxJump = 4
	// maxPause is the longest time between two commands of a sequence. A slower reader is a person, for
	// whom the bodies would leave the cache unread.
	maxPause = 30 * time.Second
)

// Sequence detects a client that reads through a mailbox with many commands, in either direction.
// The zero value has seen no read. It is for one goroutine.
type Sequence struct {
	last  mailstore.Range // UIDs, because an expunge changes the indexes
	time  time.Time
	ahead int // the length of the forecast, negative towards lower UIDs
}

// RecordRead notes that a command reads the bodies in a range of UIDs, and returns what the next
// commands will probably read.
func (s *Sequence) RecordRead(now time.Time, list MessageList, uids mailstore.Range) Forecast {
	first, end := findIndexes(list, uids)
	if first == end {
		return Forecast{}
	}
	lastFirst, lastEnd := findIndexes(list, s.last)
	switch {
	case now.Sub(s.time) > maxPause, first > lastEnd+maxJump, end < lastFirst-maxJump:
		s.ahead = 0
	case first == lastEnd:
		s.ahead = min(s.ahead+aheadPerRead*(end-first), PrefetchMessages)
	case end == lastFirst:
		s.ahead = max(s.ahead-aheadPerRead*(end-first), -PrefetchMessages)
	}
	s.last = uids
	s.time = now

	if s.ahead < 0 {
		return Forecast{UIDs: findUIDs(list, max(first+s.ahead, 0), first), Descending: true}
	}
	return Forecast{UIDs: findUIDs(list, end, min(end+s.ahead, list.CountUpTo(math.MaxUint32)))}
}

// findIndexes returns the index of the first message in a range, and the one after its last.
func findIndexes(list MessageList, uids mailstore.Range) (first, end int) {
	return list.CountUpTo(max(uids.First, 1) - 1), list.CountUpTo(uids.Last)
}

// findUIDs is the inverse of findIndexes.
func findUIDs(list MessageList, first, end int) mailstore.UIDSet {
	if first == end {
		return nil
	}
	return mailstore.UIDSet{{First: list.FindUID(first), Last: list.FindUID(end - 1)}}
}
