package imap

import (
	"bytes"
	"cmp"
	"context"
	be "encoding/binary"
	"slices"
	"strconv"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/message/collate"
	"altmail.se/altmail/mailstore"
)

// cmdSort implements RFC 5256 section 3, RFC 5957 and RFC 5267 section 3.
func cmdSort(c *call) error {
	q := c.args.Sort()
	if err := c.args.End(); err != nil {
		return err
	}
	r, err := c.runSearch(&q.Search, true)
	if err != nil {
		c.clearSavedOnFailure(&q.Search, err)
		return err
	}
	c.relevancyOf = r.relevancyOf
	r.order, err = c.sortMessages(r.found, q.Keys)
	if err != nil {
		c.clearSavedOnFailure(&q.Search, err)
		return err
	}
	r.sendResult(&q.Search, "SORT", q.Keys)
	return nil
}

// sortEntry is one message to sort. Keys compare bytewise, and most fit in the inline
// prefix.
type sortEntry struct {
	head uint64
	uid  mailstore.UID
	rest []byte
}

const sortEntrySize = 8 + 8 + 24

// sortMessages puts messages in order. Of those that compare equal the one with the
// lower sequence number comes first (RFC 5256 section 3), also in a REVERSE.
func (c *call) sortMessages(uids []mailstore.UID, keys []imapwire.SortKey) (order []mailstore.UID, err error) {
	ctx, stop, err := c.s.contextUntilHangup(c.ctx)
	if err != nil {
		return nil, err
	}
	order, err = c.sortByKeys(ctx, uids, keys, c.s.startProgress(len(uids)))
	if stopErr := stop(); stopErr != nil {
		return nil, stopErr
	}
	return order, err
}

// sortByKeys is like sortMessages but does not watch the connection.
func (c *call) sortByKeys(ctx context.Context, uids []mailstore.UID, keys []imapwire.SortKey, reported *progress) ([]mailstore.UID, error) {
	p := keyPass{c: c, progress: reported, summaries: slices.ContainsFunc(keys, isHeaderKey)}
	defer p.releaseMemory()
	if err := p.reserveMemory(len(uids) * sortEntrySize); err != nil {
		return nil, err
	}
	entries := make([]sortEntry, 0, len(uids))
	p.make = func(dst []byte, row *mailstore.Message, o *messageReader) ([]byte, error) {
		return c.appendSortKeys(dst, keys, row, o)
	}
	p.take = func(u mailstore.UID, key []byte) {
		var head [8]byte
		n := copy(head[:], key)
		entries = append(entries, sortEntry{be.BigEndian.Uint64(head[:]), u, key[n:]})
	}
	if err := p.readKeys(ctx, uids); err != nil {
		return nil, err
	}

	meter := c.s.budget.Meter(ctx)
	defer meter.Tick()
	slices.SortFunc(entries, func(a, b sortEntry) int {
		meter.Step()
		return compareSortEntries(a, b)
	})
	order := make([]mailstore.UID, len(entries))
	for i := range entries {
		order[i] = entries[i].uid
	}
	return order, nil
}

// isHeaderKey reports whether a sort key comes from the header of a message.
func isHeaderKey(k imapwire.SortKey) bool {
	switch k.Kind {
	case imapwire.SortArrival, imapwire.SortSize, imapwire.SortRelevancy:
		return false
	}
	return true
}

func compareSortEntries(a, b sortEntry) int {
	if a.head != b.head {
		return cmp.Compare(a.head, b.head)
	}
	if n := bytes.Compare(a.rest, b.rest); n != 0 {
		return n
	}
	return cmp.Compare(a.uid, b.uid)
}

// appendSortKeys appends all keys of a message, one after the other.
func (c *call) appendSortKeys(
	dst []byte, keys []imapwire.SortKey, row *mailstore.Message, o *messageReader,
) ([]byte, error) {
	for _, k := range keys {
		if k.Kind == imapwire.SortRelevancy {
			// RFC 6203 section 6: the highest comes first.
			score := 100 - c.relevancyOf(row.UID)
			if k.Reverse {
				score = ^score
			}
			dst = append(dst, score)
			continue
		}
		var err error
		dst, err = appendSortKey(dst, k, row, o)
		if err != nil {
			return dst, err
		}
	}
	return dst, nil
}

// maxSortText bounds the compared part of a text, and so the memory of a sort.
const maxSortText = 512

// appendSortKey encodes a key so that concatenated keys compare bytewise. Numbers have
// a fixed length, texts end with a byte that sorts first, and REVERSE inverts all
// bits.
func appendSortKey(dst []byte, k imapwire.SortKey, row *mailstore.Message, o *messageReader) ([]byte, error) {
	at := len(dst)
	switch k.Kind {
	case imapwire.SortArrival:
		dst = be.BigEndian.AppendUint64(dst, orderedTime(row.InternalDate.Unix()))
	case imapwire.SortSize:
		dst = be.BigEndian.AppendUint32(dst, row.Size)
	case imapwire.SortDate:
		date, err := sentDate(row, o)
		if err != nil {
			return dst, err
		}
		dst = be.BigEndian.AppendUint64(dst, date)
	case imapwire.SortSubject:
		subject, err := o.headerValue("Subject")
		if err != nil {
			return dst, err
		}
		base, _ := message.BaseSubject(subject)
		dst = appendSortText(dst, base)
	default:
		how := addressKeys[k.Kind]
		a, found, err := o.firstAddress(how.field)
		if err != nil {
			return dst, err
		}
		if found && how.display {
			dst = appendSortText(dst, displayName(&a))
		} else {
			dst = appendSortText(dst, a.Mailbox)
		}
	}
	if k.Reverse {
		for i := range dst[at:] {
			dst[at+i] ^= 0xff
		}
	}
	return dst, nil
}

var addressKeys = map[imapwire.SortKind]struct {
	field   string
	display bool
}{
	imapwire.SortFrom: {"From", false}, imapwire.SortTo: {"To", false}, imapwire.SortCc: {"Cc", false},
	imapwire.SortDisplayFrom: {"From", true}, imapwire.SortDisplayTo: {"To", true},
}

func appendSortText(dst, text []byte) []byte {
	at := len(dst)
	dst = collate.Append(dst, text[:min(len(text), maxSortText)])
	n := at
	for _, c := range dst[at:] {
		if c != 0 { // 0 is the terminator
			dst[n] = c
			n++
		}
	}
	return append(dst[:n], 0)
}

// firstAddress returns the first address of a field as ENVELOPE would have it.
func (o *messageReader) firstAddress(field string) (message.Address, bool, error) {
	v, err := o.headerValue(field)
	if err != nil {
		return message.Address{}, false, err
	}
	// Lists may be long; what matters is at their beginning.
	const enough = 2 << 10
	as := message.ParseAddresses(v[:min(len(v), enough)])
	if len(as) == 0 {
		return message.Address{}, false, nil
	}
	return as[0], true, nil
}

// displayName is what RFC 5957 section 3 compares: the name, of a group as
// well, or else the address.
func displayName(a *message.Address) []byte {
	switch {
	case len(a.Name) > 0:
		return message.DecodeWords(a.Name)
	case a.Host == nil:
		return message.DecodeWords(a.Mailbox) // a group
	case len(a.Host) == 0:
		return a.Mailbox
	}
	return append(append(append([]byte(nil), a.Mailbox...), '@'), a.Host...)
}

// appendOrder appends a set in the given order. Only consecutive ascending numbers
// form a range (RFC 5267 section 3.2).
func (r *searchRun) appendOrder(dst []byte, uids []mailstore.UID) []byte {
	for i := 0; i < len(uids); {
		if i > 0 {
			dst = append(dst, ',')
		}
		first := r.wireNumber(uids[i])
		last := first
		for i++; i < len(uids) && r.wireNumber(uids[i]) == last+1; i++ {
			last++
		}
		dst = strconv.AppendUint(dst, uint64(first), 10)
		if last != first {
			dst = append(dst, ':')
			dst = strconv.AppendUint(dst, uint64(last), 10)
		}
	}
	return dst
}
