package sign

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"time"
)

// Slots is the number of pairs that a domain can publish for others: one that signs, the
// next one, and a replaced one. The others point at all of them by CNAME, so a rotation
// changes only the owner's zone.
const Slots = 3

// InSlot returns a copy of the pair with the selectors of its slot. They depend on the
// owner, so a domain can publish its CNAMEs to two owners while it moves. Frozen.
func (p Pair) InSlot(owner string) *Pair {
	name := fmt.Sprintf("k%d-%.2x", p.Slot+1, sha256.Sum256([]byte(owner)))
	p.RSA.Selector, p.Ed25519.Selector = name+"-rsa", name+"-ed"
	return &p
}

// FindSlot returns the pair that a slot publishes, or nil.
func (s *KeySet) FindSlot(slot int, now time.Time) *Pair {
	for _, p := range []*Pair{s.Active, s.Next} {
		if p != nil && p.Slot == slot {
			return p
		}
	}
	for _, p := range slices.Backward(s.Published(now)) {
		if p.Slot == slot {
			return &p
		}
	}
	return nil
}

// ChooseNextSlot returns the slot for Next, which is the one that was replaced longest ago.
func (s *KeySet) ChooseNextSlot() int {
	if s.Active == nil {
		return 0
	}
	return (s.Active.Slot + 1) % Slots
}
