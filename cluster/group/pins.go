package group

import (
	"sync"

	"altmail.se/altmail/cluster"
)

// pins keep bodies from being reclaimed from before they are checked until the entry that names
// them is durably applied (R11).
type pins struct {
	mu      sync.Mutex
	entries []pinned
}

type pinned struct {
	index   uint64
	release func()
}

// keepLogged holds on to pins of entries that are in the log now.
func (p *pins) keepLogged(h []pinned) {
	if len(h) == 0 {
		return
	}
	p.mu.Lock()
	p.entries = append(p.entries, h...)
	p.mu.Unlock()
}

// releaseUnlogged releases pins of entries that did not get into the log.
func (p *pins) releaseUnlogged(h []pinned) {
	for _, x := range h {
		x.release()
	}
}

// releaseDurable releases the pins of durably applied entries. The pins of an overwritten
// entry are released when its replacement is applied.
func (p *pins) releaseDurable(index uint64) {
	p.mu.Lock()
	var free []pinned
	kept := p.entries[:0]
	for _, x := range p.entries {
		if x.index <= index {
			free = append(free, x)
		} else {
			kept = append(kept, x)
		}
	}
	clear(p.entries[len(kept):])
	p.entries = kept
	p.mu.Unlock()
	p.releaseUnlogged(free)
}

// takeAll removes all pins and returns them. The caller releases them.
func (p *pins) takeAll() []pinned {
	p.mu.Lock()
	defer p.mu.Unlock()
	h := p.entries
	p.entries = nil
	return h
}

func (p *pins) len() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.entries)
}

// entryBodies lists the bodies of one entry.
type entryBodies struct {
	index uint64
	refs  []cluster.BodyRef
}
