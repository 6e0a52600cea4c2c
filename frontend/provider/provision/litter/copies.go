package litter

import (
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// copyIndex finds the mail that was moved by an upload. Its keys are the candidates' fingerprints.
type copyIndex map[mailstore.Hash]*copySet

// copySet has messages with one fingerprint.
type copySet struct {
	candidates []*candidate
	// keeper is the copy that the account has after the undelete. Its place is nil until one is found.
	keeper item
}

func (x copyIndex) addCandidate(c *candidate, id lookup.Identity) {
	if id.Fingerprint == (mailstore.Hash{}) {
		return
	}
	if x[id.Fingerprint] == nil {
		x[id.Fingerprint] = &copySet{}
	}
	set := x[id.Fingerprint]
	set.candidates = append(set.candidates, c)
}

// noteMessage makes a message the keeper of its copies, if it suits best so far.
func (x copyIndex) noteMessage(it item, id lookup.Identity) {
	set := x[id.Fingerprint]
	if set == nil || !it.staysOrReturns {
		return
	}
	if set.keeper.place == nil || isBetterKeeper(it, set.keeper) {
		set.keeper = it
	}
}

// isBetterKeeper prefers a copy that the account has in any case, and then the one that was deleted last.
func isBetterKeeper(a, b item) bool {
	if a.isNeverLitter != b.isNeverLitter {
		return a.isNeverLitter
	}
	return a.deletion > b.deletion
}

// markMoved marks the candidates for which another upload is the keeper. Copies that were deleted
// together return together, and so do those that COPY made.
func (x copyIndex) markMoved() {
	for _, set := range x {
		if set.keeper.place == nil {
			continue
		}
		for _, c := range set.candidates {
			if c.deletion != set.keeper.deletion && c.content != set.keeper.content {
				c.isLitter = true
			}
		}
	}
}
