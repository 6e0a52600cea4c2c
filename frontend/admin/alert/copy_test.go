package alert

import (
	"testing"
	"time"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/frontend/admin/adminpb"
)

var stillCopying = condition.Define(condition.Kind{Code: "still_copying", Severity: condition.Problem, AccompaniesCopy: true})

func TestCopyIsMailedOnlyIfItNeedsHelp(t *testing.T) {
	for name, c := range map[string]struct {
		code     condition.Code
		voterIn  uint32
		rate     uint64
		left     uint32
		isMailed bool
	}{
		"a join advances":                 {stillCopying.Code, 1, 1000, 86400, false},
		"a join stalls":                   {stillCopying.Code, 1, 0, 0, true},
		"a voter lacks much":              {stillCopying.Code, 2, 1000, 3600, true},
		"a voter lacks an unknown amount": {stillCopying.Code, 2, 1000, 0, true},
		"a voter lacks one large message": {stillCopying.Code, 2, 1000, 40, false},
		"the new disk is full":            {condition.DiskFull.Code, 1, 1000, 40, true},
	} {
		copies := []*adminpb.CopyProgress{{BytesPerSecond: c.rate, SecondsLeft: c.left}}
		status := NewStatus(&adminpb.ClusterStatusResponse{
			Groups: []*adminpb.GroupStatus{{Group: 0}, {Group: 1}},
			Nodes: []*adminpb.NodeStatus{
				{Name: "n4", Reachable: true, VoterIn: c.voterIn, Copies: copies},
			},
			Conditions: []*adminpb.Condition{{Code: string(c.code), Severity: "problem", Node: "n4"}},
		})
		m := New(Config{})
		m.observe(time.Now(), status, status.indexLines(), state{})
		if begun, _ := m.listDue(&state{}, status.indexLines(), time.Now().Add(time.Hour)); (len(begun) > 0) != c.isMailed {
			t.Errorf("%s: %d lines are mailed", name, len(begun))
		}
	}
}
