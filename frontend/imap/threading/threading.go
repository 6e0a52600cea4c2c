// Package threading arranges messages into conversations for IMAP THREAD. It has
// the algorithms of RFC 5256 section 3, and REFS of draft-ietf-morg-inthread
// section 4.1. The work is bounded also for hostile references.
package threading

import (
	"strconv"

	"altmail.se/altmail/mailstore"
)

// Algorithm is one way to build threads.
type Algorithm struct {
	// Links is set if the algorithm uses message ids and references. Otherwise
	// the caller must leave both out.
	Links bool

	order threadOrder
	build func(*Forest)
}

var threadings = map[string]Algorithm{
	"ORDEREDSUBJECT": {false, byFirst, (*Forest).threadByOrderedSubject},
	"REFERENCES":     {true, byFirst, (*Forest).threadByReferences},
	"REFS":           {true, byLatest, (*Forest).threadByRefs},
}

// Lookup returns the algorithm with the given upper-case name.
func Lookup(name string) (Algorithm, bool) {
	a, ok := threadings[name]
	return a, ok
}

// New returns an empty forest for about n messages. Call Add for each message,
// then Build once, then Append.
func New(a Algorithm, n int) *Forest {
	f := &Forest{how: a, nodes: make([]threadNode, 0, n+1), byID: map[uint64]int32{}, steps: 64*n + 1<<20}
	f.addNode(Message{})
	return f
}

// Len returns the number of nodes: messages, and missing messages they refer to.
func (f *Forest) Len() int { return len(f.nodes) - 1 }

// Build arranges the added messages into threads.
func (f *Forest) Build() { f.how.build(f) }

// threadOrder is how threads are ordered among each other.
type threadOrder uint8

const (
	byFirst  threadOrder = iota // by their first message
	byLatest                    // by their latest
)

// Append writes the threads in the thread-list syntax of RFC 5256 section 5. It does
// not recurse, because threads may be deep.
func (f *Forest) Append(out []byte, number func(mailstore.UID) uint32) []byte {
	// The stack holds the next sibling to write at each open level.
	stack := []int32{f.nodes[root].child}
	for len(stack) > 0 {
		n := stack[len(stack)-1]
		if n == none {
			stack = stack[:len(stack)-1]
			if len(stack) > 0 {
				out = append(out, ')')
			}
			continue
		}
		stack[len(stack)-1] = f.nodes[n].next
		out = append(out, '(')
		var branches int32
		out, branches = f.appendChain(out, n, number)
		if branches == none {
			out = append(out, ')')
		} else {
			stack = append(stack, branches)
		}
	}
	return out
}

// appendChain writes the numbers of n and its descendants down to where the thread ends or
// branches. It returns the first of the branches, or none.
func (f *Forest) appendChain(out []byte, n int32, number func(mailstore.UID) uint32) (_ []byte, branches int32) {
	separator := ""
	for {
		if uid := f.nodes[n].uid; uid != 0 {
			out = append(out, separator...)
			out = strconv.AppendUint(out, uint64(number(uid)), 10)
			separator = " "
		}
		kid := f.nodes[n].child
		if kid == none {
			return out, none
		}
		if f.nodes[kid].next != none {
			return append(out, separator...), kid
		}
		n = kid
	}
}
