package imap

import (
	"context"
	be "encoding/binary"
	"hash/maphash"

	"altmail.se/altmail/frontend/imap/threading"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/message/collate"
	"altmail.se/altmail/mailstore"
)

// cmdThread implements RFC 5256 section 3.
func cmdThread(c *call) error {
	q := c.args.Thread()
	if err := c.args.End(); err != nil {
		return err
	}
	how, ok := threading.Lookup(q.Algorithm)
	if !ok {
		return bad("No such algorithm")
	}
	r, err := c.runSearch(&q.Search, true)
	if err != nil {
		return err
	}
	p := keyPass{c: c, summaries: true, progress: c.s.startProgress(len(r.found))}
	defer p.releaseMemory()
	if err := p.reserveMemory(len(r.found) * threading.NodeSize); err != nil {
		return err
	}
	f := threading.New(how, len(r.found))
	ctx, stop, err := c.s.contextUntilHangup(c.ctx)
	if err != nil {
		return err
	}
	err = readThreads(ctx, f, &p, r.found, how.Links)
	if stopErr := stop(); stopErr != nil {
		return stopErr
	}
	if err != nil {
		return err
	}
	f.Build()
	s := c.s
	out := append(s.w.Buf(), "* THREAD"...)
	if f.Len() > 0 {
		out = append(out, ' ')
		out = f.Append(out, r.wireNumber)
	}
	s.w.SetBuf(append(out, "\r\n"...))
	return nil
}

// readThreads adds the messages to f. Each keyPass key holds the sent date, the reply
// flag, the hash of the message id (0: none), the count and hashes of the references,
// and the base subject.
func readThreads(ctx context.Context, f *threading.Forest, p *keyPass, uids []mailstore.UID, links bool) error {
	seed := maphash.MakeSeed()
	hash := func(id []byte) uint64 { return max(maphash.Bytes(seed, id), 1) }
	p.make = func(dst []byte, row *mailstore.Message, o *messageReader) ([]byte, error) {
		date, err := sentDate(row, o)
		if err != nil {
			return dst, err
		}
		v, err := o.headerValue("Subject")
		if err != nil {
			return dst, err
		}
		base, reply := message.BaseSubject(v)
		dst = be.BigEndian.AppendUint64(dst, date)
		dst = append(dst, 0)
		if reply {
			dst[len(dst)-1] = 1
		}
		var t message.Thread
		if links {
			var ok bool
			t, ok = o.sum.Thread()
			if !ok {
				h, err := o.sharedHeader()
				if err != nil {
					return dst, err
				}
				t = message.HeaderThread(h)
			}
		}
		id := uint64(0)
		if t.ID != nil {
			id = hash(t.ID)
		}
		dst = be.BigEndian.AppendUint64(dst, id)
		dst = append(dst, byte(len(t.References)))
		for _, r := range t.References {
			dst = be.BigEndian.AppendUint64(dst, hash(r))
		}
		return collate.Append(dst, base[:min(len(base), maxSortText)]), nil
	}
	var refs [256]uint64
	var reserveErr error
	p.take = func(u mailstore.UID, key []byte) {
		m := threading.Message{
			Date:  be.BigEndian.Uint64(key),
			Reply: key[8] == 1,
			ID:    be.BigEndian.Uint64(key[9:]),
		}
		n := int(key[17])
		key = key[18:]
		for i := range n {
			refs[i] = be.BigEndian.Uint64(key[8*i:])
		}
		m.UID, m.Subject = u, key[8*n:]
		before := f.Len()
		f.Add(m, refs[:n])
		if more := f.Len() - before - 1; more > 0 && reserveErr == nil {
			reserveErr = p.reserveMemory(more * threading.NodeSize)
		}
	}
	if err := p.readKeys(ctx, uids); err != nil {
		return err
	}
	return reserveErr
}
