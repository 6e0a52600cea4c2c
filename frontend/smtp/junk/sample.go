package junk

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore"
)

const (
	// maxExamined bounds the accounts that are read for one sample.
	maxExamined = 5000
	// enoughTeachers is the number of accounts with lessons of each class that suffices for a sample.
	enoughTeachers = 500
)

// pool holds lessons of one class, with a list for each account.
type pool [][]lesson

// addLessons adds an account's lessons that match. The more accounts there are, the fewer of them can be
// drawn, so the pool stays small.
func (p *pool) addLessons(all []lesson, limit int, match func(lesson) bool) {
	limit = min(limit, 1+4*sampleSize[classWanted]/(1+len(*p)))
	var chosen []lesson
	for _, l := range all {
		if len(chosen) < limit && match(l) {
			chosen = append(chosen, l)
		}
	}
	if chosen != nil {
		*p = append(*p, chosen)
	}
}

// drawLessons returns up to limit lessons. The lists take turns, so no account gets ahead of the others.
func (p pool) drawLessons(limit int) []lesson {
	var drawn []lesson
	for round := 0; ; round++ {
		before := len(drawn)
		for _, list := range p {
			if round < len(list) && len(drawn) < limit {
				drawn = append(drawn, list[round])
			}
		}
		if len(drawn) == before {
			return drawn
		}
	}
}

// findFairShare returns how many of the lessons of one class an account may have. That is no more than
// some other account has, unless the classifier would otherwise have too few.
func findFairShare(sample []lesson) int {
	byAccount := map[mailstore.AccountID]int{}
	for _, l := range sample {
		byAccount[l.account]++
	}
	counts := append(slices.Collect(maps.Values(byAccount)), 0, 0)
	slices.Sort(counts)
	largest, second := counts[len(counts)-1], counts[len(counts)-2]
	return max(second, 2*minLearned-(len(sample)-largest))
}

// orderAccounts returns the accounts to read for a sample, in random order. Those that have moved mail
// into or out of Junk come first, because most others may be dormant.
func (t *Trainer) orderAccounts(all map[mailstore.AccountID]mailstore.ModSeq) ([]mailstore.AccountID, error) {
	hasMoved := map[mailstore.AccountID]bool{}
	for _, g := range t.cfg.Groups.Mail() {
		moves, err := t.finder.moves.readGroup(t.cfg.Lookup, g)
		if err != nil {
			return nil, err
		}
		for id := range moves.accounts {
			hasMoved[id] = true
		}
	}
	var movers, others []mailstore.AccountID
	for id := range all {
		if hasMoved[id] {
			movers = append(movers, id)
		} else {
			others = append(others, id)
		}
	}
	for _, ids := range [][]mailstore.AccountID{movers, others} {
		rand.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	}
	return slices.Concat(movers, others)[:min(len(all), maxExamined)], nil
}

// drawSample returns a sample of the stored lessons of each class. It records accounts that cannot be
// read in the batch, and leaves them out. It also sets the generation's fair share.
func (t *Trainer) drawSample(accounts *job.Batch, g *generation) (sample [classes][]lesson, err error) {
	ids, err := t.orderAccounts(g.examined)
	if err != nil {
		return sample, err
	}
	var wanted, junk, leftInJunk pool
	for _, id := range ids {
		if len(wanted) >= enoughTeachers && len(junk) >= enoughTeachers {
			break
		}
		accounts.Do(id, func(ctx context.Context) error {
			all, _, err := t.finder.listLessons(ctx, id, 0)
			wanted.addLessons(all, g.share[classWanted], func(l lesson) bool { return l.class == classWanted })
			junk.addLessons(all, g.share[classJunk], func(l lesson) bool { return l.class == classJunk && l.basis != uncontested })
			leftInJunk.addLessons(all, g.share[classJunk], func(l lesson) bool { return l.basis == uncontested })
			return err
		})
	}
	sample[classWanted] = wanted.drawLessons(sampleSize[classWanted])
	sample[classJunk] = junk.drawLessons(sampleSize[classJunk])

	// The better the filter is, the less users report, so its own catch must fill the gap. It fills
	// no more, because it contains the filter's mistakes.
	gap := max(2*minLearned, len(sample[classWanted])/2) - len(sample[classJunk])
	sample[classJunk] = append(sample[classJunk], leftInJunk.drawLessons(gap)...)
	for class := range classes {
		if len(sample[class]) >= minLearned {
			g.fairShare[class] = findFairShare(sample[class])
		}
	}
	return sample, nil
}
