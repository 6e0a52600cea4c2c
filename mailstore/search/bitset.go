package search

import (
	"iter"
	"math/bits"
	"sync/atomic"
)

// bitset is a set of small numbers. nil is the empty set.
type bitset []uint64

func newBits(n int) bitset { return make(bitset, (n+63)/64) }

// addMember adds n to the set, and reports whether the set has room for it.
func (b bitset) addMember(n uint64) bool {
	if n/64 >= uint64(len(b)) {
		return false
	}
	b[n/64] |= 1 << (n % 64)
	return true
}

// addShared is addMember for a set that other goroutines use.
func (b bitset) addShared(n int) { atomic.OrUint64(&b[n/64], 1<<(n%64)) }

// removeShared removes n from a set that other goroutines use.
func (b bitset) removeShared(n int) { atomic.AndUint64(&b[n/64], ^(1 << (n % 64))) }

// hasMember reports whether n is in the set, which other goroutines may change.
func (b bitset) hasMember(n int) bool {
	return b != nil && atomic.LoadUint64(&b[n/64])&(1<<(n%64)) != 0
}

// intersectWith removes the numbers that are not in other, which has the same size.
func (b bitset) intersectWith(other bitset) {
	for i := range b {
		b[i] &= other[i]
	}
}

// addAll adds the numbers in other, which is not larger.
func (b bitset) addAll(other bitset) {
	for i := range other {
		b[i] |= atomic.LoadUint64(&other[i])
	}
}

// countMembers returns how many numbers are in a set that no other goroutine changes.
func (b bitset) countMembers() int {
	count := 0
	for _, word := range b {
		count += bits.OnesCount64(word)
	}
	return count
}

// listMembers yields the ascending numbers of a set that no other goroutine changes.
func (b bitset) listMembers() iter.Seq[int] {
	return func(yield func(int) bool) {
		for i, word := range b {
			for ; word != 0; word &= word - 1 {
				if !yield(64*i + bits.TrailingZeros64(word)) {
					return
				}
			}
		}
	}
}
