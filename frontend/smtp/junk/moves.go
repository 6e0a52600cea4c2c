package junk

import (
	"hash/maphash"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// maxMoves bounds a moveLog. It is twice the number that the state of a group keeps.
const maxMoves = 2 << 16

// move is the last move or copy of a message into or out of Junk.
type move uint8

const (
	notMoved move = iota
	movedIn
	movedOut // not to the mailbox with \Trash
)

// messageKey identifies a message and its copies.
type messageKey struct {
	account mailstore.AccountID
	content mailstore.ContentID
}

// moveLog is an index of the moves into and out of Junk that a mail group has recorded.
type moveLog struct {
	seed     maphash.Seed
	upTo     uint64          // the number of the last move that was read
	last     map[uint64]move // by the hash of a messageKey, which takes a fifth of the memory
	accounts map[mailstore.AccountID]bool
}

func (l *moveLog) findLast(account mailstore.AccountID, content mailstore.ContentID) move {
	return l.last[maphash.Comparable(l.seed, messageKey{account, content})]
}

// moveLogs holds the moveLog of each group.
type moveLogs map[cluster.GroupID]*moveLog

// readGroup brings the log of a group up to this node's state, and returns it.
func (all moveLogs) readGroup(r *lookup.Reader, g cluster.GroupID) (*moveLog, error) {
	l := all[g]
	if l == nil || len(l.last) >= maxMoves {
		l = &moveLog{seed: maphash.MakeSeed(), last: map[uint64]move{}, accounts: map[mailstore.AccountID]bool{}}
		all[g] = l
	}
	err := r.ScanLessons(g, l.upTo, func(recorded mailstore.Lesson) {
		direction := movedOut
		if recorded.Junk {
			direction = movedIn
		}
		l.last[maphash.Comparable(l.seed, messageKey{recorded.Account, recorded.Content})] = direction
		l.accounts[recorded.Account] = true
		l.upTo = recorded.Number
	})
	return l, err
}
