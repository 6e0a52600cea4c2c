package offload

import (
	"testing"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state"
)

// testTable is a prefetchTable with a clock, and without a store.
type testTable struct {
	*prefetchTable
	now    time.Time
	bodies uint64
}

func newTestTable() *testTable {
	t := &testTable{}
	t.prefetchTable = newPrefetchTable(newBlockCache(func() time.Time { return t.now }))
	return t
}

// fillBudget announces new bodies of so many blocks until one is refused.
func (t *testTable) fillBudget(account mailstore.AccountID, blocks int64) (begun []*prefetch) {
	for range cacheBlocks {
		t.bodies++
		b := state.Body{Suffix: t.bodies}
		b.Size = uint32(blocks * blockSize)
		p, fits := t.announceBody(account, b, blocks)
		if !fits {
			break
		}
		begun = append(begun, p)
	}
	return begun
}

func (t *testTable) completeRequests(begun []*prefetch) {
	for _, p := range begun {
		t.cache.addRun(p.body, 0, make([]byte, p.body.Size))
		t.endRequest(p, false)
	}
}

func TestAccountIsChargedUntilItReads(t *testing.T) {
	table := newTestTable()
	begun := table.fillBudget(1, accountBlocks/4)
	table.completeRequests(begun)
	if more := table.fillBudget(1, 1); len(begun) != 4 || len(more) != 0 {
		t.Fatalf("%d prefetches and then %d", len(begun), len(more))
	}
	table.beginOpen(begun[0].body)
	table.endOpen(begun[0].body)
	if n := len(table.fillBudget(1, accountBlocks/4)); n != 1 {
		t.Errorf("one read has made room for %d bodies", n)
	}
}

func TestAccountsShareTheReadAhead(t *testing.T) {
	for blocks, want := range map[int64]struct{ account, node int }{
		1: {accountRequests, nodeRequests},
		8: {accountBlocks / 8, nodeBlocks / 8},
	} {
		table := newTestTable()
		for account := range mailstore.AccountID(200) {
			n := len(table.fillBudget(account, blocks))
			if n > want.account || n == 0 && account < 10 {
				t.Errorf("account %d reads %d bodies of %d blocks ahead", account, n, blocks)
			}
		}
		if len(table.entries) > want.node {
			t.Errorf("the node reads %d bodies of %d blocks ahead", len(table.entries), blocks)
		}
	}
}

func TestAbandonedBodiesGiveWay(t *testing.T) {
	table := newTestTable()
	begun := table.fillBudget(1, maxRun)
	table.completeRequests(begun)
	table.now = table.now.Add(abandonAfter)
	table.announceBody(1, begun[0].body, maxRun)
	table.completeRequests(table.fillBudget(1, maxRun))
	_, hasAnnounced := table.cache.findBlock(begun[0].body, 0)
	_, hasAbandoned := table.cache.findBlock(begun[1].body, 0)
	if n := table.cache.blocks.Len(); !hasAnnounced || hasAbandoned || n != accountBlocks {
		t.Errorf("%d blocks; the announced body: %v, the abandoned one: %v", n, hasAnnounced, hasAbandoned)
	}
	table.now = table.now.Add(cacheTime)
	table.dropExpired()
	if len(table.entries) != 0 || table.cache.blocks.Len() != 0 {
		t.Errorf("%d entries and %d blocks remain", len(table.entries), table.cache.blocks.Len())
	}
}

func TestNoBodyIsRequestedTwice(t *testing.T) {
	table := newTestTable()
	begun := table.fillBudget(1, 1)
	running, failed, canceled := begun[0], begun[1], begun[2]
	table.endRequest(failed, false)
	table.endRequest(canceled, true)
	opening := state.Body{}
	table.beginOpen(opening)
	for i, b := range []state.Body{running.body, failed.body, opening} {
		if p, _ := table.announceBody(2, b, 1); p != nil {
			t.Errorf("body %d is requested again", i)
		}
	}
	if p, _ := table.announceBody(2, canceled.body, 1); p == nil {
		t.Error("the end of one session keeps another from reading ahead")
	}
}
