package state

import (
	"maps"
	"slices"

	pb "altmail.se/altmail/mailstore/command/commandpb"
)

// twin is the mail machine again: a few maps, as slow as it likes.
type twin struct {
	accounts map[uint64]*twinAccount
	now      int64 // seconds
}

type twinAccount struct {
	frozen, closed         bool
	quotaB, quotaM         uint64
	modseq                 uint64
	nextBox, nextVal, list uint64
	boxes                  map[uint32]*twinBox
	subs                   map[string]bool
	metadata               map[uint32]map[string]twinEntry // of existing mailboxes and of 0
	acl                    map[uint32]map[string]uint32    // of mailboxes that have one
	source                 string                          // what it is imported from
	imported               map[uint32]*twinImport
	first                  uint64          // UIDVALIDITY that it counted first
	adopted                map[uint64]bool // UIDVALIDITYs that it did not count
	keywords               []string
	contents               map[string]*pb.Content
	thread                 map[string]string // content id → thread
	leads                  map[string]string // thread hash → thread
}

type twinBox struct {
	name     string
	validity uint64
	next     uint32
	high     uint64
	recent   uint32
	messages map[uint32]*twinMessage
	vanished map[uint32]uint64
}

type twinImport struct {
	last uint32
	kept bool
}

type twinEntry struct {
	modseq uint64
	sealed string
}

type twinMessage struct {
	modseq     uint64
	flags      uint32
	keywords   []string
	date, save int64
	content    string
	size       uint32
	zone       int32
}

func newTwin() *twin { return &twin{accounts: make(map[uint64]*twinAccount)} }

func (a *twinAccount) used() (bytes, messages uint64) {
	for _, b := range a.boxes {
		for _, m := range b.messages {
			bytes += uint64(m.size)
			messages++
		}
	}
	return bytes, messages
}

func (a *twinAccount) named(h string) (uint32, *twinBox) {
	for id, b := range a.boxes {
		if b.name == h {
			return id, b
		}
	}
	return 0, nil
}

func (a *twinAccount) over(bytes, messages, freeB, freeM uint64) bool {
	ub, um := a.used()
	return a.quotaB > 0 && bytes > freeB && ub+bytes-freeB > a.quotaB ||
		a.quotaM > 0 && messages > freeM && um+messages-freeM > a.quotaM
}

func (a *twinAccount) words(ks []*pb.Keyword, register bool) []string {
	var out []string
	for _, k := range ks {
		h := string(k.Hash)
		if !slices.Contains(a.keywords, h) {
			if !register {
				continue
			}
			a.keywords = append(a.keywords, h)
		}
		if !slices.Contains(out, h) {
			out = append(out, h)
		}
	}
	return a.sorted(out)
}

// sorted puts keywords in the order of their registration.
func (a *twinAccount) sorted(ws []string) []string {
	var out []string
	for _, k := range a.keywords {
		if slices.Contains(ws, k) {
			out = append(out, k)
		}
	}
	return out
}

func (a *twinAccount) place(b *twinBox, p *pb.Placed, now int64) uint32 {
	c := p.Content
	thread := ""
	for _, h := range c.Threads {
		if l, ok := a.leads[string(h)]; ok && len(h) > 0 && thread == "" {
			thread = l
		}
	}
	if thread == "" {
		thread = string(c.Id)
	}
	for _, h := range c.Threads {
		if _, ok := a.leads[string(h)]; !ok && len(h) > 0 {
			a.leads[string(h)] = thread
		}
	}
	a.contents[string(c.Id)], a.thread[string(c.Id)] = c, thread
	uid := b.next
	b.next++
	b.high = a.modseq
	b.messages[uid] = &twinMessage{
		modseq: a.modseq, flags: p.Flags, keywords: a.words(p.Keywords, true), date: p.InternalDate, save: now,
		content: string(c.Id), size: c.Size, zone: p.Zone,
	}
	return uid
}

// sweep drops contents without messages and hashes without contents.
func (a *twinAccount) sweep() {
	live := make(map[string]bool)
	for _, b := range a.boxes {
		for _, m := range b.messages {
			live[m.content] = true
		}
	}
	maps.DeleteFunc(a.contents, func(id string, _ *pb.Content) bool { return !live[id] })
	hashes := make(map[string]bool)
	for _, c := range a.contents {
		for _, h := range c.Threads {
			hashes[string(h)] = true
		}
	}
	maps.DeleteFunc(a.leads, func(h, _ string) bool { return !hashes[h] })
}

func (b *twinBox) in(rs []*pb.UIDRange) []uint32 {
	var out []uint32
	for _, u := range slices.Sorted(maps.Keys(b.messages)) {
		for _, r := range rs {
			if u >= r.First && u <= r.Last {
				out = append(out, u)
			}
		}
	}
	return out
}

func (b *twinBox) remove(uids []uint32, seq uint64) {
	for _, u := range uids {
		delete(b.messages, u)
		b.vanished[u] = seq
	}
	if len(uids) > 0 {
		b.high = seq
	}
}

// skip raises UIDNEXT; clients may know messages of the UIDs that are passed over.
func (b *twinBox) skip(next uint32, seq uint64) {
	for ; b.next < next; b.next++ {
		b.vanished[b.next] = seq
	}
}

func (a *twinAccount) create(c *pb.CreateMailbox) uint32 {
	id := uint32(a.nextBox)
	a.boxes[id] = &twinBox{
		name: string(c.Name.Hash), validity: a.nextVal, next: 1, high: a.modseq, recent: 1,
		messages: map[uint32]*twinMessage{}, vanished: map[uint32]uint64{},
	}
	a.nextBox++
	a.nextVal++
	a.list++
	if c.Subscribe {
		a.subs[string(c.Name.Hash)] = true
	}
	return id
}
