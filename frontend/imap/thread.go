package imap

import (
	"context"
	be "encoding/binary"
	"hash/maphash"
	"math"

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
	s := c.s
	meter := s.budget.Meter(c.ctx)
	f.Build()
	out := append(s.w.Buf(), "* THREAD"...)
	if f.Len() > 0 {
		out = append(out, ' ')
		out = f.Append(out, r.wireNumber)
	}
	meter.Pay()
	s.w.SetBuf(append(out, "\r\n"...))
	return nil
}

// readThreads adds the messages to f. links says whether the algorithm needs their ids and references.
func readThreads(ctx context.Context, f *threading.Forest, p *keyPass, uids []mailstore.UID, links bool) error {
	p.make = threadKeyMaker{seed: maphash.MakeSeed(), links: links}.appendKey

	buffer := make([]uint64, 0, math.MaxUint8)
	var reserveErr error
	p.take = func(uid mailstore.UID, key []byte) {
		m, references := parseThreadKey(key, buffer)
		m.UID = uid
		before := f.Len()
		f.Add(m, references)
		// The caller has reserved one node for each message. References may add more.
		if extra := f.Len() - before - 1; extra > 0 && reserveErr == nil {
			reserveErr = p.reserveMemory(extra * threading.NodeSize)
		}
	}
	if err := p.readKeys(ctx, uids); err != nil {
		return err
	}
	return reserveErr
}

// The key of a message holds what threading needs of it. These are the offsets of its fields.
const (
	threadKeyDate       = 0  // the sent date
	threadKeyReply      = 8  // 1 if the subject marks a reply, else 0
	threadKeyID         = 9  // the hash of the message id, or 0 if there is none
	threadKeyCount      = 17 // the number of references
	threadKeyReferences = 18 // a hash of 8 bytes for each; the base subject follows them
)

// threadKeyMaker makes the keys for one THREAD command.
type threadKeyMaker struct {
	seed  maphash.Seed
	links bool // the keys include the message id and the references
}

// appendKey appends the key of a message.
func (k threadKeyMaker) appendKey(dst []byte, row *mailstore.Message, o *messageReader) ([]byte, error) {
	date, err := sentDate(row, o)
	if err != nil {
		return dst, err
	}
	subject, err := o.headerValue("Subject")
	if err != nil {
		return dst, err
	}
	base, isReply := message.BaseSubject(subject)
	var thread message.Thread
	if k.links {
		thread, err = readThreadLinks(o)
		if err != nil {
			return dst, err
		}
	}

	var reply byte
	if isReply {
		reply = 1
	}
	var id uint64
	if thread.ID != nil {
		id = k.hashID(thread.ID)
	}
	dst = be.BigEndian.AppendUint64(dst, date)
	dst = append(dst, reply)
	dst = be.BigEndian.AppendUint64(dst, id)
	dst = append(dst, byte(len(thread.References)))
	for _, reference := range thread.References {
		dst = be.BigEndian.AppendUint64(dst, k.hashID(reference))
	}
	return collate.Append(dst, base[:min(len(base), maxSortText)]), nil
}

// hashID returns the hash of a message id, which is never 0.
func (k threadKeyMaker) hashID(id []byte) uint64 { return max(maphash.Bytes(k.seed, id), 1) }

// readThreadLinks returns the id and the references of a message, from its summary if possible.
func readThreadLinks(o *messageReader) (message.Thread, error) {
	if thread, ok := o.sum.Thread(); ok {
		return thread, nil
	}
	header, err := o.sharedHeader()
	if err != nil {
		return message.Thread{}, err
	}
	return message.HeaderThread(header), nil
}

// parseThreadKey reverses appendKey. The references use the memory of buffer.
func parseThreadKey(key []byte, buffer []uint64) (m threading.Message, references []uint64) {
	references = buffer[:0]
	rest := key[threadKeyReferences:]
	for range key[threadKeyCount] {
		references = append(references, be.BigEndian.Uint64(rest))
		rest = rest[8:]
	}
	m = threading.Message{
		Date:    be.BigEndian.Uint64(key[threadKeyDate:]),
		Reply:   key[threadKeyReply] == 1,
		ID:      be.BigEndian.Uint64(key[threadKeyID:]),
		Subject: rest,
	}
	return m, references
}
