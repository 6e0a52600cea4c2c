package fitness

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// cutUnderLoad cuts some links. The other calls have a random delay with the mean calls.
func cutUnderLoad(sync, calls time.Duration, cuts ...[2]int) fault {
	return fault{
		call: func(w *world, from, to, _ int) time.Duration {
			isCut := slices.Contains(cuts, [2]int{min(from, to), max(from, to)})
			return dropIf(isCut) + time.Duration(w.rng.ExpFloat64()*float64(calls))
		},
		work: func(*world, int) Work { return Work{Sync: sync} },
	}
}

func TestCutLinkAtAnyLoad(t *testing.T) {
	for _, load := range []struct{ sync, calls, within time.Duration }{
		{60 * ms, 0, 6 * time.Second},
		{3 * time.Second, 0, 6 * time.Second},
		{300 * ms, 200 * ms, 15 * time.Second},
	} {
		for _, c := range []struct {
			size, voters int
			cuts         [][2]int
			unfit        []int
		}{
			{3, 3, [][2]int{{0, 1}}, []int{0, 1}},
			{4, 4, [][2]int{{0, 1}}, []int{0, 1}},
			{6, 5, [][2]int{{0, 2}, {0, 3}, {1, 2}, {1, 3}}, []int{0, 1, 2, 3}}, // between two sites
			{4, 3, [][2]int{{0, 3}}, []int{0}},
			{6, 5, [][2]int{{0, 5}}, []int{0}},
			{5, 3, [][2]int{{3, 4}}, nil},
			{4, 3, [][2]int{{0, 1}, {2, 3}}, []int{0, 1}},      // nobody reaches all, so the voters decide
			{4, 3, [][2]int{{0, 3}, {1, 3}, {2, 3}}, []int{3}}, // the non-voter is down
		} {
			t.Run(fmt.Sprint(load.sync, c), func(t *testing.T) {
				runWorldWithVoters(t, c.size, c.voters, func(w *world) {
					w.setFault(cutUnderLoad(load.sync, load.calls))
					<-time.After(15 * time.Second)
					w.checkUnfit(0, 20*time.Second)
					w.setFault(cutUnderLoad(load.sync, load.calls, c.cuts...))
					<-time.After(load.within)
					if load.sync > time.Second && slices.Equal(c.unfit, []int{3}) {
						c.unfit = nil // a commit without it is hardly faster
					}
					for judge := range c.voters {
						w.checkUnfit(judge, 3*time.Second, c.unfit...)
					}
				})
			})
		}
	}
}

// TestCopyingNonVoterBlamesNoVoter fills the link between a non-voter and its source.
func TestCopyingNonVoterBlamesNoVoter(t *testing.T) {
	runWorldWithVoters(t, 4, 3, func(w *world) {
		w.checkUnfit(1, 15*time.Second)
		w.setFault(fault{call: func(_ *world, from, to, _ int) time.Duration {
			return min(dropIf(min(from, to) == 0 && max(from, to) == 3), 600*ms)
		}})
		w.checkUnfit(1, time.Minute)
	})
}
