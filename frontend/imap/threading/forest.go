package threading

import (
	"bytes"
	"cmp"
	"hash/maphash"
	"slices"

	"altmail.se/altmail/mailstore"
)

// Forest is the tree that THREAD builds. A node is a message, or a dummy for a
// referenced message that is missing.
type Forest struct {
	how   Algorithm
	nodes []threadNode
	// byID finds the node of a message id, by its hash. Seeds differ from
	// command to command, so nobody can make ids collide.
	byID map[uint64]int32
	// steps bounds the total work of cycle detection.
	steps int
	// buf is scratch space for sorting siblings.
	buf []int32
}

type threadNode struct {
	parent, child, next, last int32 // last is the last child
	date                      uint64
	uid                       mailstore.UID // 0 for a dummy
	reply                     bool
	subject                   []byte // collated; of a message
}

// NodeSize is the approximate memory use of a node, including its entry in byID.
const NodeSize = 72 + 32

const (
	none int32 = -1
	root int32 = 0
)

// Message holds the fields of a message that threading uses.
type Message struct {
	UID     mailstore.UID
	Date    uint64 // the sent date, as any number that sorts
	Reply   bool   // the subject marks a reply or a forward
	ID      uint64 // a hash of the message id, or 0 if there is none
	Subject []byte // the collated base subject
}

func (f *Forest) addNode(m Message) int32 {
	f.nodes = append(f.nodes, threadNode{
		parent:  none,
		child:   none,
		next:    none,
		last:    none,
		uid:     m.UID,
		date:    m.Date,
		reply:   m.Reply,
		subject: m.Subject,
	})
	return int32(len(f.nodes) - 1)
}

// Add adds a message and its references, oldest first: step 1 of REFERENCES in RFC
// 5256 section 3. Messages must be added in mailbox order.
func (f *Forest) Add(m Message, refs []uint64) {
	n := none
	if m.ID != 0 {
		if at, ok := f.byID[m.ID]; !ok {
			n = f.addNode(m)
			f.byID[m.ID] = n
		} else if f.nodes[at].uid == 0 {
			n = at
			f.nodes[n].uid = m.UID
			f.nodes[n].date = m.Date
			f.nodes[n].reply = m.Reply
			f.nodes[n].subject = m.Subject
		}
	}
	if n == none {
		n = f.addNode(m) // no id, or one that another message has already
	}
	// (A) Chain the references, without changing existing links.
	last := none
	for _, id := range refs {
		at, ok := f.byID[id]
		if !ok {
			at = f.addNode(Message{})
			f.byID[id] = at
		}
		if last != none && f.nodes[at].parent == none && !f.isAncestor(at, last) {
			f.linkChild(at, last)
		}
		last = at
	}
	// (B) The last reference becomes the parent, replacing any earlier one.
	if last == none || last == n {
		f.unlink(n)
		return
	}
	if f.nodes[n].parent == last || (f.nodes[n].parent != none && f.steps < 0) {
		return
	}
	if f.isAncestor(n, last) {
		f.unlink(n)
		return
	}
	f.unlink(n)
	f.linkChild(n, last)
}

// isAncestor reports whether n is m or an ancestor of m. Once the step budget is spent it
// returns true, so no link is made.
func (f *Forest) isAncestor(n, m int32) bool {
	if n == m {
		return true
	}
	if f.nodes[n].child == none {
		return false
	}
	for ; m != none; m = f.nodes[m].parent {
		if m == n {
			return true
		}
		f.steps--
		if f.steps < 0 {
			return true
		}
	}
	return false
}

// linkChild makes n the last child of parent. It does not update a former parent of n.
func (f *Forest) linkChild(n, parent int32) {
	f.nodes[n].parent = parent
	f.nodes[n].next = none
	p := &f.nodes[parent]
	if p.last == none {
		p.child = n
	} else {
		f.nodes[p.last].next = n
	}
	p.last = n
}

// unlink takes n away from its parent, if it has one.
func (f *Forest) unlink(n int32) {
	parent := f.nodes[n].parent
	if parent == none {
		return
	}
	before := none
	for k := f.nodes[parent].child; k != n; k = f.nodes[k].next {
		before = k
		f.steps--
	}
	if before == none {
		f.nodes[parent].child = f.nodes[n].next
	} else {
		f.nodes[before].next = f.nodes[n].next
	}
	if f.nodes[parent].last == n {
		f.nodes[parent].last = before
	}
	f.nodes[n].parent, f.nodes[n].next = none, none
}

// children returns the children of a node. The result is valid until the next call.
func (f *Forest) children(n int32) []int32 {
	f.buf = f.buf[:0]
	for k := f.nodes[n].child; k != none; k = f.nodes[k].next {
		f.buf = append(f.buf, k)
	}
	return f.buf
}

// setKids makes kids the children of a node, in this order.
func (f *Forest) setKids(n int32, kids []int32) {
	f.nodes[n].child, f.nodes[n].last = none, none
	for _, k := range kids {
		f.linkChild(k, n)
	}
}

// threadByReferences is steps 2 to 6 of REFERENCES in RFC 5256 section 3.
func (f *Forest) threadByReferences() {
	f.gatherRoots()
	f.pruneDummies()
	f.sortRoots()
	f.mergeBySubject()
	f.sortBelow()
	f.sortRoots()
}

// threadByRefs implements REFS: REFERENCES without merging by subject, and with the most
// recently active thread last.
func (f *Forest) threadByRefs() {
	f.gatherRoots()
	f.pruneDummies()
	f.sortBelow()
	f.sortRoots()
}

// gatherRoots is step 2: nodes without a parent become children of the root.
func (f *Forest) gatherRoots() {
	for n := int32(1); n < int32(len(f.nodes)); n++ {
		if f.nodes[n].parent == none {
			f.linkChild(n, root)
		}
	}
	f.byID = nil
}

// pruneDummies is step 3: it replaces dummies with their children. A top-level dummy with
// several children stays.
func (f *Forest) pruneDummies() {
	for _, n := range f.postOrder() {
		if f.nodes[n].child == none {
			continue
		}
		dummies := false
		for k := f.nodes[n].child; k != none; k = f.nodes[k].next {
			dummies = dummies || f.nodes[k].uid == 0
		}
		if !dummies {
			continue
		}
		// The descendants are already pruned.
		var kids []int32
		for k := f.nodes[n].child; k != none; k = f.nodes[k].next {
			d := &f.nodes[k]
			if d.uid != 0 || (n == root && d.child != d.last) {
				kids = append(kids, k)
				continue
			}
			for g := d.child; g != none; g = f.nodes[g].next {
				kids = append(kids, g)
			}
		}
		f.setKids(n, kids)
	}
}

// postOrder returns the root and all its descendants, children before parents.
func (f *Forest) postOrder() []int32 {
	order := make([]int32, 0, len(f.nodes))
	order = append(order, root)
	for i := 0; i < len(order); i++ {
		for k := f.nodes[order[i]].child; k != none; k = f.nodes[k].next {
			order = append(order, k)
		}
	}
	slices.Reverse(order)
	return order
}

// sortMessage returns the message by which a node is sorted: the node itself, or the first
// child of a dummy.
func (f *Forest) sortMessage(n int32) *threadNode {
	for f.nodes[n].uid == 0 && f.nodes[n].child != none {
		n = f.nodes[n].child
	}
	return &f.nodes[n]
}

// compareByDate orders by sent date and then by place in the mailbox.
func (f *Forest) compareByDate(a, b int32) int {
	x, y := f.sortMessage(a), f.sortMessage(b)
	if x.date != y.date {
		return cmp.Compare(x.date, y.date)
	}
	return cmp.Compare(x.uid, y.uid)
}

// sortKids puts the children of a node in order.
func (f *Forest) sortKids(n int32) {
	if c := f.nodes[n].child; c == none || f.nodes[c].next == none {
		return
	}
	kids := f.children(n)
	slices.SortFunc(kids, f.compareByDate)
	f.setKids(n, kids)
}

// sortRoots sorts the top-level threads, in step 4 and again at the end.
func (f *Forest) sortRoots() {
	for n := f.nodes[root].child; n != none; n = f.nodes[n].next {
		if f.nodes[n].uid == 0 {
			f.sortKids(n)
		}
	}
	if f.how.order == byFirst {
		f.sortKids(root)
		return
	}
	latest := make(map[int32]uint64)
	for n := f.nodes[root].child; n != none; n = f.nodes[n].next {
		latest[n] = f.latestDate(n)
	}
	kids := f.children(root)
	slices.SortFunc(kids, func(a, b int32) int {
		if latest[a] != latest[b] {
			return cmp.Compare(latest[a], latest[b])
		}
		return cmp.Compare(f.nodes[a].uid, f.nodes[b].uid)
	})
	f.setKids(root, kids)
}

// latestDate returns the latest date at or below a node.
func (f *Forest) latestDate(n int32) uint64 {
	latest := uint64(0)
	below := []int32{n}
	for len(below) > 0 {
		n := below[len(below)-1]
		below = below[:len(below)-1]
		if m := &f.nodes[n]; m.uid != 0 {
			latest = max(latest, m.date)
		}
		for k := f.nodes[n].child; k != none; k = f.nodes[k].next {
			below = append(below, k)
		}
	}
	return latest
}

// sortBelow is step 6: siblings by sent date, the deepest first.
func (f *Forest) sortBelow() {
	for _, n := range f.postOrder() {
		if n != root {
			f.sortKids(n)
		}
	}
}

// subjectOf returns the base subject of a thread. A dummy uses that of its first
// child.
func (f *Forest) subjectOf(n int32) []byte { return f.sortMessage(n).subject }

// isBetterTop reports whether n should absorb the threads of its subject instead of old. A
// dummy is preferred to a message, and a message that is no reply to a reply.
func (f *Forest) isBetterTop(n, old int32) bool {
	if f.nodes[old].uid == 0 {
		return false
	}
	return f.nodes[n].uid == 0 || (f.nodes[old].reply && !f.nodes[n].reply)
}

// mergeBySubject is step 5: threads with one base subject become one.
func (f *Forest) mergeBySubject() {
	seed := maphash.MakeSeed()
	tops := slices.Clone(f.children(root))
	absorbers := f.chooseAbsorbers(tops, seed)

	// (C) Merge each other thread into the absorber of its subject.
	absorbed := make(map[int32]bool)
	replaced := make(map[int32]int32) // maps an absorber to the dummy that took its place
	for _, n := range tops {
		key, ok := f.hashSubject(n, seed)
		if !ok || f.nodes[n].parent != root { // it may be below a new dummy by now
			continue
		}
		into := absorbers[key]
		if into == n {
			continue
		}
		absorbed[n] = true
		top := f.mergeThreads(n, into)
		if top != into {
			replaced[into] = top
			absorbers[key] = top
		}
	}

	kept := tops[:0]
	for _, n := range tops {
		if dummy, ok := replaced[n]; ok {
			n = dummy
		}
		if !absorbed[n] {
			kept = append(kept, n)
		}
	}
	f.setKids(root, kept)
}

// hashSubject returns the hash of a thread's base subject, and false if that is empty.
func (f *Forest) hashSubject(n int32, seed maphash.Seed) (uint64, bool) {
	subject := f.subjectOf(n)
	return maphash.Bytes(seed, subject), len(subject) > 0
}

// chooseAbsorbers is step 5 (B). It maps the hash of each subject to the thread that absorbs the
// others.
func (f *Forest) chooseAbsorbers(tops []int32, seed maphash.Seed) map[uint64]int32 {
	absorbers := make(map[uint64]int32)
	for _, n := range tops {
		key, ok := f.hashSubject(n, seed)
		if !ok {
			continue
		}
		old, ok := absorbers[key]
		if !ok || f.isBetterTop(n, old) {
			absorbers[key] = n
		}
	}
	return absorbers
}

// mergeThreads merges thread n into another, and returns the top of the result: into, or a new
// dummy above both. The caller must set the children of the root afterwards.
func (f *Forest) mergeThreads(n, into int32) (top int32) {
	isDummy := f.nodes[n].uid == 0
	intoDummy := f.nodes[into].uid == 0
	switch {
	case isDummy && intoDummy:
		kids := slices.Clone(f.children(n))
		f.nodes[n].child, f.nodes[n].last = none, none
		for _, kid := range kids {
			f.linkChild(kid, into)
		}
		return into
	case intoDummy, f.nodes[n].reply && !f.nodes[into].reply:
		f.linkChild(n, into)
		return into
	}
	dummy := f.addNode(Message{})
	f.linkChild(into, dummy)
	f.linkChild(n, dummy)
	return dummy
}

// threadByOrderedSubject implements ORDEREDSUBJECT (RFC 5256 section 3). It sorts messages
// with the same base subject by date and makes the first the parent of the rest.
func (f *Forest) threadByOrderedSubject() {
	order := make([]int32, 0, len(f.nodes))
	for n := int32(1); n < int32(len(f.nodes)); n++ {
		order = append(order, n)
	}
	slices.SortFunc(order, func(a, b int32) int {
		if n := bytes.Compare(f.nodes[a].subject, f.nodes[b].subject); n != 0 {
			return n
		}
		return f.compareByDate(a, b)
	})
	var tops []int32
	for i, n := range order {
		if i > 0 && bytes.Equal(f.nodes[n].subject, f.nodes[tops[len(tops)-1]].subject) {
			f.linkChild(n, tops[len(tops)-1])
			continue
		}
		tops = append(tops, n)
	}
	f.setKids(root, tops)
	f.sortKids(root)
}
