package upkeep

import (
	"slices"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/mailstore/states"
)

const (
	// fullGroup is the number of messages at which a group should get no more accounts, because
	// the time to install its state grows with it. The advice ends a tenth below.
	fullGroup = 50_000_000
	// recountAfter is how long a count of the messages is used. A group takes months to fill.
	recountAfter = 24 * time.Hour
)

// GrowthAdvice advises a new mail group when even the emptiest one is full. It is safe for
// concurrent use.
type GrowthAdvice struct {
	listGroups    func() ([]cluster.GroupID, error)
	countMessages func(cluster.GroupID) (uint64, error)
	now           func() time.Time

	mu      sync.Mutex
	groups  []cluster.GroupID // those that were counted
	counted time.Time
	full    bool
}

// NewGrowthAdvice returns the advice for the groups of s.
func NewGrowthAdvice(s *states.Set, now func() time.Time) *GrowthAdvice {
	return &GrowthAdvice{
		listGroups:    s.ListReady,
		countMessages: s.CountMessages,
		now:           now,
	}
}

// ListWarnings returns the line of cluster status, if one is due.
func (a *GrowthAdvice) ListWarnings() []condition.Condition {
	a.mu.Lock()
	defer a.mu.Unlock()
	if err := a.countGroups(); err != nil {
		return []condition.Condition{condition.Unreadable.New("groups",
			"could not count the messages of the groups: %v; run altmail check", err)}
	}
	if a.full && len(a.groups) < member.MaxMailGroups {
		return []condition.Condition{groupsFull.New("",
			"every mail group has reached %d million messages; give new accounts a new group: altmail cluster add-group", fullGroup/1_000_000)}
	}
	return nil
}

// countGroups counts the groups, newest first, up to the first that is not full.
func (a *GrowthAdvice) countGroups() error {
	groups, err := a.listGroups()
	if err != nil {
		return err
	}
	now := a.now()
	if slices.Equal(groups, a.groups) && now.Sub(a.counted).Abs() < recountAfter {
		return nil
	}
	full := false
	limit := uint64(fullGroup)
	if a.full {
		limit -= limit / 10
	}
	for _, g := range slices.Backward(groups) {
		messages, err := a.countMessages(g)
		if err != nil {
			return err
		}
		full = messages >= limit
		if !full {
			break
		}
	}
	a.groups = groups
	a.counted = now
	a.full = full
	return nil
}
