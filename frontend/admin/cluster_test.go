package admin

import (
	"testing"

	"altmail.se/altmail/frontend/admin/adminpb"
)

// TestLacks: a node that still catches up is a problem: with another one stopped, its
// groups wait for it.
func TestLacks(t *testing.T) {
	for what, p := range map[string]*adminpb.ReplicaStatus{
		"":                         {Voter: true, Reachable: true, Lag: 10},
		"is not a voter yet":       {Reachable: true},
		"is 100000 entries behind": {Voter: true, Reachable: true, Lag: 100_000},
	} {
		if got := replicaProblem(p); got != what {
			t.Errorf("%q, want %q", got, what)
		}
	}
	if got := replicaProblem(&adminpb.ReplicaStatus{Voter: true, Lag: 100_000}); got != "" {
		t.Errorf("one that does not answer: %q", got) // reported for the node instead
	}
}
