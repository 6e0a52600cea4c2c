package transport

import (
	"maps"
	"slices"
	"sync"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
)

// contactBook holds the last good address of each peer. It is safe for concurrent use.
type contactBook struct {
	changed job.Signal

	mu       sync.Mutex
	contacts map[cluster.NodeID]cluster.Contact
	lost     map[cluster.NodeID]bool // a dial has failed since the last search
}

func newContactBook(saved []cluster.Contact) *contactBook {
	b := &contactBook{
		changed:  job.NewSignal(),
		contacts: map[cluster.NodeID]cluster.Contact{},
		lost:     map[cluster.NodeID]bool{},
	}
	for _, c := range saved {
		b.contacts[c.Node] = c
	}
	return b
}

// findAddress returns a node's last good address. If none is known, it returns the advertised one.
func (b *contactBook) findAddress(id cluster.NodeID, advertised string) (addr string, isKnown bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if c, ok := b.contacts[id]; ok && c.Advertised == advertised {
		return c.Address, true
	}
	return advertised, false
}

func (b *contactBook) putContact(c cluster.Contact) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.contacts[c.Node] = c
	b.changed.Send()
}

func (b *contactBook) markLost(id cluster.NodeID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lost[id] = true
	b.changed.Send()
}

// takeLost returns the nodes that a dial has missed since the last call.
func (b *contactBook) takeLost() map[cluster.NodeID]bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	lost := maps.Clone(b.lost)
	clear(b.lost)
	return lost
}

// listContacts returns the contacts of some members, ordered by their ids.
func (b *contactBook) listContacts(members []Member) (out []cluster.Contact) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, m := range members {
		if c, ok := b.contacts[m.ID]; ok {
			out = append(out, c)
		}
	}
	slices.SortFunc(out, func(x, y cluster.Contact) int { return slices.Compare(x.Node[:], y.Node[:]) })
	return out
}
