package upkeep

import (
	"testing"
	"time"

	"altmail.se/altmail/cluster"
)

func TestGrowthAdvice(t *testing.T) {
	var millions []uint64
	var now time.Time
	a := GrowthAdvice{
		listGroups:    func() ([]cluster.GroupID, error) { return []cluster.GroupID{1, 2}[:len(millions)], nil },
		countMessages: func(g cluster.GroupID) (uint64, error) { return millions[g-1] * 1_000_000, nil },
		now:           func() time.Time { return now },
	}
	for i, step := range []struct {
		after    time.Duration
		millions []uint64
		advised  bool
	}{
		{0, []uint64{49}, false},
		{time.Second, []uint64{50}, false}, // not counted again yet
		{recountAfter, []uint64{50}, true},
		{recountAfter, []uint64{46}, true},
		{time.Second, []uint64{50, 0}, false},
		{recountAfter, []uint64{46, 90}, false},
		{recountAfter, []uint64{50, 90}, true},
		{recountAfter, []uint64{44, 90}, false},
	} {
		now, millions = now.Add(step.after), step.millions
		if lines := a.ListWarnings(); (len(lines) > 0) != step.advised {
			t.Errorf("step %d: %q", i, lines)
		}
	}
}
