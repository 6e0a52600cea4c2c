package cluster

import "testing"

func TestMajorityOfVoters(t *testing.T) {
	for others := range 6 {
		for agreeing := range others + 1 {
			for _, c := range []struct{ votes, agrees bool }{{true, true}, {true, false}, {false, true}, {false, false}} {
				v := Voters{HasSelf: c.votes}
				for i := range others {
					v.Others = append(v.Others, NodeID{byte(i)})
				}
				all, yes := others, agreeing
				if c.votes || others == 0 {
					all++
					if c.agrees {
						yes++
					}
				}
				got := v.HasMajority(c.agrees, func(id NodeID) bool { return int(id[0]) < agreeing })
				if got != (2*yes > all) {
					t.Errorf("%d of %d others agree, this node %+v: %v", agreeing, others, c, got)
				}
			}
		}
	}
}
